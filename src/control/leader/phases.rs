//! Runs the steps of a decision.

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
