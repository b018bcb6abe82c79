//! Decides how long a deploy waits for the replicas that it has told to stop.
//!
//! # Why
//! A worker may use a grace period of many minutes to finish its job. That says nothing about the new version, so it must neither fail
//! the deploy nor delay the next one.

use std::time::Duration;

use mill_fsm::{Alloc, Runnable, Step};
use mill_model::spec::UpdateOrder;
use mill_model::{Phase, Timestamp};

use super::deploys::DeployContext;
use super::handover::must_stop_first;

/// Longest wait for the exit of a replica that has a successor. It covers the default grace period, so that an ordinary update
/// leaves no old container behind.
const EXIT_WAIT_MAX: Duration = Duration::from_secs(15);

/// A node's clock may be this far ahead of the leader's before its times are ignored. Synchronized clocks differ by far less.
const CLOCK_LEAD_MAX: Duration = Duration::from_secs(60);

/// Returns true if a replica is withdrawn and signalled, and a start-first update no longer waits for it.
pub(super) fn is_left_to_finish(alloc: &Alloc, now: Timestamp) -> bool {
    signalled_at(alloc).is_some_and(|at| at.after(EXIT_WAIT_MAX) <= now)
}

/// A replica enters this phase once its open requests are answered.
pub(super) fn signalled_at(alloc: &Alloc) -> Option<Timestamp> {
    (alloc.stop.is_some() && alloc.status.phase == Phase::Stopping).then_some(alloc.status.since)
}

impl DeployContext<'_, '_, '_> {
    /// Asks for a decision at each time at which a step stops waiting for an exit.
    pub(super) fn wake_after_exit_waits(&mut self, step: &Step) {
        let facts = self.facts;
        for at in facts.cluster.allocs_of(&self.workload(step)).filter_map(|alloc| signalled_at(alloc)) {
            if at.after(EXIT_WAIT_MAX) > facts.now {
                self.decision.wake_at(at.after(EXIT_WAIT_MAX));
            }
        }
    }

    /// Returns the latest exit that a step has to wait for, or the time by which that is due.
    pub(super) fn last_awaited_exit(&self, step: &Step, order: UpdateOrder) -> Option<Timestamp> {
        let cluster = self.facts.cluster;
        let exit = |alloc: &Alloc| {
            let Runnable::Service(spec) = cluster.runnables.get(&alloc.version.hash)? else { return None };
            // The node's own clock has stamped this, and may be far ahead.
            if alloc.status.since > self.facts.now.after(CLOCK_LEAD_MAX) {
                return None;
            }
            if !alloc.is_live() {
                return Some(alloc.status.since);
            }
            // The `pre-stop` commands have a grace period of their own.
            Some(signalled_at(alloc)?.after(2 * self.deploy.grace.unwrap_or(spec.container.stop.grace)))
        };
        let is_awaited = |alloc: &Alloc| {
            order == UpdateOrder::StopFirst
                || step.is_stop()
                || step.to.is_some_and(|to| must_stop_first(cluster, alloc, to.version))
        };
        let workload = self.workload(step);
        let old = cluster.allocs_of(&workload).filter(|it| it.stop.is_some() && it.deploy != self.deploy.id);
        old.filter(|alloc| is_awaited(alloc)).filter_map(|alloc| exit(alloc)).max()
    }
}
