//! Sets the store for backups, and records requests for backups and their outcomes.

use std::sync::Arc;

use mill_model::notice::NoticeKind;
use mill_model::{ClusterKeyId, Timestamp, VolumeId};

use crate::alloc::Alloc;
use crate::backup::{
    BackupFailure, BackupStatus, BackupStore, SavedBackup, StateSaved, StorePruned, StoreSchedule,
    StoreVerified,
};
use crate::cluster::Cluster;
use crate::command::{ApplyResult, CommandOutput};
use crate::deploy::Deploy;
use crate::level::{BACKUP_HISTORY, BACKUP_SETS, DATA_ORIGINS, EXPECTED_BACKUPS, LASTING_BACKUP_REQUESTS};
use crate::rejected::{DataRefusal, Rejected};
use crate::timeline::Notice;
use crate::volume_kind::Operation;

impl Cluster {
    /// Another store has none of the backups so far, so each is due. New credentials are tried at once, and the backups
    /// of another copy of this cluster stop none any more.
    pub(super) fn set_store(&mut self, store: Option<BackupStore>) -> ApplyResult {
        if let Some(store) = &store {
            self.check_cluster_key(ClusterKeyId::of_sealed(&store.sealed))?;
        }
        self.recovery.awaits_store = false;
        if self.epoch().is_some() {
            self.epochs.accepted_until = self.time;
        }
        if store.is_none() {
            if self.backup_store.is_some() && self.level >= BACKUP_HISTORY {
                self.store_removed_at = Some(self.time);
            }
            for id in self.recovery.pending.clone() {
                self.fail_recovery_of(id, "the backup store was removed".to_owned());
            }
        }
        let before = std::mem::replace(&mut self.backup_store, store);
        // A backup of the state that is still running must not count for later changes.
        if let Some((old, new)) = before.as_ref().zip(self.backup_store.as_mut()) {
            new.status.changes = old.status.changes;
        }
        let is_same =
            before.zip(self.backup_store.as_ref()).is_some_and(|(old, new)| old.location == new.location);
        if !is_same {
            self.backup_watches.clear();
        }
        // Clients and deploys wait for the end of their requests.
        let keeps_requests = self.level >= LASTING_BACKUP_REQUESTS && self.backup_store.is_some();
        for id in self.volumes.keys().cloned().collect::<Vec<_>>() {
            let is_expected = self.level >= EXPECTED_BACKUPS && self.recovery.pending.contains(&id);
            if let Some(volume) = self.volumes.get_mut(&id) {
                let last = volume.backups.last.take().filter(|_| is_same || is_expected);
                let requested_at = volume.backups.requested_at.filter(|_| keeps_requests);
                volume.backups = BackupStatus { requested_at, last, ..BackupStatus::default() };
            }
        }
        Ok(CommandOutput::Plain)
    }

    pub(super) fn set_schedule(&mut self, schedule: StoreSchedule) -> ApplyResult {
        let present = &mut self.backup_store.as_mut().ok_or(DataRefusal::NoStore)?.schedule;
        let has_other_times = present.backups != schedule.backups;
        // A failure is tried again at once, and a project that has left the list has no result.
        for (project, end) in &self.verified_starts.clone() {
            if end.failure.is_some() || !schedule.rehearsed.contains(project) {
                self.verified_starts.remove(project);
            }
        }
        *present = schedule;
        if has_other_times {
            self.forget_default_intervals();
        }
        self.note_change_to_save();
        Ok(CommandOutput::Plain)
    }

    pub(super) fn request_backup(&mut self, id: &VolumeId) -> ApplyResult {
        self.backup_store.as_ref().ok_or(DataRefusal::NoStore)?;
        if self.is_rehearsal {
            return Err(DataRefusal::Rehearsal.into());
        }
        if self.rehearsal_in(&id.project).is_some() {
            return Err(DataRefusal::SealedCopy(id.project.clone()).into());
        }
        self.check_operation(id, Operation::BackUp)?;
        if self.is_former_directory(id) {
            return Err(DataRefusal::FormerDirectory(id.clone()).into());
        }
        let may_need_cleaning = |it: &crate::volume::Volume| {
            it.clean_task.is_some() || self.level >= EXPECTED_BACKUPS && it.copied_from.is_some()
        };
        if self.level >= DATA_ORIGINS && self.volumes.get(id).is_some_and(may_need_cleaning) {
            return Err(DataRefusal::Uncleaned(id.clone()).into());
        }
        let volume = self.volumes.get_mut(id).filter(|volume| !volume.is_deleted);
        volume.ok_or_else(|| Rejected::NoSuchVolume(id.clone()))?.backups.requested_at = Some(self.time);
        Ok(CommandOutput::Plain)
    }

    /// Remembers the end of a writer, so that a volume that is no longer used still gets its last backup.
    pub(super) fn note_last_writes(&mut self, ended: &Alloc) {
        let written = self.mounts_of(ended).filter(|mount| self.level >= BACKUP_HISTORY && !mount.read_only);
        let ids: Vec<VolumeId> = written.map(|it| VolumeId::new(&ended.workload.project, &it.name)).collect();
        for id in ids {
            if let Some(volume) = self.volumes.get_mut(&id) {
                volume.written_until = volume.written_until.max(Some(ended.status.since));
            }
        }
    }

    /// A volume that can't be saved any more doesn't hold the deploy up.
    pub(super) fn request_backups_for(&mut self, deploy: &mut Deploy) {
        deploy
            .awaited_backups
            .retain(|name| self.request_backup(&VolumeId::new(&deploy.project, name)).is_ok());
    }

    fn end_wait_for_backup(&mut self, id: &VolumeId, begun_at: Timestamp, saved: Option<&SavedBackup>) {
        let waiting = self.active_deploy(&id.project).filter(|deploy| {
            deploy.awaited_backups.contains(&id.name) && deploy.started_at.is_some_and(|at| at <= begun_at)
        });
        let Some(mut deploy) = waiting.map(|deploy| Deploy::clone(deploy)) else { return };
        deploy.awaited_backups.remove(&id.name);
        // A step that has begun meanwhile may have changed the data.
        let is_untouched = deploy.steps.values().all(|step| step.started_at.is_none());
        if let Some(saved) = saved.filter(|_| is_untouched) {
            deploy.backups.insert(id.name.clone(), saved.id.clone());
        }
        self.deploys.insert(deploy.id, Arc::new(deploy));
    }

    pub(super) fn cancel_backup(&mut self, id: &VolumeId) -> ApplyResult {
        let volume = self.volumes.get_mut(id).ok_or_else(|| Rejected::NoSuchVolume(id.clone()))?;
        volume.backups.requested_at = None;
        volume.backups.cancelled_at = Some(self.time);
        Ok(CommandOutput::Plain)
    }

    /// Makes a backup of the state due.
    pub(crate) fn note_change_to_save(&mut self) {
        if self.level >= BACKUP_SETS
            && let Some(store) = &mut self.backup_store
        {
            store.status.changes += 1;
        }
    }

    pub(super) fn state_saved(&mut self, saved: StateSaved) -> ApplyResult {
        let status = &mut self.backup_store.as_mut().ok_or(DataRefusal::NoStore)?.status;
        if saved.changes > status.changes {
            return Err(DataRefusal::Overtaken.into());
        }
        status.saved = saved;
        Ok(CommandOutput::Plain)
    }

    pub(super) fn store_pruned(&mut self, pruned: StorePruned) -> ApplyResult {
        self.backup_store.as_mut().ok_or(DataRefusal::NoStore)?.status.pruned = pruned;
        // The next backup of the state reports the damage that the prune has found or repaired.
        self.note_change_to_save();
        Ok(CommandOutput::Plain)
    }

    pub(super) fn store_verified(&mut self, verified: StoreVerified) -> ApplyResult {
        self.backup_store.as_mut().ok_or(DataRefusal::NoStore)?.status.verified = verified;
        Ok(CommandOutput::Plain)
    }

    /// A user's verification has read this backup, so an earlier failure was temporary.
    pub(super) fn note_intact(&mut self, backup: &str) {
        if let Some(store) = &mut self.backup_store {
            store.status.verified.failures.retain(|failure| failure.backup != backup);
        }
    }

    pub(super) fn report_backup(
        &mut self,
        volume: Option<&VolumeId>,
        result: Result<SavedBackup, BackupFailure>,
    ) -> ApplyResult {
        if let (Some(id), Ok(saved)) = (volume, &result) {
            self.watch_backup(id, saved);
            self.note_change_to_save();
        }
        let begun_at = result.as_ref().map_or_else(|failure| failure.begun_at, |saved| saved.begun_at);
        if let Some(id) = volume {
            self.end_wait_for_backup(id, begun_at, result.as_ref().ok());
        }
        let status = match volume {
            Some(id) => self.volumes.get_mut(id).map(|volume| &mut volume.backups),
            None => self.backup_store.as_mut().map(|store| &mut store.state_backups),
        };
        let Some(status) = status else { return Ok(CommandOutput::Plain) };
        // A backup that began before a request may lack what the user wants saved.
        status.requested_at.take_if(|at| *at <= begun_at);
        let notice = match &result {
            // The state is saved after each change.
            Ok(saved) => volume.map(|_| (NoticeKind::BackupSaved, saved.id.clone())),
            Err(failure) => {
                status.failure.is_none().then(|| (NoticeKind::BackupFailed, failure.reason.clone()))
            }
        };
        match result {
            Ok(saved) => (status.last, status.failure) = (Some(saved), None),
            Err(failure) => status.failure = Some(failure),
        }

        match (notice, volume) {
            (Some((kind, detail)), Some(id)) => self.notify_of_volume(kind, id, None, detail),
            (Some((kind, detail)), None) => self.notify(Notice { detail, ..Notice::new(kind) }),
            (None, _) => {}
        }
        Ok(CommandOutput::Plain)
    }
}
