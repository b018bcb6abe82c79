//! Gives services new anonymous volumes in a deploy, as `compose up --renew-anon-volumes` does.
//!
//! A service has both sets of volumes until the deploy ends. Its step decides which set its replicas get, so a rollback returns to
//! the old data. The other set is deleted at the end.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use mill_model::{VolumeId, Workload, WorkloadName};

use crate::volume::Volume;
use crate::{Cluster, Deploy, Outcome, StepState};

impl Deploy {
    /// Returns true if a volume is in the set that a renewed service's replicas don't get at present.
    fn withholds(&self, service: &WorkloadName, volume: &Volume) -> bool {
        let wants_new = self
            .steps
            .get(service)
            .is_some_and(|step| matches!(step.state, StepState::Rolling | StepState::Done));
        self.renewed.contains(service) && self.has_created(volume) != wants_new
    }

    fn has_created(&self, volume: &Volume) -> bool {
        self.started_at.is_some_and(|at| at <= volume.created_at)
    }
}

impl Cluster {
    pub(crate) fn is_withheld(&self, service: &Workload, volume: &Volume) -> bool {
        self.active_deploy(&service.project).is_some_and(|deploy| deploy.withholds(&service.name, volume))
    }

    /// Deletes the volumes that the renewed services of an ended deploy don't use. Old data goes only if the whole deploy has succeeded.
    pub(crate) fn end_renewals(&mut self, deploy: &Deploy) {
        for service in &deploy.renewed {
            let own = self.anonymous_volumes(&deploy.project).filter(|(.., owner)| owner.service == *service);
            let (mut unused, used): (Vec<_>, Vec<_>) =
                own.partition(|(_, volume, _)| deploy.withholds(service, volume));
            unused.sort_by_key(|(.., owner)| (Reverse(owner.used_at), owner.slot));

            // A revert gives a deleted volume its slot back, so each takes the number of a slot that stays.
            let mut old_slots: Vec<u32> = unused.iter().map(|(.., owner)| owner.slot).collect();
            old_slots.dedup();
            let new_slots: BTreeSet<u32> = used.iter().map(|(.., owner)| owner.slot).collect();
            let successor = |slot| {
                old_slots.iter().zip(&new_slots).find(|(old, _)| **old == slot).map_or(slot, |(_, new)| *new)
            };

            let unused: Vec<(VolumeId, u32, bool)> = unused
                .into_iter()
                .map(|(id, volume, owner)| (id.clone(), successor(owner.slot), deploy.has_created(volume)))
                .collect();
            for (id, slot, is_new) in unused {
                if let Some(owner) = self.volumes.get_mut(&id).and_then(|volume| volume.owner.as_mut()) {
                    owner.slot = slot;
                }
                let may_delete = is_new || deploy.outcome == Some(Outcome::Succeeded);
                // A replica on a node that is down may still have it.
                if !may_delete || self.reset_volume(&id).is_err() {
                    self.mark_as_outdated(&id);
                }
            }
        }
    }
}
