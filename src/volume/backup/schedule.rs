//! Finds the next backup of the volumes that share a writer.

use std::collections::{BTreeMap, BTreeSet};

use mill_control::backups::{due, set_of};
use mill_fsm::Cluster;
use mill_fsm::volume::Volume;
use mill_model::{Timestamp, VolumeId};

use crate::context::Context;

/// The facts whose change cancels a running backup.
#[derive(PartialEq)]
pub(super) struct Basis {
    store: String,
    volumes: BTreeMap<VolumeId, VolumeBasis>,
}

#[derive(PartialEq)]
struct VolumeBasis {
    stamp: Option<Timestamp>,
    cancelled_at: Option<Timestamp>,
}

/// Returns true if this volume is responsible for backups, now or at a later time.
pub(crate) fn is_due(context: &Context<'_>, id: &VolumeId) -> bool {
    if context.is_sealed || context.cluster.backup_store.is_none() {
        return false;
    }
    let group = group_of(context, id);
    group.first().is_some_and(|(first, _)| first == id)
        && group.iter().any(|(id, volume)| due_time(context, id, volume).is_some())
}

/// Returns the time and the volumes of the next backup that can be made.
pub(super) fn next_backup(context: &Context<'_>, id: &VolumeId) -> Option<(Timestamp, Basis)> {
    let backup_of = |(id, volume): (VolumeId, &Volume)| {
        Some((due_time(context, &id, volume)?, Basis::of(context.cluster, set_of(context.cluster, &id))?))
    };
    group_of(context, id).into_iter().filter_map(backup_of).min_by_key(|(due, _)| *due)
}

impl Basis {
    /// `None` if the volumes can't be read now.
    fn of(cluster: &Cluster, volumes: BTreeSet<VolumeId>) -> Option<Self> {
        let of_volume = |id: VolumeId| {
            let volume = cluster.volumes.get(&id)?;
            let is_readable =
                !volume.is_deleted && volume.is_in_place() && cluster.blocking_transfer(&id).is_none();
            is_readable.then(|| {
                (id, VolumeBasis { stamp: volume.stamp(), cancelled_at: volume.backups.cancelled_at })
            })
        };
        Some(Self {
            store: cluster.backup_store.as_ref()?.location.clone(),
            volumes: volumes.into_iter().map(of_volume).collect::<Option<_>>()?,
        })
    }

    pub(super) fn holds(&self, cluster: &Cluster) -> bool {
        Self::of(cluster, self.volumes.keys().cloned().collect()).as_ref() == Some(self)
    }

    pub(super) fn stamps(&self) -> BTreeMap<VolumeId, Option<Timestamp>> {
        self.volumes.iter().map(|(id, basis)| (id.clone(), basis.stamp)).collect()
    }
}

/// Returns this node's volumes that share a writer with this one, in order.
fn group_of<'a>(context: &Context<'a>, id: &VolumeId) -> Vec<(VolumeId, &'a Volume)> {
    let ids =
        context.cluster.volumes_written_with(id).into_iter().map(|name| VolumeId::new(&id.project, &name));
    let volumes = ids.filter_map(|id| context.cluster.volumes.get(&id).map(|volume| (id, volume)));
    volumes.filter(|(_, volume)| volume.node == context.node && !volume.is_deleted).collect()
}

/// A request is due whatever this node's clock says.
fn due_time(context: &Context<'_>, id: &VolumeId, volume: &Volume) -> Option<Timestamp> {
    let due = due(context.cluster, id, volume, context.timings).filter(|_| volume.is_in_place())?;
    Some(volume.backups.requested_at.map_or(due, |at| at.min(context.now)))
}
