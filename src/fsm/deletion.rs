//! Remembers deleted volumes for the day in which their data can be brought back.
//!
//! # Why
//! - **The name is free at once.** `down -v` and `up` give an empty volume, as in Docker. The node keeps the data as a replaced
//!   copy, so the way back is the same as after a wrong import.
//! - **Data may be useless without its keys.** So a purge only hides a project's secrets while one of its deletions is recorded.

use std::sync::Arc;

use mill_model::limits::{REPLACED_KEPT_FOR, VOLUMES_MAX};
use mill_model::{AllocId, DeployId, NodeId, ProjectName, SecretId, Timestamp, VolumeId};

use crate::anonymous::VolumeOwner;
use crate::level::{BACKUP_HISTORY, DATA_ORIGINS, DELETIONS};
use crate::secret::Secret;
use crate::transfer::{Transfer, TransferKind};
use crate::volume::Volume;
use crate::volume_kind::Operation;
use crate::{Cluster, Deploy, Rejected, StopReason};

/// The latest deletion of a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Deletion {
    /// The node that had the data.
    pub node: NodeId,
    pub at: Timestamp,
    /// `None` for a named volume.
    pub owner: Option<VolumeOwner>,
    /// The project's first deploy after it. Deletions with the same value belong together.
    pub next_deploy: Option<DeployId>,
}

impl Deletion {
    pub fn expires_at(&self) -> Timestamp {
        self.at.after(REPLACED_KEPT_FOR)
    }
}

impl Cluster {
    /// Returns true if a deletion of this volume would be recorded. The volumes of a preview are meant to expire.
    pub fn is_recoverable(&self, id: &VolumeId) -> bool {
        let preview = self.origins.get(&id.project).and_then(|origin| origin.preview.as_ref());
        let expires =
            preview.is_some_and(|it| it.expires_at.is_some() && !it.kept_volumes.contains(&id.name));
        self.level >= DELETIONS && self.supports(id, Operation::Undelete) && !expires
    }

    /// Lists the times at which the values were set that a purge has hidden.
    pub fn purged_secret_times(&self, project: &ProjectName) -> Vec<Timestamp> {
        let mut times = vec![];
        for (_, secret) in self.purged_secrets(project) {
            let hidden = secret.versions.iter().filter(|(number, _)| Some(**number) <= secret.purged);
            times.extend(hidden.map(|(_, version)| version.at));
        }
        times
    }

    /// Lists the volumes that a project has lost with its latest deletion: those with no deploy between them.
    pub fn last_deletions<'a>(
        &'a self,
        project: &'a ProjectName,
    ) -> impl Iterator<Item = (&'a VolumeId, &'a Deletion)> {
        let own = || self.deletions.iter().filter(move |(id, _)| id.project == *project);
        let last = own().map(|(_, it)| it).max_by_key(|it| (it.next_deploy.is_none(), it.next_deploy));
        own().filter(move |(_, it)| last.is_some_and(|last| last.next_deploy == it.next_deploy))
    }

    /// Separates a project's deletions so far from later ones.
    pub(crate) fn close_deletions(&mut self, deploy: &Deploy) {
        for (id, deletion) in &self.deletions.clone() {
            if self.level >= DATA_ORIGINS && id.project == deploy.project && deletion.next_deploy.is_none() {
                self.deletions
                    .insert(id.clone(), Deletion { next_deploy: Some(deploy.id), ..deletion.clone() });
            }
        }
    }

    pub(crate) fn has_deletions(&self, project: &ProjectName) -> bool {
        self.deletions.keys().any(|id| id.project == *project)
    }

    pub(crate) fn record_deletion(&mut self, id: &VolumeId, volume: &Volume) {
        if volume.is_deleted || !self.is_recoverable(id) {
            return;
        }
        let deletion =
            Deletion { node: volume.node, at: self.time, owner: volume.owner.clone(), next_deploy: None };
        self.deletions.insert(id.clone(), deletion);
        self.record_former_data(id, volume, self.time);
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
            self.put_secret(&id, Secret { latest: secret.latest, versions: newer.collect(), purged: None });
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

    /// Returns the use that an anonymous volume has with the data of a transfer. If another volume has taken that data's place, one
    /// of the two is outdated. A revert asks for the earlier data, but the restore of a whole project also brings back volumes that
    /// the project had replaced itself. So a restore asks for it by the transfer's own time as that of the last use.
    pub(crate) fn reclaim_place(
        &mut self,
        id: &VolumeId,
        transfer: &Transfer,
    ) -> Result<Option<VolumeOwner>, Rejected> {
        let saved = transfer.origins.get(&id.name).and_then(|origin| origin.owner.clone());
        let displaces = transfer.kind == TransferKind::Import
            || self.level >= BACKUP_HISTORY
                && saved.as_ref().is_some_and(|it| it.used_at == transfer.stamp());
        let present = self.volumes.get(id).map(|volume| volume.owner.clone());
        let earlier = match &present {
            Some(_) => saved.filter(|owner| displaces && !owner.path.is_empty()),
            None => saved.or_else(|| self.deletions.get(id)?.owner.clone()),
        };
        let present = present.flatten();
        let Some(mut owner) = earlier else { return Ok(present) };

        let successor = self
            .anonymous_volumes(&id.project)
            .find(|(other, _, it)| *other != id && it.has_place_of(&owner));
        let Some((successor, _, other)) = successor else {
            let mut returning = transfer.origins.values().filter_map(|origin| origin.owner.as_ref());
            let stays = |present: &VolumeOwner| {
                !present.path.is_empty()
                    && !returning.any(|it| it.has_place_of(present) && !it.has_place_of(&owner))
            };
            return Ok(Some(present.filter(stays).unwrap_or(owner)));
        };
        if self.level < DATA_ORIGINS {
            return Ok(None);
        }
        if !displaces && owner.used_at < other.used_at {
            return Ok(Some(VolumeOwner { path: String::new(), ..owner }));
        }

        let users: Vec<AllocId> = self.volume_users(successor).map(|(user, _)| user.id.clone()).collect();
        owner.used_at = if users.is_empty() { owner.used_at.max(other.used_at) } else { self.time };
        let successor = successor.clone();
        self.stop_allocs(&users, StopReason::Replaced)?;
        self.mark_as_outdated(&successor);
        Ok(Some(owner))
    }

    fn purged_secrets(&self, project: &ProjectName) -> Vec<(SecretId, Secret)> {
        let purged =
            self.secrets.iter().filter(|(id, it)| it.purged.is_some() && id.scope.project() == Some(project));
        purged.map(|(id, secret)| (id.clone(), Secret::clone(secret))).collect()
    }
}
