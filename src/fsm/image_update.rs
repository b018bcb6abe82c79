//! Records the scheduled checks of image tags, and begins the deploys of newer images. `mill_control::image_updates` decides when.
//!
//! # Why
//! The deploy is made from the state in which it begins, so it can't undo a scale or a stop that came a moment earlier.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mill_model::names::VolumeName;
use mill_model::{DeployId, Digest, ImageRef, ProjectName, ProjectSpec, Timestamp, WorkloadName};

use crate::{ApplyResult, Cluster, CommandOutput, DeployKind, NewDeploy, Outcome, Project, Rejected};

/// The author that history and events show.
const AUTHOR: &str = "auto-update";

/// The last check of one tag in a project.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct ImageCheck {
    pub at: Timestamp,
    /// The reason why the registry gave no answer. `newer` is then that of an earlier check.
    pub failure: Option<String>,
    pub newer: Option<NewerImage>,
    /// The last automatic deploy. It outlasts the project's history.
    pub attempt: Option<ImageAttempt>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewerImage {
    /// The digest that ran at the check. Once no service has it, a user has deployed another.
    pub from: Digest,
    pub to: Digest,
    pub stage: UpdateStage,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UpdateStage {
    /// The services only ask for a notification.
    Reported,
    /// It isn't deployed, for this reason. The next check decides again.
    Refused(String),
    /// It waits until no other deploy is open.
    Waiting,
    BackingUp {
        since: Timestamp,
    },
    /// If `from` still runs after that deploy, it has failed or was rolled back.
    Deployed,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageAttempt {
    pub digest: Digest,
    pub deploy: DeployId,
}

impl Project {
    /// Returns its config with this image for all users of the image's tag, and the services and tasks that stay as they are.
    pub fn with_image(&self, image: &ImageRef) -> (ProjectSpec, BTreeSet<WorkloadName>) {
        let mut target = self.spec();
        let tag = image.unpinned();
        let mut kept = BTreeSet::new();
        let others = target.workloads().filter(|(_, container, _)| container.image.unpinned() != tag);
        kept.extend(others.map(|(name, ..)| name.clone()));
        for container in target.containers_mut().filter(|container| container.image.unpinned() == tag) {
            container.image = image.clone();
        }
        (target, kept)
    }
}

impl Cluster {
    /// Keeps the earlier attempt, and forgets the tags that the project no longer has.
    pub(crate) fn record_image_check(
        &mut self,
        name: &ProjectName,
        tag: ImageRef,
        check: ImageCheck,
    ) -> ApplyResult {
        let project = self.projects.get_mut(name).ok_or_else(|| Rejected::NoSuchProject(name.clone()))?;
        let attempt = project.image_checks.get(&tag).and_then(|earlier| earlier.attempt.clone());
        project.image_checks.insert(tag, ImageCheck { attempt, ..check });

        for tag in project.image_checks.clone().keys() {
            if project.services.values().all(|service| service.spec.container.image.unpinned() != *tag) {
                project.image_checks.remove(tag);
            }
        }
        Ok(CommandOutput::Plain)
    }

    /// Deploys the newer image to the services and tasks with this tag.
    pub(crate) fn deploy_newer_image(
        &mut self,
        name: &ProjectName,
        tag: &ImageRef,
        backups: BTreeMap<VolumeName, String>,
    ) -> ApplyResult {
        if let Some(open) = self.open_deploys(name).next() {
            return Err(Rejected::DeployUnderWay(open.id));
        }
        let changed = || Rejected::ProjectChanged(name.clone());
        let project = self.projects.get_mut(name).ok_or_else(changed)?;
        let check = project.image_checks.get_mut(tag).ok_or_else(changed)?;
        let newer = check.newer.as_mut().filter(|it| matches!(it.stage, UpdateStage::BackingUp { .. }));
        let newer = newer.ok_or_else(changed)?;
        newer.stage = UpdateStage::Deployed;
        let NewerImage { from, to, .. } = newer.clone();
        check.attempt = Some(ImageAttempt { digest: to.clone(), deploy: self.next_deploy });

        let old = tag.pinned(from);
        if project.services.values().all(|service| service.spec.container.image != old) {
            return Err(changed());
        }
        let (target, kept) = project.with_image(&tag.pinned(to));
        let mut updated = BTreeSet::new();
        updated.extend(target.workloads().map(|(name, ..)| name.clone()).filter(|name| !kept.contains(name)));

        let release = project.history.iter().rfind(|past| past.outcome == Outcome::Succeeded);
        let commit = release.and_then(|past| self.deploys.get(&past.deploy)?.commit.clone());
        self.forget_resolved_images(name, &updated);
        let deploy = NewDeploy::new(DeployKind::Deploy, Arc::new(target), AUTHOR);
        self.begin_deploy(NewDeploy { backups, commit, ..deploy }, kept)
    }

    /// Makes `compose up` keep the images that run after the deploy, whether it succeeds or not.
    fn forget_resolved_images(&mut self, project: &ProjectName, names: &BTreeSet<WorkloadName>) {
        if let Some(origin) = self.origins.get_mut(project) {
            origin.images.retain(|name, _| !names.contains(name));
        }
        self.forget_pulls(project, |name| names.contains(name));
    }
}
