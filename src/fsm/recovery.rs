//! The restore of all volumes after the loss of a whole cluster.
//!
//! # Why
//! - **It is part of the state,** so it continues after a lost SSH session or a reboot.
//! - **A project starts when all of its volumes were tried.** Else its programs and scheduled tasks would see one half of
//!   their data. Other projects don't wait for it.

use std::collections::{BTreeMap, BTreeSet};

use mill_model::spec::paths_overlap;
use mill_model::{ProjectName, Timestamp, VolumeId};

use crate::Cluster;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VolumeRecovery {
    /// The volumes whose restore hasn't ended.
    pub pending: BTreeSet<VolumeId>,
    /// The volumes that weren't restored, with the reasons. They stay until a user restores or resets them.
    pub failures: BTreeMap<VolumeId, String>,
    /// Later backups are ignored. `None`: the latest are restored.
    pub as_of: Option<Timestamp>,
    /// True until the store is set. The restored state has the location and the credentials of its own time.
    pub awaits_store: bool,
}

impl Cluster {
    /// Returns a volume for whose restore a project waits: its own, or a directory that it shares with another project.
    pub fn awaited_volume(&self, project: &ProjectName) -> Option<&VolumeId> {
        let is_shared = |id: &VolumeId| {
            let own = self.volumes.iter().filter(|(own, _)| own.project == *project);
            let mut own = own.filter_map(|(_, volume)| volume.directory.as_ref());
            let directory = self.volumes.get(id).and_then(|volume| volume.directory.as_ref());
            directory.is_some_and(|directory| own.any(|path| paths_overlap(path, directory)))
        };
        self.recovery.pending.iter().find(|id| id.project == *project || is_shared(id))
    }

    /// Notes that a volume has data again, or needs none.
    pub(crate) fn end_recovery_of(&mut self, id: &VolumeId) {
        self.recovery.pending.remove(id);
        self.recovery.failures.remove(id);
    }

    pub(crate) fn fail_recovery_of(&mut self, id: VolumeId, reason: String) {
        if self.recovery.pending.remove(&id) {
            self.recovery.failures.insert(id, reason);
        }
    }
}
