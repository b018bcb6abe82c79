//! Takes the newer images of a project through their rehearsal and backups to one deploy.

use std::collections::BTreeMap;
use std::time::Duration;

use mill_fsm::image_update::UpdateStage;
use mill_fsm::level::PROJECT_UPDATES;
use mill_fsm::rehearsal::Cause;
use mill_fsm::{Cluster, Project};
use mill_model::adoption::AdoptionStage;
use mill_model::names::VolumeName;
use mill_model::{DeployId, ImageRef, Timestamp, VolumeId, WorkloadName};
use thiserror::Error;

use super::{WatchedTag, watched_tags};
use crate::backups::{due_before_update, unsaved_mounts};

/// Longest time from a check to its deploy, for other deploys and the backups. An update at 4:00 then begins before the working day.
const DEPLOY_DELAY_MAX: Duration = Duration::from_hours(3);

/// The newer images of a project that wait for their deploy.
#[derive(Debug)]
pub struct Update<'a> {
    pub project: &'a Project,
    /// Never empty.
    pub tags: Vec<WatchedTag<'a>>,
    /// The project's other tags whose newer images are deployed automatically.
    others: Vec<WatchedTag<'a>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UpdateEffect {
    /// Begin the rehearsal, for this cause.
    Rehearse(Cause),
    /// Request these backups, and record that.
    BackUp(Vec<VolumeId>),
    /// Holds the ids of the backups.
    Deploy(BTreeMap<VolumeName, String>),
    /// Record this stage for all tags.
    Record(UpdateStage),
    /// Record this stage for one tag.
    RecordFor(ImageRef, UpdateStage),
}

/// The reason why a newer image isn't deployed automatically.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum UpdateRefusal {
    #[error("`{0}` has the same tag, and its `auto-update` isn't `deploy`")]
    NotRequested(WorkloadName),
    #[error("deploy #{0} has tried it already")]
    AlreadyTried(DeployId),
    #[error("the last deploy has pinned its digest")]
    Pinned,
    #[error("it belongs to one update with {0}, which isn't deployed")]
    HeldBy(ImageRef),
    #[error("{0} can't be checked, and may belong to the same update")]
    Unchecked(ImageRef),
    #[error("an update of several images or of a stopped service needs Mill 0.5 on all nodes")]
    Upgrading,
    #[error("it needs `{0}`, which is stopped")]
    StoppedDependency(WorkloadName),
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
    #[error("it expects the data of {0} at another path")]
    MovedData(String),
}

pub fn pending_updates(cluster: &Cluster) -> Vec<Update<'_>> {
    let mut updates: Vec<Update<'_>> = vec![];
    for watched in watched_tags(cluster) {
        if updates.last().is_none_or(|update| update.project.name != watched.project.name) {
            updates.push(Update { project: watched.project, tags: vec![], others: vec![] });
        }
        let Some(update) = updates.last_mut() else { continue };
        if watched.pending().is_some() {
            update.tags.push(watched);
        } else if watched.stage_by_settings().is_none() {
            update.others.push(watched);
        }
    }
    updates.retain(|update| !update.tags.is_empty());
    updates
}

impl Update<'_> {
    pub fn images(&self) -> Vec<ImageRef> {
        self.tags.iter().flat_map(|watched| self.project.newer_images(&watched.tag)).collect()
    }

    pub fn next_effect(&self, cluster: &Cluster, now: Timestamp) -> Option<UpdateEffect> {
        self.advance(cluster, now).unwrap_or_else(|refusal| Some(UpdateEffect::Record(refusal.into())))
    }

    fn advance(&self, cluster: &Cluster, now: Timestamp) -> Result<Option<UpdateEffect>, UpdateRefusal> {
        let checked_at = self.check_times().min().unwrap_or_default();
        // A tag that has another schedule, and was checked earlier, belongs to another update.
        let has_same_schedule = |other: &WatchedTag<'_>| {
            let own = || self.tags.iter().flat_map(WatchedTag::policies);
            other
                .policies()
                .any(|it| own().any(|own| (&own.schedule, &own.time_zone) == (&it.schedule, &it.time_zone)))
        };
        let checked_with_it = || {
            self.others
                .iter()
                .filter(|it| has_same_schedule(it) || it.last_check().is_some_and(|it| it.at >= checked_at))
        };
        let unchecked = checked_with_it().find(|it| it.last_check().is_some_and(|it| it.failure.is_some()));
        if now.since(checked_at) > DEPLOY_DELAY_MAX {
            return Err(
                unchecked.map_or(UpdateRefusal::TooLate, |it| UpdateRefusal::Unchecked(it.tag.clone()))
            );
        }
        if unchecked.is_some()
            || self.others.iter().any(|other| other.is_check_due(now))
            || cluster.open_deploys(&self.project.name).next().is_some()
        {
            return Ok(None);
        }

        if let Some(effect) = self.refuse_one_tag(cluster) {
            return Ok(Some(effect));
        }
        let is_refused = |it: &&WatchedTag<'_>| {
            it.newer().is_some_and(|it| matches!(it.stage, UpdateStage::Refused(_) | UpdateStage::Suspect(_)))
        };
        if let Some(refused) = checked_with_it().find(is_refused) {
            return Err(UpdateRefusal::HeldBy(refused.tag.clone()));
        }
        self.check_project(cluster)?;

        let volumes = due_before_update(cluster, self.project).map_err(UpdateRefusal::NoBackupSchedule)?;
        match self.backing_up_since() {
            Some(since) if self.project.changed_at <= since => {
                Ok(backups_since(cluster, &volumes, since)?.map(UpdateEffect::Deploy))
            }
            _ => self.after_rehearsal(cluster, UpdateEffect::BackUp(volumes)),
        }
    }

    fn check_times(&self) -> impl Iterator<Item = Timestamp> {
        self.tags.iter().filter_map(|watched| Some(watched.last_check()?.at))
    }

    /// Returns `None` if a tag has joined the update since.
    fn backing_up_since(&self) -> Option<Timestamp> {
        let since = |watched: &WatchedTag<'_>| match watched.pending()?.stage {
            UpdateStage::BackingUp { since } => Some(since),
            _ => None,
        };
        self.tags.iter().map(since).min()?
    }

    fn refuse_one_tag(&self, cluster: &Cluster) -> Option<UpdateEffect> {
        let moved = self.tags.iter().chain(&self.others).filter(|watched| watched.newer().is_some());
        let images: Vec<ImageRef> =
            moved.flat_map(|watched| self.project.newer_images(&watched.tag)).collect();
        let (latest, _) = self.project.with_images(&images);
        self.tags.iter().find_map(|watched| {
            let tried = || watched.earlier_deploy(cluster, watched.pending()?, &latest);
            let stage =
                watched.stage_by_settings().or_else(|| Some(UpdateRefusal::AlreadyTried(tried()?).into()))?;
            Some(UpdateEffect::RecordFor(watched.tag.clone(), stage))
        })
    }

    fn check_project(&self, cluster: &Cluster) -> Result<(), UpdateRefusal> {
        let name = &self.project.name;
        let mut services = self.tags.iter().flat_map(|watched| &watched.services);
        let has_stopped_service =
            services.any(|spec| self.project.stopped_services().any(|it| *it == spec.name));
        if cluster.level < PROJECT_UPDATES && (self.tags.len() > 1 || has_stopped_service) {
            return Err(UpdateRefusal::Upgrading);
        }
        // The deploy would fail, and that would count against its images.
        let (target, kept) = self.project.with_images(&self.images());
        let stopped: Vec<&WorkloadName> = self.project.stopped_services().collect();
        let starting = || {
            target
                .workloads()
                .map(|(name, ..)| name)
                .filter(|it| !kept.contains(*it) && !stopped.contains(it))
        };
        if let Some(needed) = stopped.iter().find(|other| starting().any(|name| target.needs(name, other))) {
            return Err(UpdateRefusal::StoppedDependency((*needed).clone()));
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
        Ok(())
    }

    /// The rehearsal comes before the backups, so that those lack only the last moments before the deploy.
    fn after_rehearsal(
        &self,
        cluster: &Cluster,
        next: UpdateEffect,
    ) -> Result<Option<UpdateEffect>, UpdateRefusal> {
        let is_wanted = self.tags.iter().flat_map(WatchedTag::policies).any(|policy| policy.rehearse);
        let Some(cause) = self.images().into_iter().next().map(Cause::Update).filter(|_| is_wanted) else {
            return Ok(Some(next));
        };
        let since = self.check_times().fold(self.project.changed_at, Timestamp::max);
        let own =
            cluster.rehearsals.get(&self.project.name).filter(|it| it.cause == cause && it.begun_at >= since);
        match own.map(|rehearsal| &rehearsal.end) {
            Some(Some(end)) => {
                end.failure.clone().map_or(Ok(Some(next)), |it| Err(UpdateRefusal::Rehearsal(it)))
            }
            _ if cluster.has_copy(&self.project.name) => Ok(None),
            _ => Ok(Some(UpdateEffect::Rehearse(cause))),
        }
    }
}

impl From<UpdateRefusal> for UpdateStage {
    fn from(refusal: UpdateRefusal) -> Self {
        match refusal {
            UpdateRefusal::AlreadyTried(_)
            | UpdateRefusal::HeldBy(_)
            | UpdateRefusal::Rehearsal(_)
            | UpdateRefusal::OtherSettings(_)
            | UpdateRefusal::MovedData(_) => Self::Suspect(refusal.to_string()),
            _ => Self::Refused(refusal.to_string()),
        }
    }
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
