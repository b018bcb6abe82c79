//! Records the scheduled checks of image tags, and begins the deploys of newer images. `mill_control::image_updates` decides when.
//!
//! # Why
//! The deploy is made from the state in which it begins, so it can't undo a scale or a stop that came a moment earlier.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mill_model::names::VolumeName;
use mill_model::{DeployId, Digest, ImageRef, ProjectName, ProjectSpec, Timestamp, WorkloadName};

use crate::level::PROJECT_UPDATES;
use crate::{ApplyResult, Cluster, CommandOutput, DeployKind, NewDeploy, Outcome, Project, Rejected};

/// The author that history, events and the audit log show.
pub const AUTHOR: &str = "auto-update";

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
    /// The newer images of the tasks that are updated with the tag's services.
    pub task_images: Vec<ImageRef>,
    /// The digests of earlier deploys that differ from `to` only for platforms that no node has.
    pub same_as: Vec<Digest>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UpdateStage {
    /// The services only ask for a notification.
    Reported,
    /// It isn't deployed, for this reason. The next check decides again.
    Refused(String),
    /// The same for a reason that lies in the image, so that other deploys skip it too.
    Suspect(String),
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

impl NewerImage {
    pub const fn new(from: Digest, to: Digest, stage: UpdateStage) -> Self {
        Self { from, to, stage, task_images: vec![], same_as: vec![] }
    }
}

impl Project {
    /// Returns the images that the last check of a tag has found: its own, and those of its services' tasks.
    pub fn newer_images(&self, tag: &ImageRef) -> Vec<ImageRef> {
        let Some(newer) = self.image_checks.get(tag).and_then(|check| check.newer.as_ref()) else {
            return vec![];
        };
        // A deploy since the check may have pinned a task.
        let followers = self.task_images_following(tag);
        let still_follows =
            |image: &&ImageRef| followers.iter().any(|own| own.unpinned() == image.unpinned());
        let mut images = vec![tag.pinned(newer.to.clone())];
        images.extend(newer.task_images.iter().filter(still_follows).cloned());
        images
    }

    /// Lists the present images of the tasks that are updated with the services of a tag.
    pub fn task_images_following(&self, tag: &ImageRef) -> Vec<&ImageRef> {
        let specs = self.services.values().map(|service| &service.spec);
        let policies =
            specs.filter(|it| it.container.image.unpinned() == *tag).flat_map(|it| &it.auto_update);
        let tasks = policies.flat_map(|policy| &policy.tasks).filter_map(|name| self.tasks.get(name));
        tasks.map(|task| &task.spec.container.image).collect()
    }

    /// Returns its config with each image for all users of that image's tag, and the services and tasks that stay as they are.
    pub fn with_images(&self, images: &[ImageRef]) -> (ProjectSpec, BTreeSet<WorkloadName>) {
        let newer = |old: &ImageRef| images.iter().find(|image| image.unpinned() == old.unpinned());
        let mut target = self.spec();
        let mut kept = BTreeSet::new();
        let others = target.workloads().filter(|(_, container, _)| newer(&container.image).is_none());
        kept.extend(others.map(|(name, ..)| name.clone()));
        for container in target.containers_mut() {
            if let Some(image) = newer(&container.image) {
                container.image = image.clone();
            }
        }
        (target, kept)
    }

    pub fn stopped_services(&self) -> impl Iterator<Item = &WorkloadName> {
        self.services.iter().filter(|(_, service)| service.is_stopped).map(|(name, _)| name)
    }
}

impl Cluster {
    /// Returns the kinds of CPU that the nodes have. `None` until all of them have named theirs.
    pub fn architectures(&self) -> Option<Vec<String>> {
        self.nodes.values().map(|node| node.facts.offer.architecture.clone()).collect()
    }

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

    /// Deploys the newer images to the services and tasks with these tags.
    pub(crate) fn deploy_newer_images(
        &mut self,
        name: &ProjectName,
        tags: &[ImageRef],
        backups: BTreeMap<VolumeName, String>,
    ) -> ApplyResult {
        if let Some(open) = self.open_deploys(name).next() {
            return Err(Rejected::DeployUnderWay(open.id));
        }
        let changed = || Rejected::ProjectChanged(name.clone());
        let project = self.projects.get_mut(name).ok_or_else(changed)?;
        let mut images = vec![];
        for tag in tags {
            let check = project.image_checks.get_mut(tag).ok_or_else(changed)?;
            let newer = check.newer.as_mut().filter(|it| matches!(it.stage, UpdateStage::BackingUp { .. }));
            let newer = newer.ok_or_else(changed)?;
            newer.stage = UpdateStage::Deployed;
            let old = tag.pinned(newer.from.clone());
            check.attempt = Some(ImageAttempt { digest: newer.to.clone(), deploy: self.next_deploy });
            if project.services.values().all(|service| service.spec.container.image != old) {
                return Err(changed());
            }
            images.extend(project.newer_images(tag));
        }

        let (target, mut kept) = project.with_images(&images);
        let mut updated = BTreeSet::new();
        updated.extend(target.workloads().map(|(name, ..)| name.clone()).filter(|name| !kept.contains(name)));
        if self.level >= PROJECT_UPDATES {
            // A stopped service gets the image, and stays stopped.
            kept.extend(project.stopped_services().cloned());
        }

        let release = project.history.iter().rfind(|past| past.outcome == Outcome::Succeeded);
        let commit = release.and_then(|past| self.deploys.get(&past.deploy)?.commit.clone());
        self.forget_resolved_images(name, &updated);
        let deploy = NewDeploy::new(DeployKind::Deploy, Arc::new(target), AUTHOR);
        self.begin_deploy(NewDeploy { backups, commit, ..deploy }, kept)
    }

    /// Makes `compose up` keep the images that run after the deploy, whether it succeeds or not.
    pub(crate) fn forget_resolved_images(&mut self, project: &ProjectName, names: &BTreeSet<WorkloadName>) {
        if let Some(origin) = self.origins.get_mut(project) {
            origin.images.retain(|name, _| !names.contains(name));
        }
        self.forget_pulls(project, |name| names.contains(name));
    }
}
