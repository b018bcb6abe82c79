//! Defines the settings for answering machine probes, and their form on the wire.

use mill_drivers_network::net::ListenAddress;
use mill_model::NodeId;
use mill_rpc::v1;

use crate::plane::UnreadableTables;

/// Settings for answering machine probes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProbeTable {
    pub node: NodeId,
    /// `None` if no other node can reach this one.
    pub listen: Option<ListenAddress>,
    /// Parent cgroup of the node's containers.
    pub cgroup_parent: String,
}

impl From<&ProbeTable> for v1::Probes {
    fn from(table: &ProbeTable) -> Self {
        let mesh_prefix = match table.listen {
            Some(ListenAddress::Mesh { prefix, .. }) => Some(prefix.into()),
            Some(ListenAddress::Advertised(_)) | None => None,
        };
        let listen = table.listen.map(|listen| listen.at().to_string());
        Self { node: table.node.0, listen, mesh_prefix, cgroup_parent: table.cgroup_parent.clone() }
    }
}

impl TryFrom<&v1::Probes> for ProbeTable {
    type Error = UnreadableTables;

    fn try_from(message: &v1::Probes) -> Result<Self, UnreadableTables> {
        let parse = |text: &str| {
            let at = text.parse().ok()?;
            Some(match message.mesh_prefix {
                Some(prefix) => ListenAddress::Mesh { at, prefix: prefix.try_into().ok()? },
                None => ListenAddress::Advertised(at),
            })
        };
        let listen = message.listen.as_deref().map(|text| parse(text).ok_or(UnreadableTables::ProbeAddress));
        Ok(Self {
            node: NodeId(message.node),
            listen: listen.transpose()?,
            cgroup_parent: message.cgroup_parent.clone(),
        })
    }
}
