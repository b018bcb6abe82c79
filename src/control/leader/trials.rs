//! Keeps canaries and old replicas side by side, and holds a watched deploy open. A new replica that fails meanwhile fails the
//! trial. [`crate::verdict`] judges by requests.

use mill_fsm::trial::{CanaryPhase, TrialChange};
use mill_fsm::{Command, Step, StepReason, StepState, StopReason, Target};
use mill_model::spec::Update;
use mill_model::{DeployId, Failure, Phase, Timestamp};
use mill_scheduler::RolloutStatus;

use super::deploys::DeployContext;
use super::monitoring::is_error;
use super::rollouts::{RolloutCause, RolloutInput};

impl DeployContext<'_, '_, '_> {
    pub(super) fn run_canaries(&mut self, step: &Step, update: &Update, replicas: u32) {
        let workload = self.workload(step);
        let to = step.to.map(|to| Target { replicas, ..to });
        let beside = step.from.map(|from| from.version);
        let canaries = RolloutInput { beside, ..RolloutInput::new(self.facts, &workload, to, update) };
        let failure = match (step.canary, canaries.rollout().next()) {
            (_, RolloutStatus::Failed { id, failure }) => {
                Some(StepReason::AllocFailed { alloc: id, failure })
            }
            (Some(CanaryPhase::Serving(since)), _) => self.failure_since(step, since),
            (_, RolloutStatus::Done) => {
                self.change_trial(TrialChange::Serve(step.name.clone()));
                None
            }
            (_, RolloutStatus::Going(_)) => None,
        };
        if let Some(reason) = self.must_turn_back(step, update).or(failure) {
            return self.advance(step, StepState::RollingBack, Some(reason));
        }
        let cause = RolloutCause { deploy: self.deploy.id, old: StopReason::Replaced };
        canaries.keep_count(self.facts, cause, self.placing, self.decision);

        // A promotion may take days, in which nodes fail and are drained.
        let Some(old) = self.deploy.before.get(&step.name).filter(|old| !old.spec.per_node) else { return };
        let past = self.facts.cluster.projects.get(&workload.project).and_then(|it| it.history.back());
        let cause = RolloutCause { deploy: past.map_or(DeployId(0), |past| past.deploy), ..cause };
        let posed = RolloutInput::new(self.facts, &workload, step.from, &old.spec.update);
        let posed = RolloutInput { beside: to.map(|to| to.version), ..posed };
        posed.keep_count(self.facts, cause, self.placing, self.decision);
    }

    /// Watches the new replicas of a deploy whose steps have ended. Returns true if the deploy has to stay open for it.
    pub(super) fn watch(&mut self) -> bool {
        let Some((_, until)) = self.deploy.watched() else { return false };
        let failed = self.deploy.trials().find_map(|trial| {
            Some(TrialChange::Fail(
                trial.step.name.clone(),
                self.failure_since(trial.step, trial.step.since)?,
            ))
        });
        match failed {
            Some(failed) => self.change_trial(failed),
            None if self.facts.now < until => self.decision.wake_at(until),
            None => return false,
        }
        true
    }

    /// Finds a replica of the new version whose program has failed. Troubles of its node say nothing about the version.
    fn failure_since(&self, step: &Step, since: Timestamp) -> Option<StepReason> {
        let (workload, version) = (self.workload(step), step.to?.version);
        let new = self.facts.cluster.allocs_of(&workload).filter(|alloc| alloc.version == version);
        new.filter(|alloc| alloc.is_wanted()).find_map(|alloc| {
            let status = &alloc.status;
            let end = status.last_end.as_ref().filter(|end| end.at > since);
            // A replica that isn't restarted for its failed checks has no end to show for them.
            let ailment =
                status.ailment.clone().filter(|_| status.phase == Phase::Unhealthy && !step.ignores_health);
            let follows_docker = self.deploy.target.service(&step.name)?.container.follows_docker();
            let failure = end.and_then(|end| end.failure.clone()).or(ailment.filter(|_| follows_docker));
            let failure = failure.filter(is_the_programs)?;
            Some(StepReason::AllocFailed { alloc: alloc.id.clone(), failure })
        })
    }

    fn change_trial(&mut self, change: TrialChange) {
        self.decision.commands.push(Command::AdvanceTrial(self.deploy.id, change));
    }
}

fn is_the_programs(failure: &Failure) -> bool {
    is_error(failure) || matches!(failure, Failure::Unhealthy { .. })
}
