//! Changes mirrors that stay in sync: merges them, takes volumes out, and enlarges volumes.

use mill_model::mirror::{MirrorEpoch, MirrorId};
use mill_model::{NodeId, VolumeId};

use crate::cluster::Cluster;
use crate::mirror::{Growth, GrowthPhase, Mirror, Renumbering};
use crate::rejected::DataRefusal;
use crate::transfer::LeftoverKind;

impl Cluster {
    /// A request that a node has chosen for one of the two says nothing about the other's volumes. So the result has a new epoch.
    pub(super) fn merge_mirrors(&mut self, into: MirrorId, from: MirrorId) -> Result<(), DataRefusal> {
        let mut merged = self.known_mirror(into)?;
        let mut other = self.known_mirror(from)?;
        if !self.can_merge(&merged, &other) {
            return Err(DataRefusal::Overtaken);
        }

        let epoch = merged.pair.epoch.max(other.pair.epoch).next();
        renumber(&mut merged, epoch);
        renumber(&mut other, epoch);
        merged.volumes.append(&mut other.volumes);
        merged.plan.volumes.append(&mut other.plan.volumes);
        merged.absent_in_recovery.append(&mut other.absent_in_recovery);
        self.mirrors.remove(&from);
        self.put_mirror(merged);
        Ok(())
    }

    pub(super) fn shrink_mirror(&mut self, id: MirrorId, epoch: MirrorEpoch) -> Result<(), DataRefusal> {
        let mut mirror = self.known_mirror(id)?;
        let secondary = mirror.pair.secondary.filter(|_| mirror.is_in_sync() && mirror.pair.epoch == epoch);
        let secondary = secondary.ok_or(DataRefusal::Overtaken)?;

        for volume in mirror.volume_ids().filter(|id| !mirror.plan.volumes.contains(&id.name)) {
            self.check_no_transfer(&volume).map_err(|_| DataRefusal::InTransfer(volume.clone()))?;
            self.leave_copy(volume, secondary, LeftoverKind::Copy);
        }
        mirror.volumes.retain(|name, _| mirror.plan.volumes.contains(name));
        self.put_mirror(mirror);
        Ok(())
    }

    pub(super) fn advance_growth(
        &mut self,
        id: &VolumeId,
        node: NodeId,
        growth: Growth,
    ) -> Result<(), DataRefusal> {
        let mirror = self.mirror_of(id).filter(|it| it.is_in_sync() && it.pair.has(node));
        let mut mirror = mirror.cloned().ok_or(DataRefusal::Overtaken)?;
        let is_primary = mirror.pair.primary == node;
        let volume = mirror.volumes.get_mut(&id.name).filter(|volume| volume.size < growth.size);
        let volume = volume.filter(|volume| growth.may_follow(volume.growth.as_ref(), is_primary));
        let volume = volume.ok_or(DataRefusal::Overtaken)?;

        if growth.phase == GrowthPhase::Done {
            volume.size = growth.size;
            volume.growth = None;
        } else {
            volume.growth = Some(growth);
        }
        self.put_mirror(mirror);
        Ok(())
    }
}

/// Gives a mirror that is in sync a later epoch, without a new connection.
fn renumber(mirror: &mut Mirror, last: MirrorEpoch) {
    let present = mirror.pair.epoch;
    for volume in mirror.volumes.values_mut() {
        let earlier = volume.renumbering.filter(|it| it.last == present);
        volume.renumbering = Some(Renumbering { first: earlier.map_or(present, |it| it.first), last });
    }
    mirror.pair.epoch = last;
    mirror.pair.primary_epoch = last;
}
