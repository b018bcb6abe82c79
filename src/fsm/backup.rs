//! The store for backups, and the outcome of the latest ones. The store itself knows which backups there are.

use std::collections::BTreeSet;
use std::sync::Arc;

use mill_model::names::VolumeName;
use mill_model::retention::Tiers;
use mill_model::spec::BackupPolicy;
use mill_model::{Bytes, ProjectName, Timestamp, VolumeId};

use crate::cluster::Cluster;
use crate::project::Service;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupStore {
    pub location: String,
    /// The name under which this cluster saves. It removes old backups of this name only.
    pub series: String,
    /// Its key and credentials, encrypted with the cluster key.
    pub sealed: Arc<[u8]>,
    /// True if that is the previous cluster key.
    pub has_old_key: bool,
    /// Backups of the cluster's own state.
    pub state_backups: BackupStatus,
    /// The series of the clusters that this one was restored from, the most recent first.
    pub former_series: Vec<String>,
    pub status: StoreStatus,
    pub schedule: StoreSchedule,
}

/// The cluster's own schedules. They are empty below [`crate::level::BACKUP_SETS`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoreSchedule {
    /// Cron expression for the volumes that have no schedule in their config.
    pub backups: Option<String>,
    /// Cron expression for reading the latest backups in full.
    pub verification: Option<String>,
    /// IANA name. `None`: UTC.
    pub time_zone: Option<String>,
    /// Number of backups that `backups` keeps of each volume.
    pub keep: u32,
    pub tiers: Tiers,
    /// Days for which each day's first backup of a volume stays, whatever its config says. `None`: no admin has chosen.
    pub protected_days: Option<u32>,
    /// The projects that each verification starts from their backups.
    pub rehearsed: BTreeSet<ProjectName>,
    pub set_at: Timestamp,
}

/// The leader's work on the store. It is empty below [`crate::level::BACKUP_SETS`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoreStatus {
    /// Counts the changes of the state that a restore must not miss.
    pub changes: u64,
    pub saved: StateSaved,
    pub pruned: StorePruned,
    pub verified: StoreVerified,
}

/// The outcome of the scheduled verification.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoreVerified {
    /// Beginning of the last run that read all latest backups. 0 if there was none.
    pub at: Timestamp,
    /// Beginning of the last run, which may have repeated only the failures.
    pub retried_at: Timestamp,
    pub failures: Vec<FailedVerification>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailedVerification {
    /// `None`: the cluster's state or an image.
    pub volume: Option<VolumeId>,
    pub backup: String,
    pub reason: String,
}

/// The findings of a successful backup of the state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StateSaved {
    /// The number of changes that it includes.
    pub changes: u64,
    /// Describes the files of the store that are missing or damaged.
    pub damage: Option<String>,
    /// The reason why a pushed image isn't in the store.
    pub image_failure: Option<String>,
}

/// The latest attempt to prune the store.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StorePruned {
    pub at: Timestamp,
    pub failure: Option<String>,
}

impl BackupStore {
    /// The label with which its key and credentials are encrypted.
    pub const LABEL: &str = "backup store";
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BackupStatus {
    /// Time of a user's request that no backup has answered yet.
    pub requested_at: Option<Timestamp>,
    pub last: Option<SavedBackup>,
    /// `None` if the latest attempt succeeded.
    pub failure: Option<BackupFailure>,
    /// Time of the latest cancellation. It stops a running backup, and skips the scheduled times before it.
    pub cancelled_at: Option<Timestamp>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedBackup {
    pub id: String,
    pub begun_at: Timestamp,
    pub bytes: Bytes,
    /// `None` if no container was paused, and below [`crate::level::BACKUP_PAUSES`].
    pub pause: Option<BackupPause>,
    /// The longest time between two backups of the volume's schedule. `None` without a schedule, and below
    /// [`crate::level::BACKUP_HISTORY`].
    pub interval_days: Option<u32>,
}

/// The time for which a backup has paused the containers that write to a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BackupPause {
    pub milliseconds: u64,
    /// True if the volume's files were copied in that time, and false if a snapshot was taken.
    pub copied_files: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupFailure {
    pub begun_at: Timestamp,
    pub ended_at: Timestamp,
    pub reason: String,
}

impl Cluster {
    /// The backup store, unless this cluster only reads it.
    pub fn writable_store(&self) -> Option<&BackupStore> {
        self.backup_store.as_ref().filter(|_| !self.is_rehearsal)
    }

    /// The service whose config has a volume backed up, and its policy.
    pub fn backup_policy(&self, volume: &VolumeId) -> Option<(&Service, &BackupPolicy)> {
        self.projects.get(&volume.project)?.services.values().find_map(|service| {
            Some((service, service.spec.backups.iter().find(|policy| policy.volume == volume.name)?))
        })
    }

    /// Returns a volume and all others that its services write to. Their data is only consistent at one instant.
    pub fn volumes_written_with(&self, volume: &VolumeId) -> BTreeSet<VolumeName> {
        let services = self.projects.get(&volume.project).into_iter().flat_map(|it| it.services.values());
        let mut groups: Vec<BTreeSet<VolumeName>> = vec![];
        for Service { spec, .. } in services {
            let named = spec.container.persistent_volumes().filter(|mount| !mount.read_only);
            let anonymous = self
                .anonymous_volumes(&volume.project)
                .filter(|(_, _, owner)| owner.service == spec.name && !owner.path.is_empty());
            let names = named.map(|mount| &mount.name).chain(anonymous.map(|(id, ..)| &id.name));
            let directories = self.directories_of(&volume.project, &spec.container, &spec.place).into_iter();
            let written = directories.filter_map(|(id, _, may_write)| may_write.then_some(&id.name));
            groups.push(names.chain(written).cloned().collect());
        }
        let mut names = BTreeSet::from([volume.name.clone()]);
        while let Some(at) = groups.iter().position(|group| !group.is_disjoint(&names)) {
            names.extend(groups.swap_remove(at));
        }
        names
    }
}
