//! Describes the mirrors that are left on a drained node.

use mill_api::volumes::Volume;
use mill_model::NodeName;

use crate::volumes::mirrors::describe;

/// Returns true if a node has a volume's second copy, or the one that this replaces.
pub(super) fn is_on(volume: &Volume, node: &NodeName) -> bool {
    let mut nodes = volume.mirror.iter().flat_map(|mirror| mirror.node.iter().chain(&mirror.replaces));
    nodes.any(|it| it == node)
}

/// Names the copies for whose successors a drain waits.
pub(super) fn leaving(volumes: &[Volume]) -> impl Iterator<Item = String> {
    volumes.iter().filter_map(|volume| {
        let mirror = volume.mirror.as_ref()?;
        let id = volume.id();
        if mirror.replaces.is_some() {
            return Some(format!(
                "an old copy of {id} (no automatic failover until the new one is in sync; {})",
                describe(volume)
            ));
        }
        Some(format!("the mirror of {id} (moves to {})", mirror.moving_to.as_ref()?))
    })
}

pub(super) fn staying(volumes: &[Volume]) -> impl Iterator<Item = String> {
    volumes.iter().filter_map(|volume| {
        let reason = volume.mirror.as_ref()?.stays_because.as_ref()?;
        Some(format!("  the mirror of {} stays: {reason}", volume.id()))
    })
}
