//! Executes operations on a machine's disk.

use mill_model::VolumeId;
use mill_model::volume::Disk;
use mill_volume::{OperationError, OperationResult, Reply, StandbyTarget, StorageOperation};

use crate::environment::storage::Stamp;
use crate::world::data::SkippedStep;
use crate::world::{SimResult, World};

impl World {
    pub(super) fn change_storage(
        &mut self,
        id: &VolumeId,
        operation: StorageOperation,
    ) -> SimResult<OperationResult> {
        if self.fails_by_chance() {
            return Ok(Err(OperationError::failed("the disk fails")));
        }
        if let Some(image) = self.here.marked.get(id).filter(|image| takes_away(&operation, image.stamp)) {
            if image.replica.device.is_some() {
                return Ok(Err(OperationError::failed("its mirror hasn't stopped yet")));
            }
            self.here.marked.remove(id);
        }
        let keeps_replaced = self.volumes.skipped != Some(SkippedStep::KeepReplaced);
        match (operation, self.files(id)) {
            (StorageOperation::MountDisk(disk), _) => return Ok(self.mount_disk(id, &disk)),
            (StorageOperation::UnmountDisk, _) => return Ok(self.unmount_disk(id)),
            (_, None) => return Ok(Err(OperationError::failed("the cloud volume isn't mounted"))),
            (StorageOperation::Create { stamp, .. }, Some(files)) => files.mount(stamp),
            (StorageOperation::Inspect(stamp), Some(files)) => {
                return Ok(Ok(Reply::Inspected(files.inspect(stamp))));
            }
            (StorageOperation::FindData(stamp), Some(files)) => {
                return Ok(Ok(Reply::Found(files.content(stamp).is_some())));
            }
            (StorageOperation::Install(stamp), Some(files)) => _ = files.open(Some(stamp)),
            (StorageOperation::KeepReplaced { stamp, .. }, Some(files)) if keeps_replaced => {
                _ = files.take_former(stamp);
            }
            (StorageOperation::KeepReplaced { .. }, _) => {}
            (StorageOperation::DiscardIncoming(stamp), Some(files)) => files.discard_incoming(Some(stamp)),
            (StorageOperation::Discard(stamp), Some(files)) => {
                files.discard_incoming(stamp);
                if files.take_former(stamp).is_some() {
                    self.judge_discard(id, stamp)?;
                }
            }
            (StorageOperation::SettleStandby(StandbyTarget { copy, committed }), Some(files)) => {
                return Ok(Ok(Reply::Found(!files.stage(copy) || files.settle(copy.stamp, committed))));
            }
            (
                StorageOperation::DiscardStandby(stamp) | StorageOperation::KeepStandby { stamp, .. },
                Some(files),
            ) => files.discard_incoming(Some(stamp)),
            (StorageOperation::KeepReclaimable { stamp, .. }, Some(files)) => _ = files.take_former(stamp),
            (StorageOperation::KeepDiverged { stamp, .. }, Some(files)) => {
                files.open(stamp);
                files.take_former(stamp);
            }
            (StorageOperation::Remove(stamp) | StorageOperation::KeepDeleted { stamp, .. }, Some(files)) => {
                files.remove(stamp);
                self.tally.volumes_removed += 1;
            }
        }
        Ok(Ok(Reply::Done))
    }

    fn mount_disk(&mut self, id: &VolumeId, disk: &Disk) -> OperationResult {
        let device = self.volumes.cloud.device(&disk.device.to_string_lossy(), self.here.id.0);
        let mount = self.here.disk_mounts.entry(id.clone()).or_default();
        mount.epoch = None;
        if mount.device.is_some() && mount.device != device && !disk.may_replace {
            return Ok(Reply::Found(false));
        }
        mount.device = device;
        let Some(volume) = mount.device.as_ref().and_then(|device| self.volumes.cloud.through(device)) else {
            return Ok(Reply::Found(false));
        };
        if volume.epoch > disk.epoch {
            return Err(OperationError::failed("another node has had the volume since"));
        }
        if disk.may_replace {
            volume.epoch = disk.epoch;
        }
        mount.epoch = Some(disk.epoch);
        Ok(Reply::Found(true))
    }

    fn unmount_disk(&mut self, id: &VolumeId) -> OperationResult {
        let device = self.here.disk_mounts.get(id).and_then(|mount| mount.device.as_ref());
        let device = device.filter(|device| self.volumes.cloud.is_attached(device));
        let mut bindings = self.here.runtime.running().flat_map(|(_, container)| &container.bindings);
        if device.is_some() && bindings.any(|binding| binding.device.as_ref() == device) {
            return Err(OperationError::failed("the device is still in use"));
        }
        drop(bindings);
        self.here.disk_mounts.remove(id);
        Ok(Reply::Done)
    }
}

/// Returns true if an operation removes or replaces the data with this stamp.
fn takes_away(operation: &StorageOperation, present: Stamp) -> bool {
    match *operation {
        StorageOperation::Create { stamp, .. } => stamp != present,
        StorageOperation::Install(stamp) => Some(stamp) != present,
        StorageOperation::Discard(stamp)
        | StorageOperation::KeepDiverged { stamp, .. }
        | StorageOperation::KeepReclaimable { stamp, .. }
        | StorageOperation::KeepReplaced { stamp, .. } => stamp == present,
        StorageOperation::Remove(_) | StorageOperation::KeepDeleted { .. } => true,
        _ => false,
    }
}
