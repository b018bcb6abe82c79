//! Assigns standby copies, commits their syncs, and decides which transfers use them.

use std::time::Duration;

use mill_model::{NodeId, Timestamp, VolumeId};

use crate::cluster::Cluster;
use crate::command::{ApplyResult, CommandOutput};
use crate::rejected::{DataRefusal, Rejected};
use crate::standby::{CommittedSync, Standby, StandbyStep};
use crate::transfer::{Leftover, LeftoverKind, Transfer, TransferKind, TransferState};
use crate::volume::Volume;
use crate::volume_kind::Operation;

impl Cluster {
    pub(super) fn advance_standby(&mut self, ids: &[VolumeId], step: StandbyStep) -> ApplyResult {
        let now = self.time;
        match step {
            StandbyStep::Assign { node, every } => self.assign_standby(ids, node, every)?,
            StandbyStep::Remove => {
                for id in ids {
                    self.check_no_transfer(id)?;
                    self.drop_standby(id);
                }
            }
            StandbyStep::Connect => {
                self.skip_serial(ids)?;
                for id in ids {
                    self.standby_mut(id)?.source_checked_at = Some(now);
                }
            }
            StandbyStep::Commit { stamp, serial, age, final_for } => {
                let at = Timestamp(now.0.saturating_sub(u64::try_from(age.as_millis()).unwrap_or(u64::MAX)));
                for id in ids {
                    let source = self.volumes.get(id).and_then(Volume::stamp);
                    let standby = self.standby_mut(id)?;
                    if (standby.stamp, standby.serial) != (stamp, serial) {
                        return Err(DataRefusal::Overtaken.into());
                    }
                    standby.serial = serial.saturating_add(1);
                    standby.synced = Some(CommittedSync { serial, at, source, final_for });
                    standby.failure = None;
                    standby.source_checked_at = Some(now);
                }
            }
            StandbyStep::Fail(reason) => {
                for id in ids {
                    self.standby_mut(id)?.failure = Some(reason.clone());
                }
            }
            StandbyStep::FailCheck(reason) => {
                for id in ids {
                    let standby = self.standby_mut(id)?;
                    standby.failure = Some(reason.clone());
                    standby.source_checked_at = None;
                }
            }
        }
        Ok(CommandOutput::Plain)
    }

    /// Has the node of a volume's standby copy remove it.
    pub(super) fn drop_standby(&mut self, id: &VolumeId) {
        if let Some(Standby { node, stamp, .. }) = self.volumes.get_mut(id).and_then(|it| it.standby.take()) {
            self.leave_over(Leftover {
                volume: id.clone(),
                node,
                stamp: Some(stamp),
                kind: LeftoverKind::Standby,
            });
        }
    }

    pub(super) fn drop_standbys_on(&mut self, node: NodeId) {
        let there = self.volumes.keys().filter(|id| self.standby(id).is_some_and(|it| it.node == node));
        for id in there.cloned().collect::<Vec<_>>() {
            self.drop_standby(&id);
        }
    }

    /// Returns the stamp of the standby copies that a new transfer can turn into its volumes.
    pub(super) fn standby_for(&self, transfer: &Transfer) -> Option<Timestamp> {
        let stamp_of = |(id, size): (VolumeId, &Option<_>)| {
            let volume = self.volumes.get(&id).filter(|volume| volume.size == *size)?;
            let standby = volume.standby.as_ref().filter(|standby| standby.node == transfer.to)?;
            let is_usable = match transfer.kind {
                TransferKind::Move { .. } => true,
                TransferKind::Failover { from } => from == volume.node && standby.synced.is_some(),
                _ => false,
            };
            is_usable.then_some(standby.stamp)
        };
        let mut stamps = transfer.volume_ids().zip(transfer.volumes.values()).map(stamp_of);
        stamps.next()?.filter(|first| stamps.all(|other| other == Some(*first)))
    }

    /// Cancels the transfers that wait for the lost node, and refuses its syncs that are on their way.
    pub(super) fn prepare_failover(&mut self, failover: &Transfer) -> Result<(), Rejected> {
        failover.standby.ok_or(DataRefusal::Overtaken)?;
        let ids: Vec<VolumeId> = failover.volume_ids().collect();
        self.skip_serial(&ids)?;
        let cancelled = TransferState::Cancelled { at: self.time };
        self.end_transfers(|it| {
            (it.makes_copies() && ids.iter().any(|id| it.has(id))).then(|| cancelled.clone())
        });
        Ok(())
    }

    /// The users of a move have run since its last pause, so it needs another final sync.
    pub(super) fn forget_final_sync(&mut self, transfer: &Transfer) {
        for id in transfer.volume_ids() {
            if let Ok(Standby { synced: Some(synced), .. }) = self.standby_mut(&id) {
                synced.final_for = None;
            }
        }
    }

    /// Returns the standby copy that a volume keeps when a transfer gives it the data of `new`.
    pub(super) fn standby_after(&mut self, id: &VolumeId, new: &Volume) -> Option<Standby> {
        let old = self.volumes.get(id)?;
        let standby = old.standby.clone().filter(|standby| Some(standby.stamp) != new.copied_at)?;
        // A copy can't change between a directory and an image.
        if standby.node == new.node || old.backing() != new.backing() {
            self.drop_standby(id);
            return None;
        }
        Some(Standby { serial: standby.serial.saturating_add(1), ..standby })
    }

    /// Ensures that no sync that has begun can be committed.
    fn skip_serial(&mut self, ids: &[VolumeId]) -> Result<(), DataRefusal> {
        if ids.iter().any(|id| self.transfer_of(id).is_some_and(Transfer::is_failover)) {
            return Err(DataRefusal::Overtaken);
        }
        let last = ids.iter().filter_map(|id| self.standby(id)).map(|it| it.serial).max();
        for id in ids {
            self.standby_mut(id)?.serial = last.unwrap_or_default().saturating_add(1);
        }
        Ok(())
    }

    fn assign_standby(&mut self, ids: &[VolumeId], node: NodeId, every: Duration) -> Result<(), Rejected> {
        self.name_of(node)?;
        let mut stamps = vec![];
        for id in ids {
            self.check_no_transfer(id)?;
            self.check_operation(id, Operation::AddStandby)?;
            let is_eligible = |it: &&Volume| !it.is_deleted && it.node != node;
            stamps.push(self.volumes.get(id).filter(is_eligible).ok_or(DataRefusal::Overtaken)?.stamp());
        }
        let present = ids.iter().filter_map(|id| self.standby(id));
        let reusable = present.filter(|it| it.node == node && !stamps.contains(&Some(it.stamp)));
        let stamp =
            reusable.map(|it| it.stamp).min().unwrap_or_else(|| self.next_transfer(self.time).stamp());
        for id in ids {
            if self.standby(id).is_some_and(|standby| standby.stamp != stamp) {
                self.drop_standby(id);
            }
            let new = Standby {
                stamp,
                node,
                every,
                serial: 0,
                synced: None,
                failure: None,
                source_checked_at: None,
            };
            if let Some(volume) = self.volumes.get_mut(id) {
                volume.standby.get_or_insert(new).every = every;
            }
        }
        Ok(())
    }

    fn standby_mut(&mut self, id: &VolumeId) -> Result<&mut Standby, DataRefusal> {
        self.volumes.get_mut(id).and_then(|volume| volume.standby.as_mut()).ok_or(DataRefusal::Overtaken)
    }
}
