//! Remembers deleted volumes for the day in which their data can be brought back.
//!
//! # Why
//! - **The name is free at once.** `down -v` and `up` give an empty volume, as in Docker. The node keeps the data as a replaced
//!   copy, so the way back is the same as after a wrong import.
//! - **Data may be useless without its keys.** So a purge only hides a project's secrets while one of its deletions is recorded.

use std::sync::Arc;

use mill_model::limits::{REPLACED_KEPT_FOR, VOLUMES_MAX};
use mill_model::{NodeId, ProjectName, SecretId, Timestamp, VolumeId};

use crate::Cluster;
use crate::anonymous::VolumeOwner;
use crate::level::DELETIONS;
use crate::secret::Secret;
use crate::volume::Volume;

/// The latest deletion of a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Deletion {
    /// The node that had the data.
    pub node: NodeId,
    pub at: Timestamp,
    /// `None` for a named volume.
    pub owner: Option<VolumeOwner>,
}

impl Deletion {
    pub fn expires_at(&self) -> Timestamp {
        self.at.after(REPLACED_KEPT_FOR)
    }
}

impl Cluster {
    /// Returns true if a deletion of this volume would be recorded. A provider destroys a cloud volume, a directory keeps its
    /// files anyway, and the volumes of a preview are meant to expire.
    pub fn is_recoverable(&self, id: &VolumeId) -> bool {
        let preview = self.origins.get(&id.project).and_then(|origin| origin.preview.as_ref());
        let expires =
            preview.is_some_and(|it| it.expires_at.is_some() && !it.kept_volumes.contains(&id.name));
        let is_local = self.volumes.get(id).is_some_and(|it| it.disk.is_none() && it.directory.is_none());
        self.level >= DELETIONS && is_local && !expires
    }

    pub fn has_purged_secrets(&self, project: &ProjectName) -> bool {
        !self.purged_secrets(project).is_empty()
    }

    pub(crate) fn has_deletions(&self, project: &ProjectName) -> bool {
        self.deletions.keys().any(|id| id.project == *project)
    }

    pub(crate) fn record_deletion(&mut self, id: &VolumeId, volume: &Volume) {
        if volume.is_deleted || !self.is_recoverable(id) {
            return;
        }
        self.deletions
            .insert(id.clone(), Deletion { node: volume.node, at: self.time, owner: volume.owner.clone() });
        if self.deletions.len() > VOLUMES_MAX
            && let Some((at, oldest)) = self.deletions.iter().map(|(id, it)| (it.at, id.clone())).min()
        {
            self.forget_deletion(&oldest, at);
        }
    }

    /// Forgets the deletion of this time. The project's purged secrets go with its last one.
    pub(crate) fn forget_deletion(&mut self, id: &VolumeId, at: Timestamp) {
        if self.deletions.get(id).is_some_and(|deletion| deletion.at == at) {
            self.deletions.remove(id);
        }
        if self.has_deletions(&id.project) {
            return;
        }
        for (id, secret) in self.purged_secrets(&id.project) {
            let newer = secret.versions.into_iter().filter(|(number, _)| Some(*number) > secret.purged);
            self.secrets.insert(
                id,
                Arc::new(Secret { latest: secret.latest, versions: newer.collect(), purged: None }),
            );
        }
        self.prune_secrets();
    }

    /// A secret that was set since the purge keeps that value, and has the purged ones as earlier versions.
    pub(crate) fn restore_secrets(&mut self, project: &ProjectName) {
        for (id, secret) in self.purged_secrets(project) {
            self.secrets.insert(id, Arc::new(Secret { purged: None, ..secret }));
        }
        self.note_change_to_save();
    }

    /// Returns the use that a deleted anonymous volume had, unless another volume has taken it.
    pub(crate) fn former_owner(&self, id: &VolumeId) -> Option<VolumeOwner> {
        let owner = self.deletions.get(id)?.owner.as_ref()?;
        let is_taken = self.anonymous_volumes(&id.project).any(|(.., other)| {
            other.service == owner.service && other.slot == owner.slot && other.path == owner.path
        });
        (!is_taken).then(|| owner.clone())
    }

    fn purged_secrets(&self, project: &ProjectName) -> Vec<(SecretId, Secret)> {
        let purged =
            self.secrets.iter().filter(|(id, it)| it.purged.is_some() && id.scope.project() == Some(project));
        purged.map(|(id, secret)| (id.clone(), Secret::clone(secret))).collect()
    }
}
