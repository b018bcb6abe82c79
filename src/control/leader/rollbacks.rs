//! Rolls back the steps of a deploy that failed or was cancelled.
//!
//! # Why
//! - **All stateless services go back together**, because they were released together and may not work with another
//!   version of each other (docs/reference/guarantees.md P5).
//! - **A healthy stateful service stays new.** It may have converted its data, which the old version can't read.
//! - **A first deploy keeps its healthy services.** There is no release to return to.

use mill_fsm::level::PROJECT_ROLLBACKS;
use mill_fsm::{
    Change, Cluster, Deploy, DeployKind, Outcome, Step, StepReason, StepState, StopReason, Version,
    service_hash,
};
use mill_model::{Failure, NodeId, Phase, ProjectName, ServiceSpec, Workload};
use mill_scheduler::{Health, RolloutStatus};

use super::deploys::DeployContext;
use super::per_node::NodeRollouts;
use super::rollouts::{REMOVAL, RolloutCause, RolloutInput, lost_replicas_max};
use super::sidecar_rollout::SidecarRollout;
use crate::databases::is_database;

/// Returns true if an undeploy has replaced the project's running deploy. Starting the old version would only delay it.
pub(super) fn is_going_down(cluster: &Cluster, project: &ProjectName) -> bool {
    cluster.active_deploy(project).is_some_and(|deploy| deploy.cancelled.is_some())
        && cluster.waiting_deploys(project).next().is_some_and(|next| next.kind == DeployKind::Undeploy)
}

/// Returns a node on which a deploy that is being rolled back has stopped a replica of this version, without a successor so far.
/// The replica may return although the node's labels have changed since it was placed.
pub(super) fn node_to_return_to(cluster: &Cluster, workload: &Workload, version: Version) -> Option<NodeId> {
    let deploy = cluster.active_deploy(&workload.project)?;
    deploy.steps.get(&workload.name).filter(|step| step.state == StepState::RollingBack)?;

    let own = || cluster.allocs_of(workload).filter(|alloc| alloc.version == version);
    let mut stopped =
        own().filter(|alloc| !alloc.is_wanted() && Some(alloc.status.since) >= deploy.started_at);
    stopped.find(|old| !own().any(|new| new.is_wanted() && new.index == old.index)).map(|old| old.node)
}

impl DeployContext<'_, '_, '_> {
    /// Returns the reason for which the deploy begins no further step.
    pub(super) fn reason_to_stop(&self) -> Option<StepReason> {
        // Services that start or stop together keep their versions, so one can do without the others.
        let is_update = self.facts.cluster.level >= PROJECT_ROLLBACKS
            && !self.deploy.before.is_empty()
            && !matches!(self.deploy.kind, DeployKind::RunState { .. });
        let failed = self.failed.map(|step| StepReason::TakenBackWith { name: step.name.clone() });
        match self.deploy.cancelled {
            Some(Outcome::Failed) => failed.or(Some(StepReason::Cancelled)),
            Some(_) => Some(StepReason::Cancelled),
            None if is_update => failed,
            None => None,
        }
    }

    /// Returns the reason to roll back a step that hasn't failed itself. A task that has run can't be undone.
    pub(super) fn reason_to_undo(&self, step: &Step) -> Option<StepReason> {
        let reason = self.reason_to_stop()?;
        // A watch that fails ends its deploy as a cancellation does, but with this outcome.
        let is_failure = matches!(self.deploy.cancelled, None | Some(Outcome::Failed));
        // A deploy that replaces this one sets the version, and the old one must not open converted data in between.
        let keeps_data = is_failure || self.is_replaced();
        let stays =
            step.is_task || step.change == Change::Nothing || keeps_data && self.outlasts_failure(step);
        (!stays).then_some(reason)
    }

    /// Runs the rollout with the versions exchanged. Healthy new replicas stop only when old ones have replaced them.
    pub(super) fn rolling_back(&mut self, step: &Step) {
        let workload = self.workload(step);
        let before = self.deploy.before.get(&step.name);
        let (target, update) = match before {
            Some(service) if !is_going_down(self.facts.cluster, &workload.project) => {
                (step.from, &service.spec.update)
            }
            _ => (None, &REMOVAL),
        };
        let cause = RolloutCause { deploy: self.deploy.id, old: StopReason::RolledBack };
        let deadline = step.since.after(update.deadline);
        let is_late = deadline <= self.facts.now;
        if let Some(rollout) = SidecarRollout::of(self.facts, &workload, target) {
            match rollout.failure() {
                _ if rollout.is_done() => self.advance(step, StepState::RolledBack, None),
                Some(StepReason::AllocFailed { failure, .. }) => self.give_up(step, Some(failure)),
                _ if is_late => self.give_up(step, None),
                _ => {
                    self.decision.wake_at(deadline);
                    rollout.carry_out(cause, self.placing, self.decision);
                }
            }
            return;
        }
        if let Some(rollouts) = NodeRollouts::of(self.facts, &workload, target) {
            match rollouts.failure() {
                _ if rollouts.is_done() => self.advance(step, StepState::RolledBack, None),
                Some(StepReason::AllocFailed { failure, .. }) => self.give_up(step, Some(failure)),
                _ if is_late => self.give_up(step, None),
                _ => {
                    self.decision.wake_at(deadline);
                    rollouts.keeping_strays().carry_out(cause, self.placing, self.decision);
                }
            }
            return;
        }
        // A cancellation that has nothing else to undo waits for no node.
        let is_cancelled = self.deploy.cancelled.is_some_and(|outcome| outcome != Outcome::Failed);
        let mut reachable = self
            .facts
            .cluster
            .allocs_of(&workload)
            .filter(|it| it.is_wanted() && it.status.phase != Phase::Lost);
        let may_be_lost = match target {
            Some(target) if is_cancelled && reachable.all(|it| it.version == target.version) => {
                target.replicas
            }
            Some(target) => lost_replicas_max(target.replicas, update),
            None => 0,
        };
        let input =
            RolloutInput { ignores_drains: true, ..RolloutInput::new(self.facts, &workload, target, update) };
        let input = input.passing_over_lost(may_be_lost).within_capacity(target, self.facts.down);
        let input = input.keeping_what_serves();
        let rollout = input.rollout();
        let RolloutStatus::Going(actions) = rollout.next_ignoring_failures() else {
            input.stop_passed_over(StopReason::RolledBack, self.decision);
            return self.advance(step, StepState::RolledBack, None);
        };
        let is_stuck = actions.is_empty() && rollout.old.iter().all(|old| old.health != Health::Stopping);
        match rollout.next() {
            RolloutStatus::Failed { failure, .. } if is_stuck || is_late => self.give_up(step, Some(failure)),
            _ if is_late => self.give_up(step, None),
            _ => {
                self.decision.wake_at(deadline);
                input.carry_out(actions, cause, self.placing, self.decision);
            }
        }
    }

    /// Ends a rollback that doesn't succeed, so that the next deploy can begin. The service is restarted like any other.
    fn give_up(&mut self, step: &Step, failure: Option<Failure>) {
        let reason = match &step.reason {
            Some(cause) if self.facts.cluster.level >= PROJECT_ROLLBACKS && step.from.is_some() => {
                Some(StepReason::RollbackFailed { cause: Box::new(cause.clone()), failure })
            }
            _ => None,
        };
        self.advance(step, StepState::RolledBack, reason);
    }

    fn is_replaced(&self) -> bool {
        self.deploy.cancelled == Some(Outcome::Replaced)
    }

    /// Returns true if the deploy that replaces this one has another version of a step's service. It mustn't wait for this one.
    fn is_superseded(&self, step: &Step) -> bool {
        let next = self.facts.cluster.waiting_deploys(&self.deploy.project).next();
        let version_in = |deploy: &Deploy| Some(service_hash(deploy.target.service(&step.name)?));
        self.is_replaced()
            && next.is_none_or(|next| {
                version_in(next) != version_in(self.deploy) && !self.converts_data_for(step, next)
            })
    }

    /// Returns true if a step has started a database with another image, and the next deploy doesn't return to the old one.
    fn converts_data_for(&self, step: &Step, next: &Deploy) -> bool {
        let (Some(new), Some(wanted)) = (self.deploy.service(&step.name), next.service(&step.name)) else {
            return false;
        };
        let had_data = |other: &&Step| other.name == step.name || self.takes_volume(step, other);
        let earlier =
            self.deploy.steps.values().filter(had_data).find_map(|it| self.deploy.before.get(&it.name));
        let has_started = self.facts.cluster.allocs_of(&self.workload(step)).any(|alloc| {
            step.to.is_some_and(|to| to.version == alloc.version) && alloc.status.phase != Phase::Pulling
        });
        has_started
            && is_database(&new.container, &self.deploy.target)
            && earlier.is_some_and(|old| {
                [new, wanted].iter().all(|it| it.container.image != old.spec.container.image)
            })
    }

    /// Returns true if a step keeps its result when another step fails.
    fn outlasts_failure(&self, step: &Step) -> bool {
        let mut stateful = self.deploy.steps.values().filter(|other| self.has_new_data(other));
        match step.change {
            Change::Remove => stateful.any(|other| self.takes_volume(other, step)),
            Change::Create => stateful.any(|other| self.deploy.target.needs(&other.name, &step.name)),
            _ => self.has_new_data(step),
        }
    }

    /// Returns true if the new version of a stateful service runs. Canaries share their data with the old version.
    fn has_new_data(&self, step: &Step) -> bool {
        matches!(step.change, Change::Create | Change::Replace)
            && (step.state == StepState::Done
                || step.state == StepState::Rolling && !self.is_superseded(step))
            && !step.awaits_promotion()
            && self.deploy.target.service(&step.name).is_some_and(|spec| self.writes_old_data(spec))
    }

    /// A service that gets new anonymous volumes leaves its old ones as they were.
    fn writes_old_data(&self, spec: &ServiceSpec) -> bool {
        let is_renewed = self.deploy.renewed.contains(&spec.name);
        spec.container.writes_named_storage() || spec.container.has_anonymous_volumes() && !is_renewed
    }
}
