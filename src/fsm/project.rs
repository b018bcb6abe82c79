//! Projects: what shall run, and what ran before.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::{OrdMap, Vector};
use mill_model::maintenance::Maintenance;
use mill_model::{
    DeployId, Digest, ImageRef, ProjectName, ProjectSpec, ServiceSpec, SpecHash, TaskSpec, Timestamp,
    WorkloadName,
};

use crate::alloc::Version;
use crate::cluster::Cluster;
use crate::deploy::{DeployKind, Outcome, Target};
use crate::image_update::ImageCheck;
use crate::{service_hash, task_hash};

/// A project that was deployed at least once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Project {
    pub name: ProjectName,
    /// Services that run when no deploy is active.
    pub services: OrdMap<WorkloadName, Service>,
    pub tasks: OrdMap<WorkloadName, Task>,
    /// Ended deploys, oldest first.
    pub history: Vector<DeployRecord>,
    /// Time at which a deploy last began or ended.
    pub changed_at: Timestamp,
    /// The page that its routes serve in place of its services.
    pub maintenance: Option<Arc<Maintenance>>,
    /// The last checks of its services with `auto-update`, by tag.
    pub image_checks: OrdMap<ImageRef, ImageCheck>,
}

/// A service that shall run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    /// Its text, images pinned.
    pub spec: Arc<ServiceSpec>,
    pub version: Version,
    /// True if a user has stopped it. Its spec keeps the number of replicas for the next start.
    pub is_stopped: bool,
}

impl Service {
    /// Returns the version and the number of replicas that should run.
    pub fn target(&self) -> Target {
        Target { version: self.version, replicas: if self.is_stopped { 0 } else { self.spec.replicas } }
    }
}

/// A task that can be run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Task {
    /// Its text, images pinned.
    pub spec: Arc<TaskSpec>,
    /// The hash of that.
    pub hash: SpecHash,
    /// True if it was created without being run. It runs before the services that need it are started.
    pub is_pending: bool,
}

/// A deploy that has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeployRecord {
    pub deploy: DeployId,
    pub kind: DeployKind,
    pub outcome: Outcome,
    /// Spec that the deploy was to bring the project to.
    pub target: Arc<ProjectSpec>,
    pub started_at: Timestamp,
    pub ended_at: Timestamp,
    pub by: String,
}

impl DeployRecord {
    /// Returns false for a stop, a start, a restart or a removal, to which a plain `mill rollback` doesn't return. Clients
    /// before Mill 0.3 stop and start one service at a time, by scaling.
    pub fn is_release(&self) -> bool {
        match self.kind {
            DeployKind::RunState { .. } | DeployKind::Remove => false,
            DeployKind::Scale { .. } => self.target.services.iter().all(|service| service.replicas > 0),
            _ => true,
        }
    }
}

impl Cluster {
    /// Returns the config that a deploy would follow if it were queued now, and the open deploys succeeded.
    pub fn spec_before_next_deploy(&self, name: &ProjectName) -> Option<ProjectSpec> {
        let open = self.open_deploys(name).filter(|deploy| deploy.cancelled.is_none());
        let last = open.filter(|deploy| !deploy.target.services.is_empty()).last();
        last.map(|deploy| ProjectSpec::clone(&deploy.target)).or_else(|| self.last_spec(name))
    }

    /// Returns a project as it runs, or as it ran before it was undeployed.
    pub fn last_spec(&self, name: &ProjectName) -> Option<ProjectSpec> {
        let project = self.projects.get(name)?;
        if !project.services.is_empty() {
            return Some(project.spec());
        }

        // A stateful service may have kept the version of a later deploy that failed.
        let mut spec = project.undeployed_spec()?.clone();
        let is_undeploy = |past: &&DeployRecord| past.kind == DeployKind::Undeploy;
        let undeploys = project.history.iter().rev().take_while(is_undeploy);
        if let Some(first) = undeploys.last().and_then(|past| self.deploys.get(&past.deploy)) {
            for service in &mut spec.services {
                if let Some(ran) = first.before.get(&service.name) {
                    service.clone_from(&ran.spec);
                }
            }
        }
        Some(spec)
    }
}

impl Project {
    /// Returns the last config that was deployed, if the project has no services now.
    pub(crate) fn undeployed_spec(&self) -> Option<&ProjectSpec> {
        let mut history = self.history.iter().rev().take_while(|_| self.services.is_empty());
        let last =
            history.find(|past| past.outcome == Outcome::Succeeded && past.kind != DeployKind::Undeploy)?;
        Some(&last.target)
    }

    /// A project before its first deploy.
    pub(crate) fn new(name: ProjectName, now: Timestamp) -> Self {
        Self {
            name,
            services: OrdMap::new(),
            tasks: OrdMap::new(),
            history: Vector::new(),
            changed_at: now,
            maintenance: None,
            image_checks: OrdMap::new(),
        }
    }

    /// Returns the project's present state as a spec. The target of a scale or restart differs from it only in the
    /// requested change.
    pub fn spec(&self) -> ProjectSpec {
        ProjectSpec {
            name: self.name.clone(),
            services: self.services.values().map(|service| service.spec.as_ref().clone()).collect(),
            tasks: self.tasks.values().map(|task| task.spec.as_ref().clone()).collect(),
        }
    }

    /// Returns true if `target` equals the project's present state: the same services and tasks, with the same number
    /// of replicas.
    pub fn is(&self, target: &ProjectSpec) -> bool {
        let same = |spec: &ServiceSpec| {
            let service = self.services.get(&spec.name);
            let version = service_hash(spec);
            service.is_some_and(|s| s.version.hash == version && s.spec.replicas == spec.replicas)
        };
        let same_task =
            |spec: &TaskSpec| self.tasks.get(&spec.name).is_some_and(|task| task.hash == task_hash(spec));
        target.services.len() == self.services.len()
            && target.tasks.len() == self.tasks.len()
            && target.services.iter().all(same)
            && target.tasks.iter().all(same_task)
    }

    /// Returns the images of the last successful deploys, as many as ran `versions` different sets of images. So deploys that
    /// only scale or restart don't displace the images that a rollback needs.
    pub fn recent_images(&self, versions: usize) -> BTreeSet<&Digest> {
        let mut recent: Vec<BTreeSet<&Digest>> = vec![];
        for past in self.history.iter().rev().filter(|past| past.outcome == Outcome::Succeeded) {
            let images = past.target.containers().flat_map(mill_model::ContainerSpec::images);
            let images: BTreeSet<&Digest> = images.filter_map(|image| image.digest.as_ref()).collect();
            if !images.is_empty() && !recent.contains(&images) {
                recent.push(images);
            }
        }
        recent.into_iter().take(versions).flatten().collect()
    }

    /// Returns the target of `mill rollback`: the newest release that succeeded, had services, and differs from the
    /// project's present state. After an undeploy or a failed deploy it is the last one before that, even if it runs.
    pub fn rollback_target(&self) -> Option<&DeployRecord> {
        let good = |past: &&DeployRecord| {
            past.outcome == Outcome::Succeeded && past.is_release() && !past.target.services.is_empty()
        };
        let releases = || self.history.iter().rev().filter(good);
        let last_attempt = self.history.iter().rfind(|past| past.is_release())?;
        if last_attempt.outcome != Outcome::Succeeded {
            return releases().next();
        }

        // Routes and other settings aren't part of a service's version.
        let newest = &releases().next()?.target;
        let has_other_settings = |target: &ProjectSpec| {
            target.services.iter().any(|spec| newest.service(&spec.name) != Some(spec))
        };
        releases().find(|past| !self.is(&past.target) || has_other_settings(&past.target))
    }

    /// Returns the number of replicas that a service had before it was scaled to 0.
    pub fn last_replicas(&self, name: &WorkloadName) -> Option<u32> {
        let successful = self.history.iter().rev().filter(|past| past.outcome == Outcome::Succeeded);
        successful
            .filter_map(|past| past.target.service(name))
            .map(|spec| spec.replicas)
            .find(|replicas| *replicas > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(digit: &str) -> Digest {
        format!("sha256:{}", digit.repeat(64)).parse().unwrap()
    }

    fn record(digit: &str, outcome: Outcome) -> DeployRecord {
        let image = "r.test/web:v1".parse::<ImageRef>().unwrap().pinned(digest(digit));
        let task = TaskSpec::new("web".parse().unwrap(), image);
        let target = ProjectSpec { name: "shop".parse().unwrap(), services: vec![], tasks: vec![task] };
        DeployRecord {
            deploy: DeployId(1),
            kind: DeployKind::Deploy,
            outcome,
            target: Arc::new(target),
            started_at: Timestamp(1),
            ended_at: Timestamp(2),
            by: String::new(),
        }
    }

    #[test]
    fn recent_images_are_of_successful_deploys_and_each_version_counts_once() {
        let mut project = Project::new("shop".parse().unwrap(), Timestamp(0));
        let deploys = ["a", "b", "c", "c", "c", "d", "b"].map(|digit| record(digit, Outcome::Succeeded));
        project.history = deploys.into_iter().collect();
        project.history.push_back(record("e", Outcome::Failed));
        let recent = |versions| {
            let images = project.recent_images(versions).into_iter();
            images.map(|digest| digest.hex().get(..1).unwrap().to_owned()).collect::<String>()
        };
        assert_eq!((recent(1), recent(3), recent(9)), ("b".into(), "bcd".into(), "abcd".into()));
    }
}
