//! Chooses the backups that return a whole project to one time.

use mill_model::backup::Snapshot;
use mill_model::volume::ReplicaPath;
use mill_model::{ProjectName, Timestamp, VolumeId};

use super::History;
use super::retention::record_of;
use super::schedule::is_configured;

#[derive(Debug, Default)]
pub struct ProjectBackups<'a> {
    /// One for each volume.
    pub chosen: Vec<&'a Snapshot>,
    /// Those of volumes that the project had stopped using by then.
    pub left_out: Vec<&'a Snapshot>,
    /// The anonymous volumes that have taken the place of a chosen one since.
    pub displaced: Vec<VolumeId>,
}

impl<'a> History<'a> {
    /// Returns the last backups up to a time. Without one, these are the latest of the volumes' present data.
    pub fn of_project(&self, project: &ProjectName, at: Option<Timestamp>) -> ProjectBackups<'a> {
        let ids = self.by_volume.keys().filter(|id| id.project == *project);
        let found: Vec<&Snapshot> =
            ids.filter_map(|id| at.map_or_else(|| self.latest(id), |at| self.last_until(id, at))).collect();
        let newest = found.iter().max_by_key(|snapshot| (self.kinship(snapshot), snapshot.at));
        let record = newest.and_then(|snapshot| record_of(snapshot));

        let cluster = self.cluster;
        let is_deployed = cluster.projects.get(project).is_some_and(|it| !it.services.is_empty());
        let is_wanted = |id: &VolumeId| {
            let volume = cluster.volumes.get(id).filter(|volume| !volume.is_deleted);
            let is_used_now = volume.is_some_and(|volume| is_configured(cluster, id, volume));
            let Some(record) = record else { return is_used_now || volume.is_none() || !is_deployed };
            // An unused volume that still exists may have changes from after its last backup.
            let returns = volume.is_none() || record.used_volumes.is_empty();
            record.used_volumes.contains(&id.name)
                || record.unused_volumes.contains(&id.name) && returns
                || at.is_none() && is_used_now
        };
        let (chosen, left_out): (Vec<&Snapshot>, _) =
            found.iter().partition(|it| it.volume().is_some_and(|it| is_wanted(&it.id)));

        let saved = || chosen.iter().filter_map(|snapshot| snapshot.volume());
        let displaced = cluster.anonymous_volumes(project).filter(|(id, _, owner)| {
            let place =
                ReplicaPath { service: owner.service.clone(), slot: owner.slot, path: owner.path.clone() };
            let mut earlier = saved().filter(|it| it.replica.as_ref() == Some(&place)).peekable();
            !owner.path.is_empty() && earlier.peek().is_some() && earlier.all(|it| it.id != **id)
        });
        let displaced = displaced.map(|(id, ..)| id.clone()).collect();
        ProjectBackups { chosen, left_out, displaced }
    }

    fn last_until(&self, id: &VolumeId, at: Timestamp) -> Option<&'a Snapshot> {
        let usable = self.of_name(id).filter(|snapshot| snapshot.at <= at && self.set(snapshot).is_some());
        usable.max_by_key(|snapshot| self.kinship(snapshot))
    }
}
