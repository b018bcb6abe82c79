//! Finds the losses that `availability` forbids, and those that a deploy would add.

use std::collections::BTreeSet;

use mill_fsm::{Alloc, Cluster, Step};
use mill_model::{NodeId, ProjectName, ProjectSpec, ServiceSpec, WorkloadName};

use super::{Layout, Loss, Obstacle, ZoneLoss};
use crate::leader::DownNodes;

/// Returns true if any service of the cluster requires high availability.
pub fn exist(cluster: &Cluster) -> bool {
    let mut services = cluster.projects.values().flat_map(|project| project.services.values());
    services.any(|service| service.spec.requires_high_availability())
}

/// Lists the losses of the services that require high availability.
pub fn unmet(layout: &Layout<'_>, voters: &BTreeSet<NodeId>) -> Vec<Loss> {
    let required = owners_with(layout, ServiceSpec::requires_high_availability);
    let mut losses = layout.losses(voters);
    losses.retain(|loss| required.contains(&(&loss.workload.project, &loss.workload.name)));
    losses
}

/// Lists the losses of the services that must survive the loss of a zone.
pub fn unmet_in_zones(layout: &Layout<'_>, voters: &BTreeSet<NodeId>) -> Vec<ZoneLoss> {
    let required = owners_with(layout, ServiceSpec::requires_zones);
    if required.is_empty() {
        return vec![];
    }
    let mut losses = layout.zone_losses(voters);
    losses.retain(|loss| required.contains(&(&loss.workload.project, &loss.workload.name)));
    losses
}

/// Follows a series of moves, to find the first one that takes the room which a failover needs.
pub(in crate::leader) struct MoveCheck<'a> {
    layout: Layout<'a>,
    /// The moves don't change the quorum, so every node counts as a voter.
    voters: BTreeSet<NodeId>,
    unmet: Vec<Loss>,
    unmet_in_zones: Vec<ZoneLoss>,
}

impl<'a> MoveCheck<'a> {
    pub(in crate::leader) fn new(cluster: &'a Cluster, down: &'a DownNodes) -> Self {
        let layout = Layout::new(cluster, down);
        let voters = cluster.nodes.keys().copied().collect();
        Self {
            unmet: unmet(&layout, &voters),
            unmet_in_zones: unmet_in_zones(&layout, &voters),
            layout,
            voters,
        }
    }

    /// Makes a move, and returns true if each service that survived a failure still does.
    pub(in crate::leader) fn allows(&mut self, alloc: &Alloc, to: NodeId) -> bool {
        self.layout.move_replica(alloc, to);
        let nodes = unmet(&self.layout, &self.voters);
        let zones = unmet_in_zones(&self.layout, &self.voters);
        nodes.iter().all(|new| self.unmet.iter().any(|old| old.workload == new.workload))
            && zones.iter().all(|new| self.unmet_in_zones.iter().any(|old| old.workload == new.workload))
    }
}

/// A sidecar's requirement is its owner's.
fn owners_with<'a>(
    layout: &Layout<'a>,
    requires: fn(&ServiceSpec) -> bool,
) -> BTreeSet<(&'a ProjectName, &'a WorkloadName)> {
    let services = layout.services().filter(|(_, spec)| requires(spec));
    let mut owners = BTreeSet::new();
    owners.extend(
        services.map(|(project, spec)| (project, spec.container.network_owner().unwrap_or(&spec.name))),
    );
    owners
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

/// As [`broken_by`], for `availability: multi-zone`.
pub fn broken_in_zones(
    cluster: &Cluster,
    down: &DownNodes,
    voters: &BTreeSet<NodeId>,
    target: &ProjectSpec,
    steps: &[Step],
) -> Vec<ZoneLoss> {
    if !cluster.requires_zones() && !target.services.iter().any(ServiceSpec::requires_zones) {
        return vec![];
    }
    let none = DownNodes::new();
    let before = unmet_in_zones(&Layout::new(cluster, &none), voters);
    let was_required = cluster
        .last_spec(&target.name)
        .is_some_and(|last| last.services.iter().any(ServiceSpec::requires_zones));
    // These change with the nodes that a deploy chooses.
    let is_of_placement = |obstacle: &Obstacle| {
        matches!(
            obstacle,
            Obstacle::NoNode(_) | Obstacle::NotRunning | Obstacle::MirrorInZone | Obstacle::Mirror(_)
        )
    };
    let existed = |loss: &ZoneLoss| {
        let mut old = before.iter().filter(|old| old.workload == loss.workload);
        match &loss.obstacle {
            _ if loss.workload.project != target.name => old.any(|old| old.zone == loss.zone),
            Obstacle::NoQuorum | Obstacle::NoZones => was_required,
            obstacle if is_of_placement(obstacle) => old.any(|old| is_of_placement(&old.obstacle)),
            obstacle => old.any(|old| old.obstacle == *obstacle),
        }
    };
    let mut losses = unmet_in_zones(&Layout::new(cluster, &none).after_deploy(down, target, steps), voters);
    losses.retain(|loss| !existed(loss));
    losses
}
