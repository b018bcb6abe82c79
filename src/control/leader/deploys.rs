//! Moves a deploy on: each step starts when what it depends on is done, rolls, and is rolled back if it fails.

use std::time::Duration;

use mill_fsm::level::APPLICATIONS;
use mill_fsm::trial::CanaryPhase;
use mill_fsm::{
    Change, Command, Deploy, Obstacle, Runnable, Step, StepReason, StepState, StopReason, Target,
};
use mill_model::limits::SEEN_CHARS_MAX;
use mill_model::spec::{Update, defaults};
use mill_model::text::cut;
use mill_model::{AllocId, ContainerSpec, Failure, NodeId, Phase, VolumeId, Workload};
use mill_scheduler::RolloutStatus;

use super::order::Readiness;
use super::per_node::NodeRollouts;
use super::placement::{PlacementRequest, Placer};
use super::rollouts::{REMOVAL, RolloutCause, RolloutInput, lost_replicas_max};
use super::sidecar_rollout::SidecarRollout;
use super::sidecars::Sidecars;
use super::{Decision, LeaderInput, explain, replicas_of};
use crate::prefetch::PrefetchState;

/// First signal sent to a program that is killed, unless the request or its config names another.
const SIGTERM: u8 = 15;

/// Longest wait of a deploy for the backups that it has requested. It covers about 100 GB of changes at 100 Mbit/s.
const BACKUP_WAIT_MAX: Duration = Duration::from_hours(3);

pub(super) fn advance(
    facts: &LeaderInput<'_>,
    deploy: &Deploy,
    placing: &mut Placer<'_>,
    decision: &mut Decision,
) {
    let mut work = DeployContext { facts, deploy, failed: deploy.failed_step(), placing, decision };
    for step in deploy.steps.values() {
        work.wake_after_exit_waits(step);
        match step.state {
            StepState::Waiting => work.waiting(step),
            StepState::Rolling if step.is_task => work.task(step),
            StepState::Rolling => work.rolling(step),
            StepState::RollingBack if step.is_task => work.task_back(step),
            StepState::RollingBack => work.rolling_back(step),
            StepState::Done if let Some(reason) = work.reason_to_undo(step) => {
                work.advance(step, StepState::RollingBack, Some(reason));
            }
            StepState::Done | StepState::RolledBack | StepState::Skipped => {}
        }
    }
    let ended = |step: &Step| match step.state {
        StepState::Done => work.reason_to_undo(step).is_none(),
        state => state.is_ended(),
    };
    if deploy.steps.values().all(ended) && !work.watch() && !work.monitor() {
        work.decision.commands.push(Command::EndDeploy(deploy.id));
    }
}

/// A deploy on its way, and what was decided so far.
pub(super) struct DeployContext<'a, 'b, 'c> {
    pub(super) facts: &'a LeaderInput<'a>,
    pub(super) deploy: &'a Deploy,
    pub(super) failed: Option<&'a Step>,
    pub(super) placing: &'b mut Placer<'c>,
    pub(super) decision: &'b mut Decision,
}

impl<'a> DeployContext<'a, '_, '_> {
    pub(super) fn advance(&mut self, step: &Step, state: StepState, reason: Option<StepReason>) {
        let (deploy, name) = (self.deploy.id, step.name.clone());
        self.decision.commands.push(Command::AdvanceStep { deploy, name, state, reason });
    }

    fn waiting(&mut self, step: &'a Step) {
        if self.deploy.cancelled.is_some() {
            return self.advance(step, StepState::Skipped, Some(StepReason::Cancelled));
        }
        if self.awaits_backups() {
            return;
        }
        match self.readiness(step) {
            Readiness::Ready if let Some(reason) = self.reason_to_stop() => {
                self.advance(step, StepState::Skipped, Some(reason));
            }
            Readiness::Ready => self.advance(step, StepState::Rolling, None),
            Readiness::Never(name) => {
                let reason = if step.is_stop() {
                    StepReason::StillUsed { name }
                } else {
                    StepReason::Dependency { name }
                };
                self.advance(step, StepState::Skipped, Some(reason));
            }
            Readiness::NotYet => {}
        }
    }

    /// A backup that can't be made doesn't stop the deploy, which may be the fix for its cause.
    fn awaits_backups(&mut self) -> bool {
        let LeaderInput { cluster, down, now, .. } = *self.facts;
        let is_running = |name| {
            let volume = cluster.volumes.get(&VolumeId::new(&self.deploy.project, name));
            volume.is_some_and(|it| {
                it.backups.requested_at.is_some()
                    && cluster.nodes.contains_key(&it.node)
                    && !down.contains(&it.node)
            })
        };
        let deadline = self.deploy.started_at.unwrap_or(now).after(BACKUP_WAIT_MAX);
        let waits = now < deadline && self.deploy.awaited_backups.iter().any(is_running);
        if waits {
            self.decision.wake_at(deadline);
        }
        waits
    }

    /// Returns true if a step takes over a volume or a bind mount of a service that is removed, which must therefore end first. A new sharer
    /// counts too: it may be the same database under another name.
    pub(super) fn takes_volume(&self, step: &Step, removed: &Step) -> bool {
        let before = (removed.change == Change::Remove).then(|| self.deploy.before.get(&removed.name));
        let Some(before) = before.flatten() else { return false };
        let runnable = step.to.and_then(|to| self.facts.cluster.runnables.get(&to.version.hash));
        let writes = |container: &ContainerSpec| container.writes_mount_of(&before.spec.container);
        let wrote = self.deploy.before.get(&step.name).is_some_and(|old| writes(&old.spec.container));
        if !step.is_task && !wrote && runnable.is_some_and(|it| writes(it.container())) {
            return true;
        }
        before.spec.container.persistent_volumes().any(|old| {
            let mut mounts = runnable.into_iter().flat_map(|it| it.container().persistent_volumes());
            mounts.any(|new| {
                new.name == old.name && (step.change == Change::Create || !(new.shared && old.shared))
            })
        })
    }

    pub(super) fn workload(&self, step: &Step) -> Workload {
        Workload { project: self.deploy.project.clone(), name: step.name.clone() }
    }

    fn rolling(&mut self, step: &Step) {
        let service = self.deploy.target.services.iter().find(|service| service.name == step.name);
        let update = service.map_or(&REMOVAL, |service| &service.update);
        let workload = self.workload(step);
        if let Some(rollout) = SidecarRollout::of(self.facts, &workload, step.to) {
            return self.rolling_beside_owner(step, update, &rollout);
        }
        let is_new = matches!(step.change, Change::Create | Change::Replace);
        let failure = |to: Target| Sidecars::of(self.facts.cluster, &workload).failure(to.version);
        if let Some(reason) = step.to.filter(|_| is_new).and_then(failure) {
            return self.advance(step, StepState::RollingBack, Some(reason));
        }
        if let Some(rollouts) = NodeRollouts::of(self.facts, &workload, step.to) {
            return self.rolling_on_each_node(step, update, rollouts);
        }
        if let Some(canaries) = self.deploy.canaries(step) {
            return self.run_canaries(step, update, canaries);
        }
        let before = self.deploy.before.get(&step.name);
        let per_node =
            before.and_then(|service| replicas_of(self.facts.cluster, self.facts.down, &service.spec));
        let had = step.from.map_or(0, |from| from.replicas);
        let keep = per_node.filter(|_| had > 0).unwrap_or(had);
        let posed = RolloutInput { keep, ..RolloutInput::new(self.facts, &workload, step.to, update) };
        let may_be_lost = step.to.map_or(0, |to| lost_replicas_max(to.replicas, update));
        let posed = posed.moving_what_is_stranded(self.facts, self.placing).passing_over_lost(may_be_lost);
        let posed = posed.within_capacity(step.from, self.facts.down);
        if let Some(reason) = self.must_turn_back(step, update) {
            return self.advance(step, StepState::RollingBack, Some(reason));
        }
        match posed.rollout().next() {
            RolloutStatus::Done => {
                posed.stop_passed_over(StopReason::Replaced, self.decision);
                self.advance(step, StepState::Done, None);
            }
            RolloutStatus::Failed { id, failure } => {
                let reason = StepReason::AllocFailed { alloc: id, failure };
                self.advance(step, StepState::RollingBack, Some(reason));
            }
            RolloutStatus::Going(actions) => {
                let actions = match self.admit(&posed, actions) {
                    Ok(actions) => actions,
                    Err(reason) => return self.advance(step, StepState::RollingBack, Some(reason)),
                };
                let old = if step.to.is_none() { StopReason::Removed } else { StopReason::Replaced };
                let on_behalf = RolloutCause { deploy: self.deploy.id, old };
                posed.carry_out(actions, on_behalf, self.placing, self.decision);
            }
        }
    }

    fn rolling_beside_owner(&mut self, step: &Step, update: &Update, rollout: &SidecarRollout<'_>) {
        if let Some(reason) = self.must_turn_back(step, update).or_else(|| rollout.failure()) {
            return self.advance(step, StepState::RollingBack, Some(reason));
        }
        if rollout.is_done() {
            return self.advance(step, StepState::Done, None);
        }
        let cause = RolloutCause { deploy: self.deploy.id, old: StopReason::Replaced };
        rollout.carry_out(cause, self.placing, self.decision);
    }

    fn rolling_on_each_node(&mut self, step: &Step, update: &Update, rollouts: NodeRollouts<'_>) {
        let failure = || rollouts.failure().or_else(|| rollouts.shortage(self.facts, self.deploy.id));
        if let Some(reason) = self.must_turn_back(step, update).or_else(failure) {
            return self.advance(step, StepState::RollingBack, Some(reason));
        }
        // A service may be deployed before its nodes exist, but not in the place of one that runs.
        let is_successor = step.change == Change::Create
            && self
                .deploy
                .service(&step.name)
                .is_some_and(|it| self.deploy.predecessors(it).next().is_some());
        // The replicas on nodes that are away would get a version that nothing has checked.
        let has_replicas = self.facts.cluster.allocs_of(&self.workload(step)).any(|alloc| alloc.is_wanted());
        let needs_node = is_successor || step.change == Change::Replace && has_replicas;
        if rollouts.is_done() && !(needs_node && rollouts.has_no_node()) {
            return self.advance(step, StepState::Done, None);
        }
        let cause = RolloutCause { deploy: self.deploy.id, old: StopReason::Replaced };
        rollouts.keeping_strays().awaiting_images(self.facts, cause).carry_out(
            cause,
            self.placing,
            self.decision,
        );
    }

    /// Returns the reason for a step that is over its time, with what it was waiting for.
    fn too_late(&self, step: &Step, deadline: Duration) -> StepReason {
        let (cluster, workload) = (self.facts.cluster, self.workload(step));
        let no_place = || {
            let misfits = explain(cluster, self.facts.down, &workload)?.misfits;
            let nodes: Vec<String> =
                misfits.iter().map(|(node, misfit)| format!("{node}: {misfit}")).collect();
            Some(Obstacle::NoPlace { nodes: cut(nodes.join("; "), SEEN_CHARS_MAX) })
        };
        let pulling = || {
            let container = cluster.runnables.get(&step.to?.version.hash)?.container();
            let fetches = |node: &NodeId| {
                self.facts.fetching.heard_of_all(*node, container, self.deploy.id)
                    == Some(&PrefetchState::UnderWay)
            };
            let pulls = cluster
                .allocs_of(&workload)
                .find(|alloc| alloc.is_wanted() && alloc.status.phase == Phase::Pulling);
            let node =
                pulls.map(|alloc| alloc.node).or_else(|| cluster.nodes.keys().copied().find(fetches))?;
            Some(Obstacle::Pulling { node: cluster.nodes.get(&node)?.facts.name.clone() })
        };
        let obstacle = pulling().or_else(no_place).filter(|_| cluster.level >= APPLICATIONS);
        StepReason::Deadline { deadline, obstacle }
    }

    pub(super) fn must_turn_back(&mut self, step: &Step, update: &Update) -> Option<StepReason> {
        if let Some(reason) = self.reason_to_undo(step) {
            return Some(reason);
        }
        let begun = match step.canary {
            Some(CanaryPhase::Serving(_)) => return None,
            Some(CanaryPhase::Promoted(at)) => at,
            Some(CanaryPhase::Starting) | None => step.started_at.unwrap_or(step.since),
        };
        let begun = begun.max(self.last_awaited_exit(step, update.order).unwrap_or(begun));
        let deadline = begun.after(update.deadline);
        if deadline <= self.facts.now {
            return Some(self.too_late(step, update.deadline));
        }
        self.decision.wake_at(deadline);
        None
    }

    fn task(&mut self, step: &Step) {
        if self.deploy.cancelled.is_some() {
            return self.advance(step, StepState::RollingBack, Some(StepReason::Cancelled));
        }
        // A task that the deploy doesn't wait for is only recorded.
        let (Change::Run, Some(target)) = (step.change, step.to) else {
            return self.advance(step, StepState::Done, None);
        };
        let workload = self.workload(step);
        let mine = |alloc: &&std::sync::Arc<mill_fsm::Alloc>| alloc.deploy == self.deploy.id;
        let Some(alloc) = self.facts.cluster.allocs_of(&workload).find(mine) else {
            let deadline = step.started_at.unwrap_or(step.since).after(defaults::UPDATE_DEADLINE);
            if deadline <= self.facts.now {
                let reason = self.too_late(step, defaults::UPDATE_DEADLINE);
                return self.advance(step, StepState::RollingBack, Some(reason));
            }
            self.decision.wake_at(deadline);
            return self.start_task(&workload, target);
        };
        let failure = alloc.status.last_end.as_ref().and_then(|end| end.failure.clone());
        match (alloc.status.phase, failure) {
            (Phase::Stopped, None) if alloc.stop.is_none() => self.advance(step, StepState::Done, None),
            (Phase::Failed, _) if self.deploy.target.may_fail(&step.name) => {
                self.advance(step, StepState::Done, None);
            }
            (Phase::Stopped | Phase::Failed, failure) => {
                // Without a failure, the task was killed on request.
                let failure = failure.unwrap_or(Failure::Signalled { signal: SIGTERM });
                let reason = StepReason::AllocFailed { alloc: alloc.id.clone(), failure };
                self.advance(step, StepState::RollingBack, Some(reason));
            }
            // Below level 5: its node keeps its timeout, and can't say so.
            (Phase::Lost, _) => {
                let runnable = self.facts.cluster.runnables.get(&alloc.version.hash);
                let Some(Runnable::Task(spec)) = runnable else { return };
                let until = alloc.status.since.after(spec.timeout);
                if until > self.facts.now {
                    return self.decision.wake_at(until);
                }
                let reason = StepReason::AllocFailed { alloc: alloc.id.clone(), failure: Failure::TimedOut };
                self.advance(step, StepState::RollingBack, Some(reason));
            }
            _ => {}
        }
    }

    fn start_task(&mut self, workload: &Workload, target: Target) {
        let Some(runnable) = self.facts.cluster.runnables.get(&target.version.hash) else { return };
        let wanted = PlacementRequest { workload, version: target.version, runnable };
        let allocs = self.placing.place(wanted, &[0], self.deploy.id);
        if !allocs.is_empty() {
            self.decision.commands.push(Command::PlaceAllocs(allocs));
        }
    }

    fn task_back(&mut self, step: &Step) {
        let workload = self.workload(step);
        let mine = self.facts.cluster.allocs_of(&workload).filter(|alloc| alloc.deploy == self.deploy.id);
        // One on a node that is down stops when that is back.
        let waited_for = |alloc: &&std::sync::Arc<mill_fsm::Alloc>| {
            alloc.is_live() && (alloc.stop.is_none() || alloc.status.phase != Phase::Lost)
        };
        let live: Vec<_> = mine.filter(waited_for).collect();
        let allocs: Vec<AllocId> = live.iter().filter(|it| it.is_wanted()).map(|it| it.id.clone()).collect();
        if live.is_empty() {
            self.advance(step, StepState::RolledBack, None);
        } else if !allocs.is_empty() {
            self.decision.commands.push(Command::StopAllocs { allocs, reason: StopReason::RolledBack });
        }
    }
}
