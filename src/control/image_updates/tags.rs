//! Lists the tags that are checked, and decides when.

use std::time::Duration;

use mill_fsm::image_update::{ImageCheck, NewerImage, UpdateStage};
use mill_fsm::{Cluster, Deploy, DeployRecord, Obstacle, Project, Step, StepReason};
use mill_model::pushed_image::CLUSTER_REGISTRY;
use mill_model::schedule::next_time;
use mill_model::spec::{AutoUpdate, UpdateAction};
use mill_model::{DeployId, Digest, Failure, ImageRef, ProjectSpec, ServiceSpec, Timestamp};

use super::UpdateRefusal;

/// Longest delay of a check. It covers a reboot of the cluster, and a few retries.
const CHECK_DELAY_MAX: Duration = Duration::from_hours(1);

/// Pause after a failed check. Most rate limits count by the minute or the hour, so a quick retry would only add to them.
const RETRY_PAUSE: Duration = Duration::from_mins(15);

/// A tag that a service of a project checks.
#[derive(Debug)]
pub struct WatchedTag<'a> {
    pub project: &'a Project,
    pub tag: ImageRef,
    /// All services of the project with this tag.
    pub services: Vec<&'a ServiceSpec>,
}

/// Lists the tags that are checked. A preview or a rehearsal stays as it was deployed.
pub fn watched_tags(cluster: &Cluster) -> Vec<WatchedTag<'_>> {
    let mut all: Vec<WatchedTag<'_>> = vec![];
    if cluster.is_rehearsal {
        return all;
    }
    for project in cluster.projects.values() {
        let specs = || project.services.values().map(|service| &*service.spec);
        let first = all.len();
        for service in project.services.values().filter(|it| it.spec.auto_update.is_some() && !it.is_stopped)
        {
            let tag = service.spec.container.image.unpinned();
            let is_listed = all.iter().skip(first).any(|watched| watched.tag == tag);
            let has_tag = tag.tag.is_some() && tag.registry != CLUSTER_REGISTRY;
            if has_tag && !is_listed && !cluster.is_preview(&project.name) {
                let services = specs().filter(|spec| spec.container.image.unpinned() == tag).collect();
                all.push(WatchedTag { project, tag, services });
            }
        }
    }
    all
}

impl<'a> WatchedTag<'a> {
    pub fn last_check(&self) -> Option<&'a ImageCheck> {
        self.project.image_checks.get(&self.tag)
    }

    /// Returns the image that the last check has found, unless a user has deployed another since.
    pub fn newer(&self) -> Option<&'a NewerImage> {
        let newer = self.last_check()?.newer.as_ref()?;
        let still_runs = |spec: &&ServiceSpec| spec.container.image.digest.as_ref() == Some(&newer.from);
        self.services.iter().any(still_runs).then_some(newer)
    }

    /// Returns the services that have another digest.
    pub fn outdated(&self, latest: &Digest) -> impl Iterator<Item = &'a ServiceSpec> {
        self.services.iter().copied().filter(move |spec| spec.container.image.digest.as_ref() != Some(latest))
    }

    /// Returns the newer image while it waits for its deploy.
    pub fn pending(&self) -> Option<&'a NewerImage> {
        self.newer().filter(|it| matches!(it.stage, UpdateStage::Waiting | UpdateStage::BackingUp { .. }))
    }

    /// Returns the stage of a newer image that the services' settings keep from being deployed.
    pub fn stage_by_settings(&self) -> Option<UpdateStage> {
        let asks_for_deploys = |spec: &&ServiceSpec| {
            spec.auto_update.as_ref().is_some_and(|it| it.action == UpdateAction::Deploy)
        };
        if !self.services.iter().any(asks_for_deploys) {
            return Some(UpdateStage::Reported);
        }
        if let Some(other) = self.services.iter().find(|spec| !asks_for_deploys(spec)) {
            return Some(UpdateRefusal::NotRequested(other.name.clone()).into());
        }
        self.policies().any(|policy| policy.is_pinned).then(|| UpdateRefusal::Pinned.into())
    }

    pub(super) fn policies(&self) -> impl Iterator<Item = &'a AutoUpdate> {
        self.services.iter().filter_map(|spec| spec.auto_update.as_ref())
    }

    pub fn is_check_due(&self, now: Timestamp) -> bool {
        if self.pending().is_some() {
            return false;
        }
        let delay_max = u64::try_from(CHECK_DELAY_MAX.as_millis()).unwrap_or(u64::MAX);
        let earliest = Timestamp(now.0.saturating_sub(delay_max));
        let since = match self.last_check() {
            Some(check) if check.failure.is_none() => check.at.max(earliest),
            Some(check) if now.since(check.at) < RETRY_PAUSE => return false,
            _ => earliest,
        };
        let is_due = |it: &AutoUpdate| {
            next_time(&it.schedule, it.time_zone.as_deref(), since).is_some_and(|at| at <= now)
        };
        self.policies().any(is_due)
    }

    /// Lists the other digests that the tag was given since it got the one that runs. They have failed, or were rolled back.
    pub fn abandoned_digests(&self, running: &Digest) -> Vec<Digest> {
        let digest_in = |past: &'a DeployRecord| {
            let mut images = past.target.containers().map(|container| &container.image);
            images.find(|image| image.unpinned() == self.tag)?.digest.as_ref()
        };
        let history = self.project.history.iter().filter_map(digest_in);
        let attempt = self.last_check().and_then(|check| check.attempt.as_ref()).map(|it| &it.digest);

        let mut abandoned = vec![];
        for digest in history.skip_while(|digest| *digest != running).chain(attempt) {
            if digest != running && !abandoned.contains(digest) {
                abandoned.push(digest.clone());
            }
        }
        abandoned
    }

    /// Finds a deploy that gave an outdated service this image. It has failed or was rolled back, or the tag has moved back since.
    /// `latest` is the project with all newer images.
    pub(super) fn earlier_deploy(
        &self,
        cluster: &Cluster,
        newer: &NewerImage,
        latest: &ProjectSpec,
    ) -> Option<DeployId> {
        let is_same = |digest: &Digest| *digest == newer.to || newer.same_as.contains(digest);
        let history = self.project.history.iter().filter(|past| {
            let images = self.outdated(&newer.to).filter_map(|spec| past.target.service(&spec.name));
            images.filter_map(|spec| spec.container.image.digest.as_ref()).any(is_same)
        });
        let attempt =
            self.last_check().and_then(|check| check.attempt.as_ref()).filter(|it| is_same(&it.digest));
        let mut deploys = history.map(|past| past.deploy).chain(attempt.map(|attempt| attempt.deploy));
        deploys.find(|id| cluster.deploys.get(id).is_none_or(|deploy| !self.is_excused(deploy, latest)))
    }

    /// Returns true if a deploy failed for a reason that says nothing about this tag's image: a node couldn't start it, or
    /// another image failed, which has a successor now.
    fn is_excused(&self, deploy: &Deploy, latest: &ProjectSpec) -> bool {
        let mut failed =
            deploy.steps.values().filter(|it| it.reason.as_ref().is_some_and(StepReason::is_own_failure));
        deploy.failed_step().is_some() && failed.all(|step| self.is_step_excused(deploy, step, latest))
    }

    fn is_step_excused(&self, deploy: &Deploy, step: &Step, latest: &ProjectSpec) -> bool {
        let is_node_at_fault = matches!(
            step.reason,
            Some(
                StepReason::FetchFailed { .. }
                    | StepReason::AllocFailed {
                        failure: Failure::PullFailed { .. } | Failure::NodeDown | Failure::NodeRemoved,
                        ..
                    }
                    | StepReason::Deadline {
                        obstacle: Some(Obstacle::NoPlace { .. } | Obstacle::Pulling { .. }),
                        ..
                    }
            )
        );
        let image_in = |spec: &ProjectSpec| {
            spec.workloads().find(|(name, ..)| **name == step.name).map(|(_, it, _)| it.image.clone())
        };
        let failed = image_in(&deploy.target);
        is_node_at_fault
            || failed.as_ref().is_some_and(|it| it.unpinned() != self.tag) && failed != image_in(latest)
    }
}
