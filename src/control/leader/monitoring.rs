//! Holds a deploy open for a moment after its last step, and fails it if an updated service crashes meanwhile.
//!
//! # Why
//! Without a health check, a replica is healthy before it has shown that it stays up. Unlike a watch (`trials`), this
//! judges no requests.

use std::time::Duration;

use mill_fsm::level::MONITORED_UPDATES;
use mill_fsm::trial::Trial;
use mill_fsm::{Alloc, Change, Cluster, Deploy, DeployKind, Step, StepReason, StepState};
use mill_model::spec::defaults::UPDATE_MONITOR;
use mill_model::{Failure, Phase, Timestamp};

use super::deploys::DeployContext;
use super::readiness::{may_recover, new_replicas};

/// Longest extra wait for a replica that has crashed while another service started. It covers the longest restart delay.
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(90);

/// Longest extra wait for a node that is away. It covers a restart of its daemon, and the first probes of its plane.
const ABSENCE_TIME_MAX: Duration = Duration::from_secs(10);

/// Returns the services that are monitored, once all steps are done.
pub fn monitored<'a>(cluster: &Cluster, deploy: &'a Deploy) -> Vec<Trial<'a>> {
    let is_due = cluster.level >= MONITORED_UPDATES
        && matches!(
            deploy.kind,
            DeployKind::Deploy
                | DeployKind::Up { .. }
                | DeployKind::Rollback { .. }
                | DeployKind::Roll { .. }
        )
        && deploy.is_active()
        && deploy.cancelled.is_none()
        && deploy.steps.values().all(|step| step.state == StepState::Done);
    if !is_due {
        return vec![];
    }

    let since = deploy.steps.values().map(|step| step.since).max().unwrap_or_default();
    let trial = |step| {
        // A watch notices the same crashes, for as long as it lasts.
        let period =
            period(deploy, step).filter(|period| deploy.watch.is_none_or(|watch| watch < *period))?;
        Some(Trial { step, is_canary: false, since, until: Some(since.after(period)) })
    };
    deploy.steps.values().filter_map(trial).collect()
}

impl DeployContext<'_, '_, '_> {
    /// Returns true if the deploy has to stay open.
    pub(super) fn monitor(&mut self) -> bool {
        let cluster = self.facts.cluster;
        let mut is_open = false;
        for trial in monitored(cluster, self.deploy) {
            for alloc in new_replicas(cluster, self.deploy, trial.step) {
                let until = monitored_until(&trial, alloc).max(self.observed_until(&trial, alloc));
                if self.facts.now >= until {
                    continue;
                }
                if let Some(failure) = crash(alloc).or_else(|| self.unreported_exit(alloc))
                    && !may_recover(cluster, self.deploy, alloc)
                {
                    let reason =
                        StepReason::AllocFailed { alloc: alloc.id.clone(), failure: failure.clone() };
                    self.advance(trial.step, StepState::RollingBack, Some(reason));
                    return true;
                }
                self.decision.wake_at(until);
                is_open = true;
            }
        }
        is_open
    }

    /// A crash isn't reported without a session, so the period must also pass within one.
    fn observed_until(&self, trial: &Trial<'_>, alloc: &Alloc) -> Timestamp {
        let facts = self.facts;
        let period = period(self.deploy, trial.step).unwrap_or_default();
        if facts.down.contains(&alloc.node) || facts.unreached.contains(&alloc.node) {
            return trial.since.after(period + ABSENCE_TIME_MAX);
        }
        facts
            .session_ages
            .get(&alloc.node)
            .map_or(trial.since, |age| facts.now.after(period.saturating_sub(*age)))
    }

    /// Without its daemon, a node's plane reports that a container has exited, but not how.
    fn unreported_exit(&self, alloc: &Alloc) -> Option<&'static Failure> {
        self.facts.outages.get(&alloc.node)?.exited.contains(&alloc.id).then_some(&Failure::Vanished)
    }
}

/// `None` unless the step has replaced a version or another service that worked.
fn period(deploy: &Deploy, step: &Step) -> Option<Duration> {
    let spec = deploy.service(&step.name)?;
    let period = spec.update.monitor.or(spec.health.is_none().then_some(UPDATE_MONITOR))?;
    let has_predecessor = match step.change {
        Change::Replace => step.from.is_some_and(|from| from.replicas > 0),
        Change::Create => deploy.predecessors(spec).next().is_some(),
        _ => false,
    };
    (has_predecessor && !step.ignores_health && !period.is_zero()).then_some(period)
}

/// A replica that has crashed gets its whole period after its restart.
fn monitored_until(trial: &Trial<'_>, alloc: &Alloc) -> Timestamp {
    let until = trial.until.unwrap_or(trial.since);
    let latest = until.after(RECOVERY_TIME_MAX);
    match alloc.status.phase {
        _ if !alloc.status.last_failure().is_some_and(is_error) => until,
        Phase::Healthy => alloc.status.since.after(until.since(trial.since)).clamp(until, latest),
        _ => latest,
    }
}

/// Every replica was healthy when its step ended, so its phase shows a later crash without a comparison of clocks.
fn crash(alloc: &Alloc) -> Option<&Failure> {
    if matches!(alloc.status.phase, Phase::Healthy | Phase::Unhealthy | Phase::Lost) {
        return None;
    }
    alloc.status.last_failure().filter(|failure| is_error(failure))
}

/// Some workers exit with 0 after each batch, and rely on their restart.
pub(super) fn is_error(failure: &Failure) -> bool {
    failure.is_crash() && *failure != Failure::Exited { code: 0 }
}
