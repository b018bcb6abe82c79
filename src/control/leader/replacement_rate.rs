//! Limits how many unreachable nodes have their replicas replaced at a time.
//!
//! # Why
//! Many nodes that fail together are usually cut off, not dead. Replacing all their replicas at once overloads the
//! remaining nodes, often for nothing. Traffic leaves them at once in any case.

use mill_fsm::Alloc;
use mill_model::outage::Reachability;
use mill_model::{NodeId, Phase};

use super::{Decision, DownNodes, LeaderInput};

/// Nodes per interval in any cluster: as many as five voters can lose.
const NODES_PER_INTERVAL_MIN: usize = 2;

/// A large cluster replaces one in this many nodes per interval, and so a third of them in 30 s.
const CLUSTER_DIVISOR: usize = 10;

/// Returns the nodes that are down, except those that have to wait for their turn.
pub(super) fn admitted_nodes(facts: &LeaderInput<'_>, decision: &mut Decision) -> DownNodes {
    let limit = NODES_PER_INTERVAL_MIN.max(facts.cluster.nodes.len() / CLUSTER_DIVISOR);
    let mut admitted = facts.down.clone();
    let mut turn_ends = vec![];
    let mut waiting = vec![];
    for node in facts.down.iter().copied().filter(|node| is_unreachable(facts, *node)) {
        let allocs = || facts.cluster.allocs_on(node).filter(|alloc| alloc.is_live());
        let lost = allocs().filter(|alloc| alloc.status.phase == Phase::Lost);
        let turn_end = lost.map(|alloc| alloc.status.since.after(facts.timings.replacement_interval)).max();
        if let Some(end) = turn_end.filter(|end| *end > facts.now) {
            turn_ends.push(end);
        } else if allocs().any(|alloc| !matches!(alloc.status.phase, Phase::Lost | Phase::Completed)) {
            let can_wait = allocs().all(|alloc| !alloc.is_wanted() || has_reachable_sibling(facts, alloc));
            waiting.push((can_wait, node));
        }
    }
    waiting.sort_unstable();
    for (_, node) in waiting.iter().skip(limit.saturating_sub(turn_ends.len())) {
        admitted.remove(node);
    }
    if admitted.len() < facts.down.len()
        && let Some(end) = turn_ends.into_iter().min()
    {
        decision.wake_at(end);
    }
    admitted
}

pub(super) fn is_unreachable(facts: &LeaderInput<'_>, node: NodeId) -> bool {
    facts.outages.get(&node).is_some_and(|outage| outage.machine == Reachability::Unreachable)
}

fn has_reachable_sibling(facts: &LeaderInput<'_>, alloc: &Alloc) -> bool {
    facts
        .cluster
        .allocs_of(&alloc.workload)
        .any(|other| other.is_wanted() && !is_unreachable(facts, other.node))
}
