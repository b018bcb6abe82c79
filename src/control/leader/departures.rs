//! Decides which replicas stay on their nodes, and which leave in a drain, in a rebalance or after failures.

use std::sync::Arc;

use mill_fsm::{Alloc, Cluster, Node, Version};
use mill_model::{NodeId, Phase, Workload};

use super::affinity;
use super::sidecars::Sidecars;
use super::volume_sites::VolumeSites;

/// Returns the nodes of a version's replicas that stay. Nodes that are down or being drained are left out: their
/// replicas are replaced elsewhere.
pub(super) fn replicas(
    cluster: &Cluster,
    workload: &Workload,
    version: Version,
) -> impl Iterator<Item = NodeId> {
    let stays = move |alloc: &&Arc<Alloc>| {
        let leaves = alloc.status.phase == Phase::Lost || leaves_node(cluster, alloc);
        alloc.is_wanted() && alloc.version == version && !leaves
    };
    cluster.allocs_of(workload).filter(stays).map(|alloc| alloc.node)
}

/// Returns the nodes on which replicas of this version keep failing. Ended ones are known for a while, so that a replica
/// doesn't go round in a circle.
pub(super) fn failing_nodes(cluster: &Cluster, workload: &Workload, version: Version) -> Vec<NodeId> {
    let fails = |alloc: &&Arc<Alloc>| alloc.version == version && keeps_failing(alloc);
    cluster.allocs_of(workload).filter(fails).map(|alloc| alloc.node).collect()
}

/// Returns true if the alloc's node gave it back after several failures, or can't begin it.
pub(super) fn keeps_failing(alloc: &Alloc) -> bool {
    alloc.status.given_back || cant_begin(alloc)
}

/// Returns true if the alloc never began, because its node's container runtime doesn't answer.
pub(super) fn cant_begin(alloc: &Alloc) -> bool {
    alloc.status.phase == Phase::Pending && alloc.status.ailment.is_some()
}

/// Returns true if the node is being drained.
pub(super) fn drains(cluster: &Cluster, node: NodeId) -> bool {
    cluster.nodes.get(&node).is_some_and(|node| node.drains)
}

/// Returns true if the node is being drained of its volumes too.
pub(super) fn drains_volumes(cluster: &Cluster, node: NodeId) -> bool {
    cluster.nodes.get(&node).is_some_and(Node::drains_volumes)
}

/// Returns true if the alloc is replaced by one on another node, because its node is being drained or the other one suits it
/// better. One with a persistent volume goes when that is moved, and so does one that runs beside it.
pub(super) fn leaves_node(cluster: &Cluster, alloc: &Alloc) -> bool {
    let is_held = || has_data(cluster, alloc) || affinity::companion_with_data(cluster, alloc).is_some();
    drains(cluster, alloc.node) && !is_held() || moves(cluster, alloc) || affinity::is_parted(cluster, alloc)
}

/// Returns true if the alloc or one of its sidecars has a volume on its node.
pub(super) fn has_data(cluster: &Cluster, alloc: &Alloc) -> bool {
    if cluster.mounts_of(alloc).next().is_some() {
        return true;
    }
    let sidecars = Sidecars::of(cluster, &alloc.workload);
    sidecars.have_data_beside(alloc)
        || sidecars.site(&VolumeSites::new(cluster)).is_some_and(|site| site.node == alloc.node)
}

pub(super) fn moves(cluster: &Cluster, alloc: &Alloc) -> bool {
    cluster.rebalance.as_ref().is_some_and(|rebalance| rebalance.moves(&alloc.id))
}
