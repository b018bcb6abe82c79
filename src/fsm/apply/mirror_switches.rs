//! Begins the transfers that change a mirror's primary: planned switches, and failovers that a person forces.

use mill_model::mirror::MirrorEpoch;
use mill_model::{Bytes, NodeId, VolumeId};

use crate::cluster::Cluster;
use crate::level::MIRROR_CHANGES;
use crate::mirror::{Mirror, Pair};
use crate::rejected::{DataRefusal, Rejected};
use crate::transfer::{LeftoverKind, Transfer, TransferKind, TransferState};
use crate::volume::Volume;

impl Cluster {
    /// Returns true if a new transfer only has to change the roles in a mirror. Refuses one that would overwrite its copy.
    pub(super) fn is_switch(&self, transfer: &Transfer) -> Result<bool, DataRefusal> {
        let found = transfer.volume_ids().find_map(|id| Some((self.mirror_of(&id)?, id)));
        let Some((mirror, id)) = found.filter(|_| transfer.makes_copies()) else { return Ok(false) };
        let is_unchanged = |(id, size): (VolumeId, &Option<Bytes>)| {
            self.volumes.get(&id).is_some_and(|volume| volume.size == *size)
        };
        let former = mirror.former.map(|copy| copy.node);
        let has_copy = mirror.pair.secondary == Some(transfer.to);
        let has_usable_copy =
            has_copy && mirror.is_in_sync() || mirror.old_copy().is_some_and(|copy| copy.node == transfer.to);
        let fits = transfer.volumes.keys().eq(mirror.volumes.keys())
            && transfer.volume_ids().zip(transfer.volumes.values()).all(is_unchanged);
        let is_lost = |volume: &Volume| volume.is_missing() || !self.nodes.contains_key(&volume.node);
        let is_only_copy = mirror.has_usable_copy() && self.volumes.get(&id).is_some_and(is_lost);
        match transfer.kind {
            TransferKind::Move { .. } if fits && has_copy => Ok(true),
            TransferKind::Failover { from } if fits && from == mirror.pair.primary && has_usable_copy => {
                Ok(true)
            }
            _ if is_only_copy => Err(DataRefusal::OnlyMirror(id)),
            TransferKind::Move { .. } if fits && self.can_become_secondary(mirror, transfer.to) => Ok(true),
            _ if [mirror.pair.secondary, mirror.plan.secondary, former].contains(&Some(transfer.to)) => {
                Err(DataRefusal::MirrorInTheWay(id))
            }
            _ => Ok(false),
        }
    }

    /// A copy of the files would begin a new mirror, and leave one copy until that is in sync.
    fn can_become_secondary(&self, mirror: &Mirror, node: NodeId) -> bool {
        let primary = mirror.pair.primary;
        self.level >= MIRROR_CHANGES
            && node != primary
            && self.can_mirror(node)
            && self.have_equal_sectors(primary, node)
            && self.missing_room(node, mirror.volume_ids()).is_none()
            && mirror.plan.volumes.iter().eq(mirror.volumes.keys())
    }

    /// Plans the target of a switch as the secondary, unless it is that already.
    pub(super) fn prepare_switch(&mut self, transfer: &Transfer) {
        let mirror = transfer.volume_ids().find_map(|id| self.mirror_of(&id));
        if let Some(mut mirror) = mirror.filter(|it| it.pair.secondary != Some(transfer.to)).cloned() {
            mirror.plan.secondary = Some(transfer.to);
            self.put_mirror(mirror);
        }
    }

    /// Makes another node's copies the volumes at a person's request. The primary and the secondary may have newer writes, so their
    /// data is set aside.
    pub(super) fn force_promotion(&mut self, transfer: Transfer) -> Result<(), Rejected> {
        let mirror = transfer.volume_ids().find_map(|id| self.mirror_of(&id).cloned());
        let mut mirror = mirror.ok_or(DataRefusal::Overtaken)?;
        for id in mirror.volume_ids() {
            let nodes = [mirror.pair.primary].into_iter().chain(mirror.pair.secondary);
            for node in nodes.filter(|node| *node != transfer.to) {
                self.leave_copy(id.clone(), node, LeftoverKind::Diverged);
            }
        }
        mirror.former.take_if(|copy| copy.node == transfer.to);
        self.drop_former_copy(&mut mirror);
        mirror.pair = Pair {
            primary: transfer.to,
            primary_epoch: MirrorEpoch::default(),
            ..mirror.pair.without_secondary()
        };
        mirror.copy_complete_at = None;
        mirror.absent_in_recovery.clear();
        self.follow_primary(&mut mirror)?;

        let state = TransferState::Done { paused_at: Some(self.time), at: self.time };
        self.put_transfer(Transfer { state, ..transfer });
        self.put_mirror(mirror);
        Ok(())
    }
}
