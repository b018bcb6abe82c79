//! Remembers the size and the interval of each volume's backups, so that a sudden change becomes a problem.
//!
//! # Why
//! - **The record belongs to the name.** A deployer can delete a volume, and restore its data into a new one without a schedule.
//! - **Only an admin relaxes it.** A deployer who has emptied a volume or stopped its backups must not silence the report.

use std::time::Duration;

use mill_model::limits::VOLUMES_MAX;
use mill_model::{Bytes, VolumeId};

use crate::backup::SavedBackup;
use crate::level::BACKUP_HISTORY;
use crate::{Cluster, CommandOutput};

/// A backup that is this many times smaller than the one before has probably lost data. A vacuum or a rotation of logs frees less.
const SHRINK_FACTOR: u64 = 10;

/// Undismissed shrinks of one volume. Each keeps a backup, and a queue that runs empty has one every few days.
const SHRINKS_MAX: usize = 8;

/// Time for which the record of a deleted volume waits for a new one with its name.
const DELETED_KEPT_FOR: Duration = Duration::from_hours(30 * 24);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupWatch {
    pub last: SavedBackup,
    /// The shortest interval that its schedules have had. `None` if it had none, or an admin has dismissed the problem since.
    pub interval_days: Option<u32>,
    /// The oldest first.
    pub shrinks: Vec<Shrink>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shrink {
    /// The backup before the small one.
    pub good: SavedBackup,
    /// The size of the small one.
    pub bytes: Bytes,
}

pub const fn has_shrunk(before: Bytes, after: Bytes) -> bool {
    after.0.saturating_mul(SHRINK_FACTOR) < before.0
}

impl Cluster {
    /// Returns the backup with which a volume's next one is compared.
    pub fn previous_backup(&self, id: &VolumeId) -> Option<&SavedBackup> {
        let watched = self.backup_watches.get(id).map(|watch| &watch.last);
        watched.or_else(|| self.volumes.get(id)?.backups.last.as_ref())
    }

    pub(crate) fn watch_backup(&mut self, id: &VolumeId, saved: &SavedBackup) {
        if self.level < BACKUP_HISTORY || self.is_preview(&id.project) {
            return;
        }
        let known = self.backup_watches.get(id);
        let mut shrinks = known.map(|watch| watch.shrinks.clone()).unwrap_or_default();
        if let Some(good) = self.previous_backup(id).filter(|good| has_shrunk(good.bytes, saved.bytes)) {
            shrinks.truncate(SHRINKS_MAX - 1);
            shrinks.push(Shrink { good: good.clone(), bytes: saved.bytes });
        }
        let intervals = known.and_then(|watch| watch.interval_days).into_iter().chain(saved.interval_days);
        let watch = BackupWatch { last: saved.clone(), interval_days: intervals.min(), shrinks };
        self.backup_watches.insert(id.clone(), watch);

        for (id, watch) in &self.backup_watches.clone() {
            let is_surplus = self.backup_watches.len() > 2 * VOLUMES_MAX
                || self.time.since(watch.last.begun_at) > DELETED_KEPT_FOR;
            if is_surplus && !self.volumes.contains_key(id) {
                self.backup_watches.remove(id);
            }
        }
    }

    pub(crate) fn dismiss_backup_problems(&mut self, id: &VolumeId) -> CommandOutput {
        if let Some(watch) = self.backup_watches.get_mut(id) {
            watch.interval_days = None;
            watch.shrinks.clear();
        }
        CommandOutput::Plain
    }

    /// Accepts an admin's new default schedule for the volumes in use that have none of their own.
    pub(crate) fn forget_default_intervals(&mut self) {
        for id in self.backup_watches.clone().keys() {
            if self.backup_policy(id).is_none()
                && let Some(watch) = self.backup_watches.get_mut(id)
            {
                watch.interval_days = None;
            }
        }
    }
}
