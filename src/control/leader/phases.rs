//! Runs the phases of a decision.
//!
//! Every step reads the same state, without the commands of the steps before it. A step usually reacts to another one in the
//! next decision, once those commands are applied. Order matters only where steps share the [`Placer`], where a step reads the
//! [`Decision`] so far, or where one command changes the result of a later one.

use mill_fsm::{Cluster, Entry};
use mill_model::outage::Outages;
use mill_model::{Timestamp, Timings};

use super::placement::Placer;
use super::{
    Decision, DownNodes, LeaderInput, deletions, dependencies, deploys, disks, disposable, fetches, losses,
    mirrors, previews, rebalance, rehearsals, replacement_rate, replica_counts, retention, schedules,
    sidecar_rollout, spawns, standbys, transfers,
};
use crate::prefetch::PrefetchTracker;

/// Decides what to do next. `random` generates the ids of new allocs and the keys of new mirrors.
pub fn decide(input: &LeaderInput<'_>, random: &mut dyn FnMut() -> u64) -> Decision {
    if !input.cluster.is_bootstrapped() {
        return Decision::default();
    }

    // The phases add other images to those of the running deploys.
    let mut decision = Decision { fetches: fetches::wanted(input), ..Decision::default() };
    let unavailable = input.down | input.unreached;

    mark_losses(input, &mut decision);
    reconcile_workloads(input, &unavailable, random, &mut decision);
    reconcile_volumes(input, &unavailable, random, &mut decision);
    run_maintenance(input, &unavailable, &mut decision);
    decision
}

/// Returns the state after a leader has marked the lost allocs of the nodes that are `down`.
///
/// It is for a node that has no leader, whose state still shows these allocs as running.
pub fn with_losses(
    cluster: &Cluster,
    down: &DownNodes,
    outages: &Outages,
    now: Timestamp,
    timings: &Timings,
) -> Cluster {
    let input = LeaderInput {
        cluster,
        down,
        outages,
        unreached: &DownNodes::new(),
        without_runtime: &DownNodes::new(),
        session_ages: &[].into(),
        fetching: &PrefetchTracker::default(),
        now,
        timings,
    };
    let mut decision = Decision::default();
    losses::mark_lost(&input, down, &mut decision);

    let mut cluster = cluster.clone();
    for command in decision.commands {
        // A command that is rejected here would be rejected for a leader too.
        drop(cluster.apply(&Entry { now, command }.encode()));
    }
    cluster
}

/// Marks the allocs of nodes that are down as lost, for a limited number of nodes at a time.
///
/// Its place in the order doesn't matter: the other phases see the losses in the next decision, and replace the allocs then.
fn mark_losses(input: &LeaderInput<'_>, decision: &mut Decision) {
    let admitted = replacement_rate::admitted_nodes(input, decision);
    losses::mark_lost(input, &admitted, decision);
}

/// Places, starts and stops the allocs of services and tasks.
///
/// All placements share one [`Placer`], so that free resources are used only once. The order is therefore the priority when
/// resources are short: deploys, then the missing replicas of other services, then tasks that users or schedules have started.
fn reconcile_workloads(
    input: &LeaderInput<'_>,
    unavailable: &DownNodes,
    random: &mut dyn FnMut() -> u64,
    decision: &mut Decision,
) {
    let mut placer = Placer::new(input.cluster, unavailable, random);
    for deploy in input.cluster.deploys.values().filter(|deploy| deploy.is_active()) {
        deploys::advance(input, deploy, &mut placer, decision);
    }
    replica_counts::reconcile_services(input, &mut placer, decision);

    // These two place nothing. If a rollout above has stopped the same sidecar, the state keeps the rollout's reason.
    dependencies::start_ready(input, decision);
    sidecar_rollout::stop_with_owners(input.cluster, decision);

    // A schedule takes only an id from the placer. Its task is placed in the next decision.
    schedules::start_due(input, &mut placer, decision);
    spawns::place(input, &mut placer, decision);
}

/// Fails volumes over, moves them, and chooses the nodes of their standby copies and mirrors.
///
/// It must follow [`reconcile_workloads`]. Moves, standby copies and mirrors choose a node by the replicas and the free resources
/// in the state, so they wait for the next decision if this one places an alloc ([`Decision::takes_resources`]).
fn reconcile_volumes(
    input: &LeaderInput<'_>,
    unavailable: &DownNodes,
    random: &mut dyn FnMut() -> u64,
    decision: &mut Decision,
) {
    // These two don't read the decision, so new allocs never delay a failover.
    disks::advance(input, unavailable, decision);
    disposable::discard_lost(input, unavailable, decision);

    transfers::advance(input, unavailable, decision);
    standbys::advance(input, unavailable, decision);

    // Mirrors must follow transfers: a move that begins in this decision chooses the next secondary itself.
    mirrors::advance(input, unavailable, random, decision);
}

/// Rebalances replicas, runs rehearsals, and removes allocs, projects and volumes that have expired.
///
/// These steps read only the state, and their order among themselves doesn't matter. Retention follows
/// [`reconcile_workloads`] because a new replica inherits the completion of its predecessor, which must still be in the state.
fn run_maintenance(input: &LeaderInput<'_>, unavailable: &DownNodes, decision: &mut Decision) {
    rebalance::advance(input, unavailable, decision);
    retention::ended(input, decision);
    rehearsals::advance(input, decision);
    previews::expire(input, decision);
    deletions::expire(input, decision);
}
