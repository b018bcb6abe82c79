//! Explains why a replica of a service waits for a node.

use mill_fsm::Cluster;
use mill_model::{Phase, Workload};
use mill_scheduler::Unplaceable;

use super::placement::{self, PlacementRequest};
use super::{DownNodes, departures, desired_target, handover, sidecars};

/// Returns the reason for which the next replica of a service can't be placed now. `None` if it can, if none is
/// missing, or if one of the service's own replicas is about to free its resources.
pub fn explain(cluster: &Cluster, down: &DownNodes, workload: &Workload) -> Option<Unplaceable> {
    let target = desired_target(cluster, down, workload)?;
    let there = departures::replicas(cluster, workload, target.version).count();
    let leaves = |alloc: &std::sync::Arc<mill_fsm::Alloc>| {
        alloc.is_live() && alloc.stop.is_some() && alloc.status.phase != Phase::Lost
    };
    let leaving = cluster.allocs_of(workload).any(leaves);
    let deploy = cluster.active_deploy(&workload.project);
    let canaries = deploy.and_then(|deploy| deploy.canaries(deploy.steps.get(&workload.name)?));
    if leaving || there >= usize::try_from(canaries.unwrap_or(target.replicas)).unwrap_or(usize::MAX) {
        return None;
    }
    let runnable = cluster.runnables.get(&target.version.hash)?;
    if sidecars::waits_for_owner(cluster, workload, runnable.container()) {
        return None;
    }
    let wanted = PlacementRequest { workload, version: target.version, runnable };
    placement::refusal(cluster, down, wanted).filter(|_| !handover::makes_room(cluster, down, wanted))
}
