//! Finds the losses that `availability: high` forbids, and those that a deploy would add.

use std::collections::BTreeSet;

use mill_fsm::{Cluster, Step};
use mill_model::{NodeId, ProjectSpec, ServiceSpec};

use super::{Layout, Loss, Obstacle};
use crate::leader::DownNodes;

/// Returns true if any service of the cluster requires high availability.
pub fn exist(cluster: &Cluster) -> bool {
    let mut services = cluster.projects.values().flat_map(|project| project.services.values());
    services.any(|service| service.spec.requires_high_availability())
}

/// Lists the losses of the services that require high availability.
pub fn unmet(layout: &Layout<'_>, voters: &BTreeSet<NodeId>) -> Vec<Loss> {
    let services = layout.services().filter(|(_, spec)| spec.requires_high_availability());
    let mut required = BTreeSet::new();
    required.extend(
        services.map(|(project, spec)| (project, spec.container.network_owner().unwrap_or(&spec.name))),
    );
    let mut losses = layout.losses(voters);
    losses.retain(|loss| required.contains(&(&loss.workload.project, &loss.workload.name)));
    losses
}

/// Lists the requirements that a deploy would break: its own, and those of other projects for lack of room.
///
/// A project that doesn't meet its requirement now, as after the removal of a dead node, must still take a fix.
pub fn broken_by(
    cluster: &Cluster,
    down: &DownNodes,
    voters: &BTreeSet<NodeId>,
    target: &ProjectSpec,
    steps: &[Step],
) -> Vec<Loss> {
    if !exist(cluster) && !target.services.iter().any(ServiceSpec::requires_high_availability) {
        return vec![];
    }
    let none = DownNodes::new();
    let before = unmet(&Layout::new(cluster, &none), voters);
    let was_required = cluster
        .last_spec(&target.name)
        .is_some_and(|last| last.services.iter().any(ServiceSpec::requires_high_availability));
    let existed = |loss: &Loss| {
        let mut old = before.iter().filter(|old| old.workload == loss.workload);
        match loss.obstacle {
            _ if loss.workload.project != target.name => old.any(|old| old.node == loss.node),
            // No config changes the number of voters, so this holds for new and stopped services too.
            Obstacle::NoQuorum => was_required,
            // The deploy may choose other nodes for the replicas.
            Obstacle::NoNode(_) => {
                old.any(|old| matches!(old.obstacle, Obstacle::NoNode(_) | Obstacle::NotRunning))
            }
            _ => old.any(|old| old.obstacle == loss.obstacle),
        }
    };
    let mut losses = unmet(&Layout::new(cluster, &none).after_deploy(down, target, steps), voters);
    losses.retain(|loss| !existed(loss));
    losses
}
