//! Follows data through deletions, reverts and restores.
//!
//! # Why
//! - **A volume's name and creation say nothing about its data after a revert.** Backups are chosen and expired by the creation of
//!   the volume in which the data began.
//! - **A copy from another project stays marked until it is cleaned**, also if it is deleted and brought back.

use mill_model::limits::{REPLACED_KEPT_FOR, VOLUMES_MAX};
use mill_model::{ProjectName, Timestamp, VolumeId, WorkloadName};

use crate::anonymous::VolumeOwner;
use crate::backup::BackupStatus;
use crate::level::DATA_ORIGINS;
use crate::volume::Volume;
use crate::{Cluster, Deploy};

/// Records of former data. Each volume may be both replaced and deleted within a day.
const FORMER_DATA_MAX: usize = 2 * VOLUMES_MAX;

#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct DataOrigin {
    /// The creation of the volume in which the data began. `None` if it counts as the data of the volume that receives it.
    pub created_at: Option<Timestamp>,
    pub copied_from: Option<ProjectName>,
    pub clean_task: Option<WorkloadName>,
    /// `None` for the data of a named volume.
    pub owner: Option<VolumeOwner>,
}

/// Data that a transfer or a deletion has taken from a volume. Its node keeps it for a day.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FormerData {
    pub volume: VolumeId,
    /// The node's copy has this time, or a slightly later one.
    pub at: Timestamp,
    pub origin: DataOrigin,
}

impl Volume {
    /// Identifies its data among those of all volumes that had its name.
    pub fn data_id(&self) -> Timestamp {
        self.data_created_at.unwrap_or(self.created_at)
    }

    pub fn origin(&self) -> DataOrigin {
        DataOrigin {
            created_at: Some(self.data_id()),
            copied_from: self.copied_from.clone(),
            clean_task: self.clean_task.clone(),
            owner: self.owner.clone(),
        }
    }

    pub(crate) fn set_origin(&mut self, origin: &DataOrigin) {
        if let Some(id) = origin.created_at.filter(|id| *id != self.data_id()) {
            self.data_created_at = (id != self.created_at).then_some(id);
            self.backups = BackupStatus::default();
        }
        self.copied_from.clone_from(&origin.copied_from);
        self.clean_task.clone_from(&origin.clean_task);
    }
}

impl Cluster {
    /// Returns the origin of the data that a node has kept since this time.
    pub fn former_origin(&self, id: &VolumeId, replaced_at: Timestamp) -> Option<&DataOrigin> {
        self.former_record(id, replaced_at).map(|it| &it.origin)
    }

    pub fn former_record(&self, id: &VolumeId, replaced_at: Timestamp) -> Option<&FormerData> {
        self.former_data.iter().rfind(|it| it.volume == *id && it.at <= replaced_at)
    }

    /// Returns the time at which the predecessor of kept data was replaced. `None` if that wasn't within the last day.
    pub fn former_data_since(&self, id: &VolumeId, replaced_at: Timestamp) -> Option<Timestamp> {
        let own = self.former_record(id, replaced_at)?;
        self.former_data.iter().rfind(|it| it.volume == *id && it.at < own.at).map(|it| it.at)
    }

    /// Returns the origin of the data that a volume had at a time of the last day.
    pub fn origin_at(&self, id: &VolumeId, at: Timestamp) -> Option<DataOrigin> {
        let former = self.former_data.iter().find(|it| it.volume == *id && it.at >= at);
        former.map(|it| it.origin.clone()).or_else(|| self.volumes.get(id).map(Volume::origin))
    }

    /// Identifies the data that a volume has, or had until its recent deletion.
    pub fn data_id(&self, id: &VolumeId) -> Option<Timestamp> {
        let deleted = || self.former_origin(id, self.deletions.get(id)?.at)?.created_at;
        self.volumes.get(id).map(Volume::data_id).or_else(deleted)
    }

    /// Lists the projects of which this one has, or is getting, a copy that isn't cleaned yet.
    pub fn uncleaned_sources<'a>(
        &'a self,
        project: &'a ProjectName,
    ) -> impl Iterator<Item = &'a ProjectName> {
        let volumes = self.volumes.iter().filter(move |(id, volume)| {
            id.project == *project && !volume.is_deleted && volume.clean_task.is_some()
        });
        let transfers = self
            .active_transfers()
            .filter(move |it| it.project == *project && it.clean_tasks().next().is_some());
        let coming = transfers.flat_map(|it| it.origins.values()).map(|origin| &origin.copied_from);
        volumes.map(|(_, volume)| &volume.copied_from).chain(coming).flatten()
    }

    pub(crate) fn record_former_data(&mut self, id: &VolumeId, volume: &Volume, at: Timestamp) {
        if self.level < DATA_ORIGINS {
            return;
        }
        self.former_data.push_back(FormerData { volume: id.clone(), at, origin: volume.origin() });
        while self.former_data.len() > FORMER_DATA_MAX
            || self.former_data.front().is_some_and(|it| it.at.after(REPLACED_KEPT_FOR) < self.time)
        {
            self.former_data.pop_front();
        }
    }

    /// Makes the copies that were restored before an environment's first deploy wait for its task.
    pub(crate) fn require_cleaning(&mut self, project: &ProjectName, task: &WorkloadName) {
        for (id, volume) in &self.volumes.clone() {
            if id.project == *project && volume.copied_from.is_some() && volume.clean_task.is_none() {
                self.volumes.insert(id.clone(), Volume { clean_task: Some(task.clone()), ..volume.clone() });
            }
        }
    }

    /// Makes copies the project's own data after a successful deploy of a config that has nothing to clean them.
    pub(crate) fn accept_copies(&mut self, deploy: &Deploy) {
        for (id, volume) in &self.volumes.clone() {
            if id.project == deploy.project && volume.copied_from.is_some() && volume.clean_task.is_none() {
                self.volumes.insert(id.clone(), Volume { copied_from: None, ..volume.clone() });
            }
        }
    }
}
