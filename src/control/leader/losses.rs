//! Marks allocs on a node that was given up as lost, until the node reports their state. A task that stays lost
//! counts as failed, so that its caller needn't wait.
//!
//! The leader writes this status in place of the node, with a later revision than the node's last one. When the node
//! is back, its inventory has an earlier revision. Its session then sends it the leader's status, and the node
//! reports again. A task that has failed but still runs there is stopped.

use mill_fsm::level::LOST_TASKS;
use mill_fsm::{Alloc, Command};
use mill_model::limits::REPORTS_PER_BATCH_MAX;
use mill_model::{AllocStatus, Ended, Failure, Phase};

use super::{Decision, LeaderInput};

pub(super) fn mark_lost(facts: &LeaderInput<'_>, decision: &mut Decision) {
    for node in facts.down {
        let mut statuses = vec![];
        for alloc in facts.cluster.allocs_on(*node).filter(|alloc| alloc.is_live()) {
            let ends = alloc.status.since.after(facts.timings.task_lost_after);
            match alloc.status.phase {
                // It doesn't run, so there is nothing to replace.
                Phase::Completed if alloc.stop.is_none() => {}
                Phase::Lost if !(alloc.is_task && facts.cluster.level >= LOST_TASKS) => {}
                Phase::Lost if ends > facts.now => decision.wake_at(ends),
                Phase::Lost => statuses.push(failed(facts, alloc)),
                _ => statuses.push(lost(facts, alloc)),
            }
        }
        // The rest follows when these are applied.
        statuses.truncate(REPORTS_PER_BATCH_MAX);
        if !statuses.is_empty() {
            decision.commands.push(Command::ReportAllocs { node: *node, statuses });
        }
    }
}

fn lost(facts: &LeaderInput<'_>, alloc: &Alloc) -> AllocStatus {
    let revision = alloc.status.revision.saturating_add(1);
    AllocStatus { phase: Phase::Lost, revision, since: facts.now, ailment: None, ..alloc.status.clone() }
}

fn failed(facts: &LeaderInput<'_>, alloc: &Alloc) -> AllocStatus {
    let (incarnation, failure) = (alloc.status.incarnation, Some(Failure::NodeDown));
    let end = Ended { incarnation, failure, at: facts.now, code: None, overdue: false };
    AllocStatus { phase: Phase::Failed, last_end: Some(end), ..lost(facts, alloc) }
}
