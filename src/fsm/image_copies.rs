//! Chooses the nodes that hold copies of an image: two of them, in different zones if the cluster has such.
//!
//! All nodes agree on the order without asking each other. It depends on the image's name alone, so the versions of an image meet
//! on the same nodes and share their layers there.

use std::collections::BTreeSet;

use mill_model::limits::IMAGE_COPIES;
use mill_model::{ImageId, NodeId};
use sha2::{Digest as _, Sha256};

use crate::Cluster;
use crate::image::PushedImage;

pub(crate) struct CopyPlan {
    /// The nodes that should have the image. Those that have it are preferred.
    pub(crate) chosen: Vec<NodeId>,
    /// The number of copies that are missing.
    pub(crate) lacking: usize,
    /// The nodes that may fetch a missing copy, in the order of their turns.
    pub(crate) next: Vec<NodeId>,
}

impl Cluster {
    /// Returns how many other nodes are asked to copy an image before `node` is. `None` if it needs no copy there.
    pub fn turn_to_copy(
        &self,
        (id, image): (&ImageId, &PushedImage),
        node: NodeId,
        keepers: &BTreeSet<NodeId>,
    ) -> Option<usize> {
        let holders = image.holders.iter().copied().collect();
        let plan = self.plan_copies(&id.repository.to_string(), &holders, keepers);
        let position = plan.next.iter().position(|other| *other == node)?;
        Some(position.saturating_sub(plan.lacking.checked_sub(1)?))
    }

    /// `keepers` are the nodes whose copies count.
    pub(crate) fn plan_copies(
        &self,
        name: &str,
        holders: &BTreeSet<NodeId>,
        keepers: &BTreeSet<NodeId>,
    ) -> CopyPlan {
        let rank = |node: &NodeId| {
            let hash: [u8; 32] = Sha256::digest(format!("{name} {node}")).into();
            (!holders.contains(node), hash, *node)
        };
        let mut ranked: BTreeSet<_> = BTreeSet::new();
        ranked.extend(keepers.iter().map(rank));
        let mut order: Vec<NodeId> = ranked.into_iter().map(|(.., node)| node).collect();

        let pair = order.iter().find_map(|first| {
            let second = order.iter().find(|second| self.are_in_different_zones(*first, **second))?;
            Some([*first, *second])
        });
        if let Some(pair) = pair {
            order.retain(|node| !pair.contains(node));
            order.splice(..0, pair);
        }

        let chosen: Vec<NodeId> = order.iter().copied().take(IMAGE_COPIES).collect();
        let lacking = chosen.iter().filter(|node| !holders.contains(node)).count();
        // With two copies in one zone, only another zone gains something.
        let has_enough = keepers.intersection(holders).count() >= IMAGE_COPIES;
        let adds_zone = |node| chosen.first().is_some_and(|first| self.are_in_different_zones(*first, node));
        order.retain(|node| {
            lacking > 0
                && !holders.contains(node)
                && (!has_enough || chosen.contains(node) || adds_zone(*node))
        });
        CopyPlan { chosen, lacking, next: order }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{bootstrapped, facts};

    #[test]
    fn second_copy_goes_to_another_zone() {
        let mut cluster = bootstrapped();
        let first = cluster.nodes[&NodeId(1)].clone();
        for (id, zone) in (1..).zip(["a", "a", "a", "b"]) {
            let labels = [("zone".parse().unwrap(), zone.parse().unwrap())].into();
            let node = crate::Node { facts: facts(id, &format!("node-{id}"), 1000), labels, ..first.clone() };
            cluster.nodes.insert(NodeId(id), node);
        }
        let keepers = cluster.nodes.keys().copied().collect();
        let next = |holders: &[u64]| {
            cluster.plan_copies("shop/web", &holders.iter().copied().map(NodeId).collect(), &keepers).next
        };

        assert_eq!(next(&[1]).first(), Some(&NodeId(4)));
        assert_eq!(next(&[1, 2]), [NodeId(4)]);
        assert_eq!(next(&[1, 4]), []);
    }
}
