//! Deploys begin, wait, are cancelled and end.

use std::collections::BTreeSet;
use std::sync::Arc;

use mill_model::{DeployId, ProjectName, ProjectSpec, Workload, WorkloadName, limits};

use crate::cluster::Cluster;
use crate::command::{ApplyResult, CommandOutput};
use crate::deploy::{Change, Deploy, DeployKind, Outcome, StepState};
use crate::event::EventKind;
use crate::level::{KEPT_RELEASES, ROLLBACK_IMAGES, RUN_STATES};
use crate::project::{DeployRecord, Project};
use crate::project_change::NewDeploy;
use crate::rejected::Rejected;

impl Cluster {
    pub(crate) fn begin_deploy(&mut self, asked: NewDeploy, kept: BTreeSet<WorkloadName>) -> ApplyResult {
        if asked.target.name != asked.project {
            return Err(Rejected::WrongProject);
        }
        if let Some(name) = self.changed_kind(&asked.target) {
            return Err(Rejected::KindChanged(name));
        }
        self.check_seal(&asked.target)?;
        self.check_pins(&asked.target)?;
        self.check_volumes(&asked.target)?;
        self.check_directory_names(&asked.target)?;
        self.check_routes(&asked.target, asked.deployer_projects.as_ref())?;
        self.check_published_ports(&asked.target, &asked.kind, &kept)?;
        self.give_addresses(&asked.target)?;
        self.prepare_container_network(&asked.target)?;
        let waiting: Vec<DeployId> = self.waiting_deploys(&asked.project).map(|deploy| deploy.id).collect();
        let active = self.active_deploy(&asked.project).map(|deploy| deploy.id);
        if let (true, Some(id)) = (asked.kind.is_relative(), active.or(waiting.first().copied())) {
            return Err(Rejected::DeployUnderWay(id));
        }
        if asked.replace {
            for id in waiting.iter().chain(&active) {
                self.cancel_deploy(*id, Outcome::Replaced)?;
            }
        } else if waiting.len() >= limits::DEPLOYS_WAITING_MAX {
            return Err(Rejected::TooManyDeploys);
        }
        self.tag_rehearsed_images(&asked.target);
        let id = self.next_deploy;
        self.next_deploy = id.next();
        let project = asked.project.clone();
        let deploy = Deploy::asked(id, asked.kind, asked.target, self.time);
        let deploy = Deploy {
            by: asked.by,
            watch: asked.watch,
            grace: asked.grace,
            commit: asked.commit,
            renewed: asked.renewed,
            backups: asked.backups,
            awaited_backups: asked.awaited_backups,
            kept,
            ..deploy
        };
        self.record(changed(&deploy));
        self.start_without_mirrors(&deploy);
        self.deploys.insert(id, Arc::new(deploy));
        if active.is_none() {
            self.start_next(&project);
        }
        Ok(CommandOutput::Deploy(id))
    }

    /// A name that is a task's now and a running service's before: one step can't be both.
    fn changed_kind(&self, target: &ProjectSpec) -> Option<WorkloadName> {
        let services = &self.projects.get(&target.name)?.services;
        target.tasks.iter().map(|task| &task.name).find(|name| services.contains_key(*name)).cloned()
    }

    /// Starts the deploy of `project` that waits longest, if any waits.
    fn start_next(&mut self, project: &ProjectName) {
        let Some(deploy) = self.waiting_deploys(project).next().cloned() else { return };
        let mut deploy = deploy.as_ref().clone();
        let mut entry =
            self.projects.get(project).cloned().unwrap_or_else(|| Project::new(project.clone(), self.time));
        entry.changed_at = self.time;
        deploy.started_at = Some(self.time);
        deploy.before = entry.services.clone();
        deploy.steps = self.steps_of(&deploy, &entry);
        self.learn_runnables(&deploy);
        self.close_deletions(&deploy);
        self.request_backups_for(&mut deploy);
        self.projects.insert(project.clone(), entry);
        self.record(changed(&deploy));
        for step in deploy.steps.values() {
            self.record(EventKind::StepChanged {
                deploy: deploy.id,
                workload: Workload { project: project.clone(), name: step.name.clone() },
                change: step.change,
                state: step.state,
                reason: None,
            });
        }
        self.deploys.insert(deploy.id, Arc::new(deploy));
    }

    pub(crate) fn cancel_deploy(&mut self, id: DeployId, outcome: Outcome) -> ApplyResult {
        let known = self.deploys.get(&id).ok_or(Rejected::NoSuchDeploy(id))?;
        if known.outcome.is_some() {
            return Err(Rejected::DeployEnded(id));
        }
        let mut deploy = known.as_ref().clone();
        if deploy.is_waiting() {
            deploy.outcome = Some(outcome);
            deploy.ended_at = Some(self.time);
            self.record(changed(&deploy));
        } else {
            deploy.cancelled = deploy.cancelled.or(Some(outcome));
        }
        self.deploys.insert(id, Arc::new(deploy));
        Ok(CommandOutput::Plain)
    }

    pub(super) fn end_deploy(&mut self, id: DeployId) -> ApplyResult {
        let known = self.deploys.get(&id).ok_or(Rejected::NoSuchDeploy(id))?;
        if known.outcome.is_some() {
            return Err(Rejected::DeployEnded(id));
        }
        if !known.is_active() || !known.steps.values().all(|step| step.state.is_ended()) {
            return Err(Rejected::DeployUnfinished(id));
        }
        let mut deploy = known.as_ref().clone();
        self.note_change_to_save();
        let all_done = deploy.steps.values().all(|step| step.state == StepState::Done);
        let outcome = match (deploy.cancelled, all_done) {
            (_, true) => Outcome::Succeeded,
            (Some(cancelled), false) => cancelled,
            (None, false) => Outcome::Failed,
        };
        deploy.outcome = Some(outcome);
        deploy.ended_at = Some(self.time);
        if outcome == Outcome::Succeeded {
            self.adopt_deferred_tasks(&deploy);
            self.keep_rolled_back_images(&deploy);
        } else {
            self.return_stranded_routes(&deploy);
            self.return_stranded_names(&deploy);
        }
        self.remember(&deploy, outcome);
        self.end_renewals(&deploy);
        if outcome == Outcome::Succeeded && deploy.kind.has_new_config() {
            self.accept_copies(&deploy);
        }
        self.record(changed(&deploy));
        let project = deploy.project.clone();
        let deploy = Arc::new(deploy);
        self.deploys.insert(id, Arc::clone(&deploy));
        self.follow_restored_directories(&project);
        self.track_directories(&project);
        self.release_former_directories(&project);
        self.release_layers(&project);
        self.record_storage(&project);
        self.forget_old_deploys(&project);
        self.update_kept_services(&deploy);
        self.start_next(&project);
        self.prune_runnables();
        self.prune_secrets();
        self.forget_certificates();
        Ok(CommandOutput::Plain)
    }

    /// The images that the last request has resolved are those that a rollback has just replaced.
    fn keep_rolled_back_images(&mut self, deploy: &Deploy) {
        if self.level >= ROLLBACK_IMAGES && matches!(deploy.kind, DeployKind::Rollback { .. }) {
            let changed = deploy.steps.values().filter(|step| step.change != Change::Nothing);
            self.forget_resolved_images(&deploy.project, &changed.map(|step| step.name.clone()).collect());
        }
    }

    fn remember(&mut self, deploy: &Deploy, outcome: Outcome) {
        let time = self.time;
        let level = self.level;
        let Some(project) = self.projects.get_mut(&deploy.project) else { return };
        project.changed_at = time;
        if outcome == Outcome::Succeeded {
            let kept = |name: &WorkloadName| deploy.target.tasks.iter().any(|task| task.name == *name);
            project.tasks = project.tasks.iter().filter(|(name, _)| kept(name)).map(clone_pair).collect();
        }
        project.history.push_back(DeployRecord {
            deploy: deploy.id,
            kind: deploy.kind.clone(),
            started_at: deploy.started_at.unwrap_or(deploy.created_at),
            outcome,
            target: Arc::clone(&deploy.target),
            ended_at: time,
            by: deploy.by.clone(),
        });
        while let Some(evicted) = next_to_evict(project, level) {
            let rest = project.history.iter().enumerate().filter(|(index, _)| *index != evicted);
            project.history = rest.map(|(_, past)| past.clone()).collect();
        }
    }

    /// An ended deploy stays as long as its project's history names it; one that never began, until the
    /// history has grown past it.
    fn forget_old_deploys(&mut self, project: &ProjectName) {
        let Some(entry) = self.projects.get(project) else { return };
        let oldest = entry.history.front().map_or(DeployId(0), |past| past.deploy);
        let is_evicted = |deploy: &Deploy| {
            deploy.started_at.is_some() && entry.history.iter().all(|past| past.deploy != deploy.id)
        };
        let old = |deploy: &Deploy| {
            deploy.project == *project
                && deploy.outcome.is_some()
                && (deploy.id < oldest || is_evicted(deploy))
        };
        let forgotten: Vec<DeployId> =
            self.deploys.values().filter(|deploy| old(deploy)).map(|deploy| deploy.id).collect();
        for id in forgotten {
            self.deploys.remove(&id);
        }
    }

    pub(super) fn forget_project(&mut self, name: &ProjectName) -> ApplyResult {
        let project = self.projects.get(name).ok_or_else(|| Rejected::NoSuchProject(name.clone()))?;
        let allocs = self.by_workload.keys().any(|workload| workload.project == *name)
            || self.waiting_spawns().any(|spawn| spawn.workload.project == *name);
        let deploys = self.deploys.values().any(|deploy| deploy.project == *name && deploy.outcome.is_none());
        if !project.services.is_empty() || allocs || deploys {
            return Err(Rejected::ProjectInUse(name.clone()));
        }
        self.record_storage(name);
        self.projects.remove(name);
        self.forget_addresses(name);
        self.forget_unused_origin(name);
        self.deploys =
            self.deploys.iter().filter(|(_, deploy)| deploy.project != *name).map(clone_pair).collect();
        self.prune_runnables();
        self.prune_secrets();
        Ok(CommandOutput::Plain)
    }

    /// Drops the texts of versions that nothing names any more.
    pub(crate) fn prune_runnables(&mut self) {
        let mut used: BTreeSet<_> = self.allocs.values().map(|alloc| alloc.version.hash).collect();
        used.extend(self.waiting_spawns().map(|spawn| spawn.hash));
        for project in self.projects.values() {
            used.extend(project.services.values().map(|service| service.version.hash));
            used.extend(project.tasks.values().map(|task| task.hash));
        }
        for deploy in self.deploys.values().filter(|deploy| deploy.is_active()) {
            used.extend(deploy.before.values().map(|service| service.version.hash));
            used.extend(deploy.steps.values().flat_map(|step| step.to).map(|target| target.version.hash));
        }
        self.runnables =
            self.runnables.iter().filter(|(hash, _)| used.contains(*hash)).map(clone_pair).collect();
    }
}

/// Returns the position of the next entry to drop from a history that is too long.
fn next_to_evict(project: &Project, level: u32) -> Option<usize> {
    let history = &project.history;
    if history.len() <= limits::HISTORY_KEPT {
        return None;
    }
    let mut older = history.iter().take(history.len() - limits::HISTORY_RECENT);
    if level < KEPT_RELEASES {
        return older.position(|past| level >= RUN_STATES && !past.is_release()).or(Some(0));
    }
    let is_target = |past: &DeployRecord| past.is_release() && past.outcome == Outcome::Succeeded;
    let has_too_many = history.iter().filter(|past| is_target(past)).count() > limits::HISTORY_KEPT;
    older.position(|past| !is_target(past)).or(has_too_many.then_some(0))
}

fn clone_pair<K: Clone, V: Clone>((key, value): (&K, &V)) -> (K, V) {
    (key.clone(), value.clone())
}

fn changed(deploy: &Deploy) -> EventKind {
    EventKind::DeployChanged {
        deploy: deploy.id,
        project: deploy.project.clone(),
        kind: deploy.kind.clone(),
        started: deploy.started_at.is_some(),
        outcome: deploy.outcome,
        by: deploy.by.clone(),
    }
}
