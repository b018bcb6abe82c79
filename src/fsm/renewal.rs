//! Gives services new anonymous volumes in a deploy, as `compose up --renew-anon-volumes` does.
//!
//! A service has both sets of volumes until the deploy ends. Its step decides which set its replicas get, so a rollback returns to
//! the old data. The other set is deleted at the end.

use std::collections::BTreeSet;

use mill_model::{VolumeId, Workload, WorkloadName};

use crate::anonymous::VolumeOwner;
use crate::volume::Volume;
use crate::{Cluster, Deploy, Outcome, StepState};

impl Deploy {
    /// Returns true if a volume is in the set that a renewed service's replicas don't get at present.
    fn withholds(&self, service: &WorkloadName, volume: &Volume) -> bool {
        self.renewed.contains(service) && self.has_created(volume) != self.wants_new_volumes(service)
    }

    fn wants_new_volumes(&self, service: &WorkloadName) -> bool {
        self.steps.get(service).is_some_and(|step| matches!(step.state, StepState::Rolling | StepState::Done))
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
            let (new, old): (Vec<_>, Vec<_>) = own.partition(|(_, volume, _)| deploy.has_created(volume));
            let (new, old) = (ranked(new), ranked(old));

            let is_renewed = deploy.wants_new_volumes(service);
            // A revert gives a deleted volume its slot back, so both sets count from 0.
            for (id, rank) in new.iter().chain(&old).filter(|_| is_renewed) {
                if let Some(owner) = self.volumes.get_mut(id).and_then(|volume| volume.owner.as_mut()) {
                    owner.slot = *rank;
                }
            }
            let may_delete = !is_renewed || deploy.outcome == Some(Outcome::Succeeded);
            for (id, _) in if is_renewed { old } else { new } {
                // A replica on a node that is down may still have it.
                if !may_delete || self.reset_volume(&id).is_err() {
                    self.mark_as_outdated(&id);
                }
            }
        }
    }
}

/// Returns each volume with the position of its slot.
fn ranked(volumes: Vec<(&VolumeId, &Volume, &VolumeOwner)>) -> Vec<(VolumeId, u32)> {
    let slots: BTreeSet<u32> = volumes.iter().map(|(.., owner)| owner.slot).collect();
    let rank = |slot| (0..).zip(&slots).find(|(_, own)| **own == slot).map_or(slot, |(rank, _)| rank);
    volumes.into_iter().map(|(id, _, owner)| (id.clone(), rank(owner.slot))).collect()
}
