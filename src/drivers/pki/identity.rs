//! `node.kdl`: who this node is.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use kdl::{KdlDocument, KdlError, KdlNode, KdlValue};
use mill_drivers_system::host::InterfaceAddress;
use mill_model::{MeshPeer, NodeId, NodeName};
use thiserror::Error;

/// Version of the file's form.
const VERSION: i128 = 1;

/// Identity of a node. Only the address at which others reach the node can change during its life.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    pub node: NodeId,
    pub name: NodeName,
    /// The cluster that it belongs to.
    pub cluster: String,
    pub advertise: IpAddr,
    /// Address that the daemon reported when the user set a different one. If the daemon later reports another
    /// address, the node has moved. `None` if the node uses the address that the daemon reports, and follows its
    /// changes.
    pub instead_of: Option<IpAddr>,
    /// Its address in the mesh; `None`: the cluster has none.
    pub mesh: Option<InterfaceAddress>,
    /// Other nodes of the mesh at the time when this node joined. It accepts their traffic until it has the cluster's
    /// state.
    pub peers: Vec<MeshPeer>,
}

impl Identity {
    /// Returns the address at which other nodes reach this one. All services that aren't public use it.
    pub fn address(&self) -> IpAddr {
        self.mesh.map_or(self.advertise, |mesh| mesh.address)
    }
}

#[derive(Debug, Error)]
pub enum IdentityError {
    /// It is no KDL.
    #[error("it isn't KDL")]
    Syntax(#[from] KdlError),
    /// Unknown version: the file was written by a newer version of Mill, or not by Mill.
    #[error("its version is not {VERSION}")]
    Version,
    /// A field is missing or makes no sense.
    #[error("`{field}` is missing or invalid")]
    Field { field: &'static str },
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "// Who this node is. Written by mill; to change it, remove the node and join it anew.")?;
        writeln!(f, "version {VERSION}")?;
        writeln!(f, "node {}", self.node)?;
        writeln!(f, "name \"{}\"", self.name)?;
        writeln!(f, "cluster \"{}\"", self.cluster)?;
        match self.instead_of {
            Some(daemons) => writeln!(f, "advertise \"{}\" instead-of=\"{daemons}\"", self.advertise)?,
            None => writeln!(f, "advertise \"{}\" follows=#true", self.advertise)?,
        }
        self.mesh.map_or(Ok(()), |mesh| writeln!(f, "mesh \"{mesh}\""))?;
        self.peers.iter().try_for_each(|MeshPeer { node, key, endpoint, address }| {
            writeln!(f, "peer {node} key=\"{key}\" endpoint=\"{endpoint}\" mesh=\"{address}\"")
        })
    }
}

impl FromStr for Identity {
    type Err = IdentityError;

    fn from_str(text: &str) -> Result<Self, IdentityError> {
        let document: KdlDocument = text.parse()?;
        if document.get_arg("version").and_then(KdlValue::as_integer) != Some(VERSION) {
            return Err(IdentityError::Version);
        }
        let id = document.get_arg("node").and_then(KdlValue::as_integer);
        let id = id.and_then(|id| u64::try_from(id).ok()).filter(|id| *id > 0);
        let advertise = text_field(&document, "advertise")?;
        let about = |name: &str| document.get("advertise").and_then(|node| node.get(name));
        let instead_of = match about("follows").and_then(KdlValue::as_bool) {
            Some(true) => None,
            // Earlier versions didn't keep it.
            _ => {
                let daemons = about("instead-of").and_then(KdlValue::as_string);
                Some(daemons.and_then(|text| text.parse().ok()).unwrap_or(advertise))
            }
        };
        Ok(Self {
            node: NodeId(id.ok_or(IdentityError::Field { field: "node" })?),
            name: text_field(&document, "name")?,
            cluster: text_field(&document, "cluster")?,
            advertise,
            instead_of,
            mesh: document.get("mesh").map(|_| text_field(&document, "mesh")).transpose()?,
            peers: document
                .nodes()
                .iter()
                .filter(|node| node.name().value() == "peer")
                .map(peer)
                .collect::<Result<_, _>>()?,
        })
    }
}

fn peer(node: &KdlNode) -> Result<MeshPeer, IdentityError> {
    let wrong = IdentityError::Field { field: "peer" };
    let id = node.get(0).and_then(KdlValue::as_integer).and_then(|id| u64::try_from(id).ok());
    let text = |name: &str| node.get(name).and_then(KdlValue::as_string).unwrap_or_default();
    let read = || {
        let (key, endpoint) = (text("key").parse().ok()?, text("endpoint").parse().ok()?);
        Some(MeshPeer { node: NodeId(id?), key, endpoint, address: text("mesh").parse().ok()? })
    };
    read().ok_or(wrong)
}

fn text_field<T: FromStr>(document: &KdlDocument, field: &'static str) -> Result<T, IdentityError> {
    let text = document.get_arg(field).and_then(KdlValue::as_string);
    text.and_then(|text| text.parse().ok()).ok_or(IdentityError::Field { field })
}
