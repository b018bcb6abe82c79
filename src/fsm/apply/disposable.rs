//! Gives up volumes after their node is lost: those that a config declares disposable, and new ones that have no data.

use std::collections::BTreeMap;

use mill_model::notice::NoticeKind;
use mill_model::spec::is_disposable;
use mill_model::{Phase, VolumeId};

use crate::alloc::Alloc;
use crate::cluster::Cluster;
use crate::command::{ApplyResult, CommandOutput};
use crate::level::{KEPT_DISPOSABLES, REPLACEMENTS};
use crate::rejected::DataRefusal;
use crate::transfer::{Leftover, LeftoverKind};
use crate::volume_kind::Operation;

impl Cluster {
    /// Returns true if a volume may be replaced by an empty one. An open deploy must agree, because it may withdraw that.
    pub fn is_disposable(&self, id: &VolumeId) -> bool {
        let Some((volume, project)) = self.volumes.get(id).zip(self.projects.get(&id.project)) else {
            return false;
        };
        if volume.is_blank() {
            return !volume.is_deleted;
        }
        let present = project.spec();
        let coming = self.open_deploys(&id.project).map(|deploy| deploy.target.as_ref());
        !volume.is_deleted
            && self.supports(id, Operation::Discard)
            && [&present].into_iter().chain(coming).all(|spec| match &volume.owner {
                Some(owner) => spec.service(&owner.service).is_some_and(|it| it.is_disposable(&owner.path)),
                None => is_disposable(spec.services.iter(), &id.name),
            })
    }

    /// Returns true if a user of a disposable volume doesn't keep it on its node.
    pub fn allows_discard(&self, user: &Alloc) -> bool {
        user.status.phase == Phase::Lost
            || user.status.phase == Phase::Completed && self.level >= REPLACEMENTS
    }

    pub(super) fn discard_volumes(&mut self, ids: &[VolumeId]) -> ApplyResult {
        let mut lost = BTreeMap::new();
        for id in ids {
            self.check_no_transfer(id)?;
            if !self.is_disposable(id) || !self.volume_users(id).all(|(user, _)| self.allows_discard(user)) {
                return Err(DataRefusal::Overtaken.into());
            }
            lost.extend(self.volume_users(id).map(|(user, _)| (user.id.clone(), user.clone())));
        }

        let users: Vec<Alloc> = lost.into_values().collect();
        self.fence_users(&users)?;
        // A job that has set the volume up runs again on the empty one.
        for user in &users {
            if let Some(ended) = self.allocs.get(&user.id).filter(|it| it.completion.is_some()) {
                self.put_alloc(Alloc { completion: None, ..ended.as_ref().clone() });
            }
        }
        ids.iter().for_each(|id| self.discard_volume(id));
        Ok(CommandOutput::Plain)
    }

    pub(super) fn discard_volume(&mut self, id: &VolumeId) {
        self.drop_standby(id);
        self.unmirror(id);
        if let Some(old) = self.volumes.remove(id) {
            let mut kind = LeftoverKind::Copy;
            if self.level >= KEPT_DISPOSABLES && !old.is_blank() {
                kind = LeftoverKind::Disposable { discarded_at: self.time };
                self.record_former_data(id, &old, self.time);
                self.notify_of_volume(NoticeKind::VolumeDiscarded, id, Some(old.node), String::new());
            }
            self.leave_over(Leftover { volume: id.clone(), node: old.node, stamp: old.stamp(), kind });
        }
    }
}
