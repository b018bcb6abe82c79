//! Logs once when a volume of this node is nearly full, and once when it has room again.

use std::collections::BTreeSet;
use std::sync::Arc;

use mill_drivers::node_drivers::{Drivers as _, NodeDrivers};
use mill_drivers::volumes::Volumes as _;
use mill_model::limits::VOLUME_NEARLY_FULL_PERCENT;
use mill_model::{Bytes, VolumeId};
use tracing::{info, warn};

use super::{Log, Work};
use crate::member::MemberContext;

/// Looks at the volumes whenever the node has measured its containers, for as long as it has any volume.
pub(super) fn plan<O: NodeDrivers>(node: Arc<MemberContext<O>>, _: Log) -> Option<Work> {
    sizes(&node)?;
    Some(Box::pin(async move {
        let (mut measured, mut full) = (node.channels.used.subscribe(), BTreeSet::new());
        while let (Ok(()), Some(sizes)) = (measured.changed().await, sizes(&node)) {
            full.retain(|id| sizes.iter().any(|(known, _)| known == id));
            for (id, size) in sizes {
                let Some(used) = node.outside.drivers().volumes().used(&id).await else { continue };
                match note(&mut full, &id, used, size) {
                    Some(true) => {
                        warn!(volume = %id, %used, %size, "a volume is nearly full; raise its `size`");
                    }
                    Some(false) => info!(volume = %id, %used, %size, "a volume has room again"),
                    None => {}
                }
            }
        }
    }))
}

/// Returns the sizes of this node's volumes. `None` if it has no volume.
fn sizes<O: NodeDrivers>(node: &MemberContext<O>) -> Option<Vec<(VolumeId, Bytes)>> {
    let cluster = node.cluster();
    let here = cluster.volumes.iter().filter(|(_, volume)| volume.node == node.identity.node);
    Some(here.map(|(id, volume)| (id.clone(), volume.size)).collect::<Vec<_>>()).filter(|all| !all.is_empty())
}

/// Notes whether a volume is nearly full, and returns that if it has changed.
fn note(full: &mut BTreeSet<VolumeId>, id: &VolumeId, used: Bytes, size: Bytes) -> Option<bool> {
    let is_full = used.0.saturating_mul(100) >= size.0.saturating_mul(VOLUME_NEARLY_FULL_PERCENT);
    let has_changed = if is_full { full.insert(id.clone()) } else { full.remove(id) };
    has_changed.then_some(is_full)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_crossing_of_the_limit_is_told_once() {
        let (mut full, id) = (BTreeSet::new(), "shop/data".parse().unwrap());
        let told = [84, 85, 99, 84, 10, 90].map(|used| note(&mut full, &id, Bytes(used), Bytes(100)));
        assert_eq!(told, [None, Some(true), None, Some(false), None, Some(true)]);
    }
}
