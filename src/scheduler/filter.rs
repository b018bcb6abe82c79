//! Decides whether a node can take a replica. Deploys, failovers, drains, rebalancing and the verdict all use this filter.

use mill_model::limits::PREVIEWS_PER_NODE_MAX;
use mill_model::spec::Place;
use mill_model::{Labels, NodeName};

use crate::affinity;
use crate::node_mismatch::{NodeMismatch, NodeUnavailable};
use crate::request::{NodeView, Request, VolumeSite};

/// The properties of a node that constraints refer to.
#[derive(Debug, Clone, Copy)]
pub struct NodeAttributes<'a> {
    pub name: &'a NodeName,
    pub labels: &'a Labels,
    pub is_manager: bool,
}

impl NodeView<'_> {
    pub const fn attributes(&self) -> NodeAttributes<'_> {
        NodeAttributes { name: self.name, labels: self.labels, is_manager: self.is_manager }
    }
}

/// Returns the first constraint that a node doesn't meet.
pub fn excluded(node: NodeAttributes<'_>, place: &[Place]) -> Option<NodeMismatch> {
    let NodeAttributes { name: own, labels, is_manager } = node;
    place.iter().find_map(|place| match place {
        Place::Label { label, is } => {
            let value = labels.get(label.as_str());
            let mismatch =
                || NodeMismatch::Label { label: label.clone(), wanted: is.clone(), value: value.cloned() };
            value.is_none_or(|value| value.as_str() != is).then(mismatch)
        }
        Place::Node { name } => (name != own).then(|| NodeMismatch::OtherNode { wanted: name.clone() }),
        // Swarm ignores the case, and a node must not get a replica that it would keep away.
        Place::NotLabel { label, is } => {
            let value = labels.get(label.as_str()).filter(|value| value.as_str().eq_ignore_ascii_case(is))?;
            Some(NodeMismatch::ForbiddenLabel { label: label.clone(), value: value.clone() })
        }
        Place::NotNode { name } => (name == own).then_some(NodeMismatch::ForbiddenNode),
        Place::Primary { is } => (*is != is_manager).then_some(NodeMismatch::Role { is_manager }),
        Place::Spread { .. } | Place::MaxPerNode { .. } | Place::Beside { .. } | Place::ApartFrom { .. } => {
            None
        }
    })
}

/// Returns the reason for which a node can't take a replica, however many resources are free.
pub(crate) fn never(node: &NodeView<'_>, request: &Request<'_>) -> Option<NodeMismatch> {
    // A replica stays with its data until that is moved, and so does one that runs beside it.
    let has_data = request.volume.is_some_and(|site| site.node == node.id)
        || affinity::has_data_of_companion(node, request);
    if let Some(site) = request.volume.filter(|site| site.is_in_transfer) {
        return Some(NodeMismatch::VolumeInTransfer { volume: site.volume.clone() });
    }
    if let Some(unready) = node.unready.filter(|unready| !(has_data && *unready == NodeUnavailable::Draining))
    {
        return Some(NodeMismatch::Unready(unready));
    }
    if let Some(site) = request.volume.filter(|site| site.node != node.id) {
        let (node, is_removed) = (site.node_name.clone(), site.is_removed);
        return Some(NodeMismatch::Volume { volume: site.volume.clone(), node, is_removed });
    }
    // A constraint is named first, because it still holds when the volume's user has stopped.
    if request.exempt_on != Some(node.id)
        && let Some(mismatch) = excluded(node.attributes(), request.place)
    {
        return Some(mismatch);
    }
    if let Some(VolumeSite { volume, user: Some(user), .. }) = request.volume {
        return Some(NodeMismatch::VolumeUsed { volume: volume.clone(), by: user.clone() });
    }
    if let Some(mount) =
        request.mounts.iter().find(|mount| !mount.is_granted() && !mount.is_within(node.mounts))
    {
        return Some(NodeMismatch::Mount { source: mount.source.clone() });
    }
    if let Some(wanted) =
        request.devices.iter().find(|wanted| !node.free_devices.contains_key(wanted.kind.as_str()))
    {
        return Some(NodeMismatch::NoDevice { kind: wanted.kind.clone() });
    }
    (!node.capacity.holds(&request.resources)).then_some(NodeMismatch::TooSmall { capacity: node.capacity })
}

/// Returns the resource of which a node has too little free.
pub(crate) fn shortage(node: &NodeView<'_>, request: &Request<'_>) -> Option<NodeMismatch> {
    let wanted = request.resources;
    if node.rivals(request) >= PREVIEWS_PER_NODE_MAX {
        Some(NodeMismatch::Previews)
    } else if wanted.cpu > node.free.cpu {
        Some(NodeMismatch::Cpu { free: node.free.cpu, wanted: wanted.cpu })
    } else if wanted.memory > node.free.memory {
        Some(NodeMismatch::Memory { free: node.free.memory, wanted: wanted.memory })
    } else {
        let (wanted, free) = node.lacks(request.devices)?;
        Some(NodeMismatch::Devices { wanted: wanted.clone(), free })
    }
}
