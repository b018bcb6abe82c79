//! Decides when the tags of services with `auto-update` are checked, and whether a newer image is deployed.
//!
//! # Why
//! - **All users of a tag in a project move together.** A worker on the old image may not work after the web service's migration.
//! - **A schedule is a maintenance window.** A missed check isn't made up for in the middle of the day.
//! - **An update runs unattended.** Any doubt turns the deploy into a notification.

use std::collections::BTreeMap;
use std::time::Duration;

use mill_fsm::image_update::{ImageCheck, NewerImage, UpdateStage};
use mill_fsm::rehearsal::Cause;
use mill_fsm::{Cluster, Project, StepReason};
use mill_model::adoption::AdoptionStage;
use mill_model::names::VolumeName;
use mill_model::pushed_image::CLUSTER_REGISTRY;
use mill_model::schedule::next_time;
use mill_model::spec::{AutoUpdate, UpdateAction};
use mill_model::{
    DeployId, Digest, ImageRef, Phase, ServiceSpec, Timestamp, VolumeId, Workload, WorkloadName,
};
use thiserror::Error;

use crate::backups::{due_before_update, unsaved_mounts};

/// Longest delay of a check. It covers a reboot of the cluster, and a few retries.
const CHECK_DELAY_MAX: Duration = Duration::from_hours(1);

/// Pause after a failed check. Most rate limits count by the minute or the hour, so a quick retry would only add to them.
const RETRY_PAUSE: Duration = Duration::from_mins(15);

/// Longest time from a check to its deploy, for other deploys and the backups. An update at 4:00 then begins before the working day.
const DEPLOY_DELAY_MAX: Duration = Duration::from_hours(3);

/// A tag that a service of a project checks.
#[derive(Debug)]
pub struct WatchedTag<'a> {
    pub project: &'a Project,
    pub tag: ImageRef,
    /// All services of the project with this tag.
    pub services: Vec<&'a ServiceSpec>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UpdateEffect {
    /// Resolve the tag.
    Check,
    /// Begin the rehearsal of this image.
    Rehearse(ImageRef),
    /// Request these backups, and record that.
    BackUp(Vec<VolumeId>),
    /// Holds the ids of the backups.
    Deploy(BTreeMap<VolumeName, String>),
    Record(UpdateStage),
}

/// The reason why a newer image isn't deployed automatically.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum UpdateRefusal {
    #[error("`{0}` has the same tag, and its `auto-update` isn't `deploy`")]
    NotRequested(WorkloadName),
    #[error("deploy #{0} has tried it already")]
    AlreadyTried(DeployId),
    #[error("`{0}` has no healthy replica")]
    Unhealthy(WorkloadName),
    #[error("the project's maintenance page is on")]
    Maintenance,
    #[error("the project is moving between Docker and Mill")]
    Adoption,
    #[error(
        "the volume {0} has no backup schedule. Run `mill backup store set` and `mill backup schedule nightly`, or give it the schedule `never`"
    )]
    NoBackupSchedule(VolumeId),
    #[error("nothing backs up the bind mount {0}. Give it a backup schedule, or make it read-only")]
    UnsavedMount(String),
    #[error("the backup of {0} failed: {1}")]
    BackupFailed(VolumeId, String),
    #[error("its rehearsal has failed: {0}")]
    Rehearsal(String),
    #[error("another deploy, a rehearsal or a backup took too long")]
    TooLate,
    #[error("it has another `{0}` than the present image")]
    OtherSettings(&'static str),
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

    pub fn asks_for_deploys(&self) -> bool {
        self.services.iter().any(|spec| asks_for_deploys(spec))
    }

    pub fn next_effect(&self, cluster: &Cluster, now: Timestamp) -> Option<UpdateEffect> {
        let is_pending =
            |it: &&NewerImage| matches!(it.stage, UpdateStage::Waiting | UpdateStage::BackingUp { .. });
        let Some(newer) = self.newer().filter(is_pending) else {
            return self.is_check_due(now).then_some(UpdateEffect::Check);
        };
        self.advance(cluster, newer, now).unwrap_or_else(|refusal| Some(UpdateEffect::Record(refusal.into())))
    }

    fn is_check_due(&self, now: Timestamp) -> bool {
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
        self.services.iter().filter_map(|spec| spec.auto_update.as_ref()).any(is_due)
    }

    fn advance(
        &self,
        cluster: &Cluster,
        newer: &NewerImage,
        now: Timestamp,
    ) -> Result<Option<UpdateEffect>, UpdateRefusal> {
        if self.last_check().is_some_and(|check| now.since(check.at) > DEPLOY_DELAY_MAX) {
            return Err(UpdateRefusal::TooLate);
        }
        if cluster.open_deploys(&self.project.name).next().is_some() {
            return Ok(None);
        }
        self.check_deployable(cluster, &newer.to)?;

        let volumes = due_before_update(cluster, self.project).map_err(UpdateRefusal::NoBackupSchedule)?;
        match newer.stage {
            UpdateStage::BackingUp { since } if self.project.changed_at <= since => {
                Ok(backups_since(cluster, &volumes, since)?.map(UpdateEffect::Deploy))
            }
            _ => self.after_rehearsal(cluster, newer, UpdateEffect::BackUp(volumes)),
        }
    }

    /// The rehearsal comes before the backups, so that those lack only the last moments before the deploy.
    fn after_rehearsal(
        &self,
        cluster: &Cluster,
        newer: &NewerImage,
        next: UpdateEffect,
    ) -> Result<Option<UpdateEffect>, UpdateRefusal> {
        if !self.services.iter().filter_map(|spec| spec.auto_update.as_ref()).any(|policy| policy.rehearse) {
            return Ok(Some(next));
        }
        let image = self.tag.pinned(newer.to.clone());
        let since = self.last_check().map(|check| check.at).unwrap_or_default().max(self.project.changed_at);
        let own = cluster.rehearsals.get(&self.project.name);
        match own
            .filter(|it| it.cause == Cause::Update(image.clone()) && it.begun_at >= since)
            .map(|it| &it.end)
        {
            Some(Some(end)) => {
                end.failure.clone().map_or(Ok(Some(next)), |it| Err(UpdateRefusal::Rehearsal(it)))
            }
            _ if cluster.has_copy(&self.project.name) => Ok(None),
            _ => Ok(Some(UpdateEffect::Rehearse(image))),
        }
    }

    fn check_deployable(&self, cluster: &Cluster, digest: &Digest) -> Result<(), UpdateRefusal> {
        let name = &self.project.name;
        if let Some(other) = self.services.iter().find(|spec| !asks_for_deploys(spec)) {
            return Err(UpdateRefusal::NotRequested(other.name.clone()));
        }
        if let Some(deploy) = self.earlier_deploy(cluster, digest) {
            return Err(UpdateRefusal::AlreadyTried(deploy));
        }
        if self.project.maintenance.is_some() {
            return Err(UpdateRefusal::Maintenance);
        }
        if cluster.adoptions.get(name).is_some_and(|adoption| adoption.stage != AdoptionStage::Adopted) {
            return Err(UpdateRefusal::Adoption);
        }
        if let Some((_, path)) = unsaved_mounts(cluster).into_iter().find(|(project, _)| *project == name) {
            return Err(UpdateRefusal::UnsavedMount(path.to_owned()));
        }

        // The deploy would start a stopped service, and wouldn't wait for the health of a broken one.
        for spec in &self.services {
            let workload = Workload { project: name.clone(), name: spec.name.clone() };
            if !cluster.allocs_of(&workload).any(|it| it.is_wanted() && it.status.phase == Phase::Healthy) {
                return Err(UpdateRefusal::Unhealthy(spec.name.clone()));
            }
        }
        Ok(())
    }

    /// Finds a deploy that gave an outdated service this digest. It has failed or was rolled back, or the tag has moved back since.
    /// A failed download says nothing about the image.
    fn earlier_deploy(&self, cluster: &Cluster, digest: &Digest) -> Option<DeployId> {
        let image = self.tag.pinned(digest.clone());
        let history = self.project.history.iter().filter(|past| {
            let had_it = |spec: &ServiceSpec| {
                past.target.service(&spec.name).is_some_and(|it| it.container.image == image)
            };
            self.outdated(digest).any(had_it)
        });
        let attempt =
            self.last_check().and_then(|check| check.attempt.as_ref()).filter(|it| it.digest == *digest);
        let mut deploys = history.map(|past| past.deploy).chain(attempt.map(|attempt| attempt.deploy));
        deploys.find(|id| {
            let reason = cluster.deploys.get(id).and_then(|deploy| deploy.failed_step()?.reason.as_ref());
            !matches!(reason, Some(StepReason::FetchFailed { .. }))
        })
    }
}

impl From<UpdateRefusal> for UpdateStage {
    fn from(refusal: UpdateRefusal) -> Self {
        Self::Refused(refusal.to_string())
    }
}

fn asks_for_deploys(spec: &ServiceSpec) -> bool {
    spec.auto_update.as_ref().is_some_and(|policy| policy.action == UpdateAction::Deploy)
}

/// Returns the ids of the volumes' backups, or `None` while one is running.
fn backups_since(
    cluster: &Cluster,
    volumes: &[VolumeId],
    since: Timestamp,
) -> Result<Option<BTreeMap<VolumeName, String>>, UpdateRefusal> {
    let mut backups = BTreeMap::new();
    for (id, volume) in cluster.volumes.iter().filter(|(id, _)| volumes.contains(id)) {
        let status = &volume.backups;
        if status.requested_at.is_some() {
            return Ok(None);
        }
        let Some(backup) = status.last.as_ref().filter(|last| last.begun_at >= since) else {
            let reason = status.failure.as_ref().map_or("it was cancelled", |failure| &failure.reason);
            return Err(UpdateRefusal::BackupFailed(id.clone(), reason.to_owned()));
        };
        backups.insert(id.name.clone(), backup.id.clone());
    }
    Ok(Some(backups))
}
