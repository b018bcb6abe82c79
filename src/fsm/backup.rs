//! The store for backups, and the outcome of the latest ones. The store itself knows which backups there are.

use std::sync::Arc;

use mill_model::spec::BackupPolicy;
use mill_model::{Bytes, Timestamp, VolumeId};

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
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedBackup {
    pub id: String,
    pub begun_at: Timestamp,
    pub bytes: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupFailure {
    pub begun_at: Timestamp,
    pub ended_at: Timestamp,
    pub reason: String,
}

impl Cluster {
    /// The service whose config has a volume backed up, and its policy.
    pub fn backup_policy(&self, volume: &VolumeId) -> Option<(&Service, &BackupPolicy)> {
        self.projects.get(&volume.project)?.services.values().find_map(|service| {
            Some((service, service.spec.backups.iter().find(|policy| policy.volume == volume.name)?))
        })
    }
}
