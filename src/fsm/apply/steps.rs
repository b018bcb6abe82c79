//! A deploy's steps: made when its turn comes, moved on by the leader.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;
use mill_model::{DeployId, Phase, ProjectSpec, RunAction, ServiceSpec, TaskSpec, Workload, WorkloadName};

use super::due_tasks::due_tasks;
use crate::alloc::{Alloc, Version};
use crate::cluster::{Cluster, Runnable};
use crate::command::{ApplyResult, CommandOutput};
use crate::deploy::{Change, Deploy, DeployKind, Step, StepReason, StepState, Target};
use crate::event::EventKind;
use crate::level::{LATE_TASKS, MONITORED_UPDATES, PROJECT_ROLLBACKS, ROUTE_SUCCESSORS};
use crate::project::{Project, Service, Task};
use crate::rejected::Rejected;
use crate::trial::CanaryPhase;
use crate::volume::Volume;
use crate::wire::hash::{service_hash, task_hash};

impl Cluster {
    /// Returns the steps that `deploy` needs to change `project`: one for each service and task, old and new.
    pub(super) fn steps_of(&self, deploy: &Deploy, project: &Project) -> OrdMap<WorkloadName, Step> {
        let mut steps: OrdMap<WorkloadName, Step> = OrdMap::new();
        for spec in &deploy.target.services {
            steps.insert(spec.name.clone(), self.service_step(spec, deploy, project));
        }
        let gone = project.services.iter().filter(|(name, _)| !steps.contains_key(*name));
        let removals: Vec<Step> = gone.map(|(name, service)| self.removal(name, service)).collect();
        // A new service may be the successor of one that works, and then has to work too.
        let works = |name: &WorkloadName| {
            self.may_be_healthy(&Workload { project: project.name.clone(), name: name.clone() })
        };
        for spec in &deploy.target.services {
            if let Some(step) = steps.get_mut(&spec.name).filter(|step| step.change == Change::Create) {
                let is_successor = removals.iter().any(|removal| works(&removal.name))
                    || self.level >= ROUTE_SUCCESSORS
                        && deploy.predecessors(spec).any(|old| works(&old.name));
                step.ignores_health &= !is_successor;
            }
        }
        let due = due_tasks(self.level, deploy, project, &steps);
        let tasks: Vec<Step> = deploy
            .target
            .tasks
            .iter()
            .map(|spec| self.task_step(spec, project, due.contains(&spec.name)))
            .collect();
        for step in removals.into_iter().chain(tasks) {
            steps.insert(step.name.clone(), step);
        }
        steps
    }

    /// Returns the steps that a deploy of `target` would take now, without starting it.
    pub fn preview(
        &self,
        target: &Arc<ProjectSpec>,
        kind: DeployKind,
        kept: &BTreeSet<WorkloadName>,
    ) -> Vec<Step> {
        let project = self.projects.get(&target.name).cloned();
        let project = project.unwrap_or_else(|| Project::new(target.name.clone(), self.time));
        let deploy = Deploy {
            before: project.services.clone(),
            kept: kept.clone(),
            ..Deploy::asked(self.next_deploy, kind, Arc::clone(target), self.time)
        };
        self.steps_of(&deploy, &project).values().cloned().collect()
    }

    fn step(&self, name: &WorkloadName, change: Change, from: Option<Target>, to: Option<Target>) -> Step {
        let state = match change {
            Change::Nothing => StepState::Done,
            _ => StepState::Waiting,
        };
        let is_task = change == Change::Run;
        Step {
            name: name.clone(),
            is_task,
            change,
            from,
            to,
            state,
            reason: None,
            since: self.time,
            started_at: None,
            canary: None,
            ignores_health: false,
        }
    }

    fn service_step(&self, spec: &ServiceSpec, deploy: &Deploy, project: &Project) -> Step {
        let workload = Workload { project: deploy.project.clone(), name: spec.name.clone() };
        let known = deploy.before.get(&spec.name);
        let is_restarted = match deploy.kind.run_action(&spec.name) {
            Some(RunAction::Restart) => true,
            Some(RunAction::Start) => self.has_exited(&workload),
            Some(RunAction::Stop) | None => false,
        };
        let restarts = known.map_or(0, |service| service.version.restarts)
            + u64::from(is_restarted || follows_dependency(spec, deploy, project));
        let replicas = if deploy.leaves_stopped(&spec.name) { 0 } else { spec.replicas };
        let to = Target { version: Version { hash: service_hash(spec), restarts }, replicas };
        let from = known.map(Service::target);
        let change = match known {
            None => Change::Create,
            Some(service) if service.version != to.version => Change::Replace,
            Some(service) if service.target().replicas != to.replicas => Change::Scale,
            Some(service) if *service.spec != *spec => Change::Settings,
            Some(_) => Change::Nothing,
        };
        // A rollback or a restart waits for no promotion.
        let is_update =
            deploy.kind.has_new_config() && from.is_some_and(|from| from.version.hash != to.version.hash);
        let has_both = to.replicas > 0 && from.is_some_and(|from| from.replicas > 0);
        let canary = (is_update && has_both && spec.update.canary > 0).then_some(CanaryPhase::Starting);
        let ignores_health = spec.container.follows_docker() && !self.may_be_healthy(&workload);
        Step { canary, ignores_health, ..self.step(&spec.name, change, from, Some(to)) }
    }

    /// Returns true if the service has replicas, and none of them will run again by itself.
    fn has_exited(&self, service: &Workload) -> bool {
        let mut replicas =
            self.allocs_of(service).filter(|alloc| alloc.is_wanted() && !alloc.is_task).peekable();
        replicas.peek().is_some() && replicas.all(|alloc| alloc.status.phase == Phase::Completed)
    }

    /// Returns true if a replica of the service is healthy, or is on a node that is down.
    fn may_be_healthy(&self, service: &Workload) -> bool {
        let mut replicas = self.allocs_of(service).filter(|alloc| alloc.is_wanted() && !alloc.is_task);
        replicas.any(|alloc| matches!(alloc.status.phase, Phase::Healthy | Phase::Lost))
    }

    /// Makes a step wait for health after all, because a replica from before its deploy has become healthy.
    pub(super) fn protect_old_version(&mut self, replica: &Alloc) {
        let name = &replica.workload.name;
        let is_unprotected = |step: &Step| {
            step.ignores_health && matches!(step.state, StepState::Waiting | StepState::Rolling)
        };
        let Some(deploy) = self.active_deploy(&replica.workload.project) else { return };
        if replica.deploy != deploy.id && deploy.steps.get(name).is_some_and(is_unprotected) {
            let mut deploy = deploy.as_ref().clone();
            if let Some(step) = deploy.steps.get_mut(name) {
                step.ignores_health = false;
            }
            self.deploys.insert(deploy.id, Arc::new(deploy));
        }
    }

    fn removal(&self, name: &WorkloadName, service: &Service) -> Step {
        self.step(name, Change::Remove, Some(service.target()), None)
    }

    fn task_step(&self, spec: &TaskSpec, project: &Project, is_due: bool) -> Step {
        let hash = task_hash(spec);
        let known =
            project.tasks.get(&spec.name).map(|task| (task.hash, &task.spec.container.options.mounts));
        let to = Target { version: Version { hash, restarts: 0 }, replicas: 1 };
        let change = match is_due {
            true => Change::Run,
            false if known != Some((hash, &spec.container.options.mounts)) => Change::Settings,
            false => Change::Nothing,
        };
        Step { is_task: true, ..self.step(&spec.name, change, None, Some(to)) }
    }

    /// Keeps the texts that a deploy's versions name.
    pub(super) fn learn_runnables(&mut self, deploy: &Deploy) {
        for spec in &deploy.target.services {
            self.runnables.insert(service_hash(spec), Runnable::Service(Arc::new(spec.clone())));
        }
        for spec in &deploy.target.tasks {
            self.runnables.insert(task_hash(spec), Runnable::Task(Arc::new(spec.clone())));
        }
    }

    pub(super) fn advance_step(
        &mut self,
        id: DeployId,
        name: &WorkloadName,
        state: StepState,
        reason: Option<StepReason>,
    ) -> ApplyResult {
        let known = self.deploys.get(&id).ok_or(Rejected::NoSuchDeploy(id))?;
        if !known.is_active() {
            return Err(Rejected::DeployEnded(id));
        }
        let mut deploy = known.as_ref().clone();
        let time = self.time;
        let has_crashed =
            self.level >= MONITORED_UPDATES && matches!(reason, Some(StepReason::AllocFailed { .. }));
        let may_undo = has_crashed
            || deploy.cancelled.is_some()
            || self.level >= PROJECT_ROLLBACKS && deploy.failed_step().is_some();
        let step = deploy.steps.get_mut(name).ok_or_else(|| Rejected::NoSuchWorkload(name.clone()))?;
        let undoing = step.state == StepState::Done;
        if !step.state.leads_to(state) || (undoing && !may_undo) {
            return Err(Rejected::StepBackwards { from: step.state, to: state });
        }
        step.started_at = step.started_at.or((state == StepState::Rolling).then_some(time));
        step.state = state;
        step.since = time;
        step.reason = reason.or(step.reason.take());
        let step = step.clone();
        self.record(EventKind::StepChanged {
            deploy: id,
            workload: Workload { project: deploy.project.clone(), name: name.clone() },
            change: step.change,
            state,
            reason: step.reason.clone(),
        });
        match state {
            StepState::Done if self.level >= LATE_TASKS && deploy.defers_task(&step) => {}
            StepState::Done => self.adopt(&deploy, &step),
            StepState::RollingBack if undoing => self.restore(&deploy, name),
            _ => {}
        }
        self.deploys.insert(id, Arc::new(deploy));
        Ok(CommandOutput::Plain)
    }

    /// Stores the deferred tasks of a deploy that has succeeded. Until then, a crash or a watch could still roll it back.
    pub(super) fn adopt_deferred_tasks(&mut self, deploy: &Deploy) {
        if self.level >= LATE_TASKS {
            deploy
                .steps
                .values()
                .filter(|step| deploy.defers_task(step))
                .for_each(|step| self.adopt(deploy, step));
        }
    }

    /// Makes the result of a step the project's desired state.
    fn adopt(&mut self, deploy: &Deploy, step: &Step) {
        let Some(project) = self.projects.get_mut(&deploy.project) else { return };
        let service = deploy.target.services.iter().find(|spec| spec.name == step.name);
        let task = deploy.target.tasks.iter().find(|spec| spec.name == step.name);
        match (service, task, step.to) {
            (Some(spec), _, Some(to)) => {
                let is_stopped = deploy.leaves_stopped(&step.name);
                let service = Service { spec: Arc::new(spec.clone()), version: to.version, is_stopped };
                project.services.insert(step.name.clone(), service);
            }
            (_, Some(spec), Some(to)) => {
                let is_pending = deploy.kind.run_action(&step.name) == Some(RunAction::Stop);
                let task = Task { spec: Arc::new(spec.clone()), hash: to.version.hash, is_pending };
                project.tasks.insert(step.name.clone(), task);
                if step.change == Change::Run
                    && deploy.kind.has_new_config()
                    && !deploy.target.may_fail(&step.name)
                {
                    self.mark_as_cleaned(deploy, &step.name);
                }
            }
            _ => {
                project.services.remove(&step.name);
            }
        }
    }

    /// Releases the volumes that waited for a task, if they had their data when its deploy was requested.
    fn mark_as_cleaned(&mut self, deploy: &Deploy, task: &WorkloadName) {
        for (id, volume) in &self.volumes.clone() {
            if id.project == deploy.project
                && volume.clean_task.as_ref() == Some(task)
                && volume.created_at <= deploy.created_at
            {
                self.volumes
                    .insert(id.clone(), Volume { clean_task: None, copied_from: None, ..volume.clone() });
            }
        }
    }

    fn restore(&mut self, deploy: &Deploy, name: &WorkloadName) {
        let Some(project) = self.projects.get_mut(&deploy.project) else { return };
        match deploy.before.get(name) {
            Some(service) => project.services.insert(name.clone(), service.clone()),
            None => project.services.remove(name),
        };
    }
}

/// Returns true if a service is restarted because the deploy gives one of its dependencies other containers.
fn follows_dependency(spec: &ServiceSpec, deploy: &Deploy, project: &Project) -> bool {
    let is_replaced = |name: &WorkloadName| match deploy.target.service(name) {
        Some(new) => project.services.get(name).is_some_and(|old| old.version.hash != service_hash(new)),
        None => deploy.target.tasks.iter().any(|new| {
            new.name == *name && project.tasks.get(name).is_none_or(|old| old.hash != task_hash(new))
        }),
    };
    deploy.kind.has_new_config()
        && project.services.get(&spec.name).is_some_and(|old| !old.is_stopped)
        && !deploy.kept.contains(&spec.name)
        && spec.restarts_with.iter().any(is_replaced)
}
