//! Applies the nodes' reports on the data of their volumes (see [`crate::presence`]).

use mill_model::{AllocId, ProjectName, VolumeId};

use crate::alloc::StopReason;
use crate::cluster::Cluster;
use crate::command::{ApplyResult, CommandOutput};
use crate::level::PRESENCE;
use crate::presence::{Presence, PresenceReport};
use crate::rejected::DataRefusal;

impl Cluster {
    pub(super) fn report_presence(&mut self, report: &PresenceReport) -> ApplyResult {
        let id = &report.volume;
        let is_former = self.is_former_directory(id);
        let volume = self
            .volumes
            .get_mut(id)
            .filter(|it| it.node == report.node && it.stamp() == report.stamp && !it.is_deleted)
            .filter(|it| !is_former || it.is_missing())
            .ok_or(DataRefusal::Overtaken)?;

        let has_returned = volume.is_missing() && report.presence == Presence::Present;
        volume.presence = report.presence;
        volume.fingerprint = report.fingerprint.or(volume.fingerprint);

        // A replica that waits needn't sit out its backoff, and one that runs still has the lost directory.
        if has_returned {
            self.release_former_directories(&id.project);
            return self.replace_users(id);
        }
        Ok(CommandOutput::Plain)
    }

    /// Stops the replicas that use a volume. The leader then places new ones.
    pub(super) fn replace_users(&mut self, id: &VolumeId) -> ApplyResult {
        let replicas = self.data_users(id).filter(|(user, _)| !user.is_task);
        let replicas: Vec<AllocId> = replicas.map(|(user, _)| user.id.clone()).collect();
        self.stop_allocs(&replicas, StopReason::Replaced)
    }

    /// Stops expecting files in the directories that a project no longer mounts. Scripts reset a database by deleting its
    /// directory between `down` and `up`. A directory that was missing before stays so. One that has a backup stays
    /// expected, or backups of an empty directory would replace the good ones.
    pub(super) fn release_former_directories(&mut self, project: &ProjectName) {
        let former = self.volumes.keys().filter(|id| id.project == *project && self.is_former_directory(id));
        for id in former.cloned().collect::<Vec<_>>() {
            if let Some(volume) = self
                .volumes
                .get_mut(&id)
                .filter(|it| it.presence == Presence::Present && it.backups.last.is_none())
            {
                volume.presence = Presence::New;
                volume.fingerprint = None;
            }
        }
    }

    /// Returns the value to store at the cluster's level.
    pub(super) const fn recordable(&self, presence: Presence) -> Presence {
        if self.level >= PRESENCE { presence } else { Presence::Unrecorded }
    }
}
