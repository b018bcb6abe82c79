//! The leader's side: what to do next, from what all agree on and the time.
//!
//! [`decide`] is asked after every change of the state and when its own `wake` comes. It keeps nothing: a new
//! leader, or the same after a crash, decides from the same state the same way; what nodes said of images they say
//! again to it. Its caller proposes the
//! commands and asks again once they are applied; a command that is rejected meanwhile is decided anew.

mod affinity;
pub mod availability;
mod copy_sites;
mod deletions;
mod dependencies;
mod deploys;
pub mod disks;
mod disposable;
mod fetches;
mod forecast;
mod handover;
mod losses;
mod lost_replicas;
mod mirror_room;
pub mod mirrors;
pub mod monitoring;
mod node_views;
mod order;
mod per_node;
mod placement;
mod previews;
mod readiness;
mod rebalance;
pub mod reboots;
mod rehearsals;
mod replacement_rate;
mod replica_counts;
mod retention;
mod rollbacks;
mod rollouts;
mod schedules;
pub mod session;
mod shutdowns;
mod sidecar_rollout;
mod sidecars;
mod spawns;
pub mod standbys;
pub mod transfers;
mod trials;
mod volume_sites;
mod volume_users;

use std::collections::BTreeMap;
use std::time::Duration;

use mill_fsm::mirror::MirrorCommand;
use mill_fsm::{Cluster, Command, DataCommand, Entry, Runnable, StepState, Target};
use mill_model::outage::Outages;
use mill_model::{NodeId, Phase, ProjectName, ServiceSpec, Timestamp, Timings, Workload};
use mill_scheduler::Unplaceable;

pub use affinity::left_behind;
pub use dependencies::awaited;
pub use fetches::ahead;
pub use forecast::{Forecast, forecast, in_order};
pub use losses::probed_allocs;
pub use lost_replicas::{LostReplicas, is_given_up_when_lost};
pub use mirror_room::MirrorRoom;
pub use node_views::meets_constraints;
use per_node::nodes_of;
pub use placement::{DownNodes, coming_spec};
use placement::{PlacementRequest, Placer};
pub use rebalance::moves;
pub use rollouts::awaits_lost_replicas;
pub use schedules::{last_runs, next_run};
pub use spawns::explain_spawn;
pub use volume_users::excluded_replica_volume;

use crate::prefetch::{PrefetchPlan, PrefetchTracker};

#[derive(Debug, Default, Clone, PartialEq)]
pub struct Decision {
    /// To be proposed, in this order.
    pub commands: Vec<Command>,
    /// Images that each node must fetch from now on.
    pub fetches: BTreeMap<NodeId, PrefetchPlan>,
    /// Time of the next decision even if nothing changed.
    pub wake: Option<Timestamp>,
}

impl Decision {
    fn begins_transfer_of(&self, project: &ProjectName) -> bool {
        self.commands.iter().any(
            |command| matches!(command, Command::Data(DataCommand::BeginTransfer(it)) if it.project == *project),
        )
    }

    fn wake_at(&mut self, at: Timestamp) {
        self.wake = Some(self.wake.map_or(at, |earlier| earlier.min(at)));
    }

    /// Returns true if the nodes will have less free CPU or memory than the state shows.
    fn takes_resources(&self) -> bool {
        self.commands.iter().any(|command| {
            matches!(
                command,
                Command::PlaceAllocs(_)
                    | Command::Data(DataCommand::Mirror(
                        MirrorCommand::Create { .. } | MirrorCommand::Plan(..)
                    ))
            )
        })
    }
}

/// Keeps a leader from deciding anew before its proposals are answered: nothing is decided twice.
#[derive(Debug, Default)]
pub struct DecisionTurn {
    is_proposing: bool,
    changed_meanwhile: bool,
}

impl DecisionTurn {
    /// Returns true if it is time to decide. Otherwise [`DecisionTurn::answered`] asks for it.
    pub const fn begins(&mut self) -> bool {
        self.changed_meanwhile = self.is_proposing;
        !self.is_proposing
    }

    /// Commands of the decision are on their way to the log.
    pub const fn proposed(&mut self) {
        self.is_proposing = true;
    }

    /// All of them are answered, and some may have been `applied`. Returns true if it is time to decide again. What was
    /// refused waits for the next change or round, since it would be refused again.
    pub const fn answered(&mut self, applied: bool) -> bool {
        self.is_proposing = false;
        std::mem::replace(&mut self.changed_meanwhile, false) || applied
    }

    pub const fn is_proposing(&self) -> bool {
        self.is_proposing
    }
}

/// Input of a leader's decision.
pub struct LeaderInput<'a> {
    pub cluster: &'a Cluster,
    /// Nodes whose daemon is down. Their containers may still run: see `outages`.
    pub down: &'a DownNodes,
    pub outages: &'a Outages,
    /// Nodes that are up, but can't carry out orders: the leader doesn't reach them, or their container runtime is silent. They
    /// get nothing, and what hasn't begun there goes elsewhere.
    pub unreached: &'a DownNodes,
    /// Nodes whose container runtime or daemon has been silent for long. Their replicas are replaced elsewhere.
    pub without_runtime: &'a DownNodes,
    /// The age of each node's session; zero without one. A node that isn't listed counts as connected for long.
    pub session_ages: &'a BTreeMap<NodeId, Duration>,
    /// Fetches that the nodes were ordered to do, and their reports.
    pub fetching: &'a PrefetchTracker,
    /// The leader's wall clock, at least the state's time.
    pub now: Timestamp,
    pub timings: &'a Timings,
}

/// Returns the state as a leader would have it, who marks what is lost on nodes that are down. For nodes that hear of no
/// leader: what the state says of the others is old there.
pub fn with_losses(
    cluster: &Cluster,
    down: &DownNodes,
    outages: &Outages,
    now: Timestamp,
    timings: &Timings,
) -> Cluster {
    let (fetching, mut decision) = (PrefetchTracker::default(), Decision::default());
    let unreached = &DownNodes::new();
    let facts = LeaderInput {
        cluster,
        down,
        outages,
        unreached,
        without_runtime: unreached,
        session_ages: &[].into(),
        fetching: &fetching,
        now,
        timings,
    };
    losses::mark_lost(&facts, down, &mut decision);
    let mut cluster = cluster.clone();
    for command in decision.commands {
        // What is refused would be refused to a leader too.
        drop(cluster.apply(&Entry { now, command }.encode()));
    }
    cluster
}

/// Decides what to do next. `random` makes the ids of new allocs.
pub fn decide(facts: &LeaderInput<'_>, random: &mut dyn FnMut() -> u64) -> Decision {
    let mut decision = Decision::default();
    if !facts.cluster.is_bootstrapped() {
        return decision;
    }
    let admitted = replacement_rate::admitted_nodes(facts, &mut decision);
    losses::mark_lost(facts, &admitted, &mut decision);
    decision.fetches = fetches::wanted(facts);
    let idle = facts.down | facts.unreached;
    let mut placing = Placer::new(facts.cluster, &idle, random);
    for deploy in facts.cluster.deploys.values().filter(|deploy| deploy.is_active()) {
        deploys::advance(facts, deploy, &mut placing, &mut decision);
    }
    replica_counts::reconcile_services(facts, &mut placing, &mut decision);
    dependencies::start_ready(facts, &mut decision);
    sidecar_rollout::stop_with_owners(facts.cluster, &mut decision);
    schedules::start_due(facts, &mut placing, &mut decision);
    spawns::place(facts, &mut placing, &mut decision);
    disks::advance(facts, &idle, &mut decision);
    disposable::discard_lost(facts, &idle, &mut decision);
    transfers::advance(facts, &idle, &mut decision);
    standbys::advance(facts, &idle, &mut decision);
    mirrors::advance(facts, &idle, random, &mut decision);
    rebalance::advance(facts, &idle, &mut decision);
    retention::ended(facts, &mut decision);
    rehearsals::advance(facts, &mut decision);
    previews::expire(facts, &mut decision);
    deletions::expire(facts, &mut decision);
    decision
}

/// Returns the version of a service or task that should run now. While a deploy changes the workload, this is the
/// deploy's target.
pub fn desired_target(cluster: &Cluster, down: &DownNodes, workload: &Workload) -> Option<Target> {
    let target = stored_target(cluster, workload)?;
    match cluster.runnables.get(&target.version.hash) {
        _ if target.replicas == 0 => Some(target),
        Some(Runnable::Service(spec)) if let Some(owner) = spec.container.network_owner() => {
            let owner = Workload { project: workload.project.clone(), name: owner.clone() };
            let of_owner =
                stored_target(cluster, &owner).map(|it| match cluster.runnables.get(&it.version.hash) {
                    Some(Runnable::Service(spec)) if it.replicas > 0 => {
                        replicas_of(cluster, down, spec).unwrap_or(it.replicas)
                    }
                    _ => it.replicas,
                });
            Some(Target { replicas: of_owner.unwrap_or(target.replicas), ..target })
        }
        Some(Runnable::Service(spec)) => {
            Some(Target { replicas: replicas_of(cluster, down, spec).unwrap_or(target.replicas), ..target })
        }
        _ => Some(target),
    }
}

/// The number of replicas of a service that runs on each node. `None` for others.
pub fn replicas_of(cluster: &Cluster, down: &DownNodes, spec: &ServiceSpec) -> Option<u32> {
    spec.per_node.then(|| u32::try_from(nodes_of(cluster, down, spec).len()).unwrap_or(u32::MAX))
}

fn stored_target(cluster: &Cluster, workload: &Workload) -> Option<Target> {
    let step = cluster.active_deploy(&workload.project).and_then(|deploy| deploy.steps.get(&workload.name));
    match step {
        Some(step) if step.state == StepState::Rolling => return step.to,
        Some(step) if step.state == StepState::RollingBack => return step.from,
        _ => {}
    }
    let service = cluster.projects.get(&workload.project)?.services.get(&workload.name)?;
    Some(service.target())
}

/// Returns the reason for which the next replica of a service can't be placed now. `None` if it can, if none is
/// missing, or if one of the service's own replicas is about to free its resources.
pub fn explain(cluster: &Cluster, down: &DownNodes, workload: &Workload) -> Option<Unplaceable> {
    let target = desired_target(cluster, down, workload)?;
    let there = placement::replicas(cluster, workload, target.version).count();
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

#[cfg(test)]
pub(crate) mod tests;
