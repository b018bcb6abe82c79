//! Executes operations on this node's data of a volume.

use mill_drivers::node_drivers::{Drivers as _, NodeDrivers};
use mill_drivers::volumes::{VolumeError, Volumes as _};
use mill_model::VolumeId;
use mill_volume::{OperationResult, Reply, StorageOperation};
use tracing::info;

use super::failed;
use crate::member::MemberContext;

pub(super) async fn execute<O: NodeDrivers>(
    node: &MemberContext<O>,
    id: &VolumeId,
    operation: StorageOperation,
) -> OperationResult {
    let volumes = node.outside.drivers().volumes();
    let phase = operation.phase();
    let changed = match operation {
        StorageOperation::FindData(stamp) => {
            return volumes.has(id, stamp).await.map(Reply::Found).map_err(failed);
        }
        StorageOperation::MountDisk(disk) => {
            return match volumes.mount_disk(id, disk).await {
                Ok(()) => Ok(Reply::Found(true)),
                Err(VolumeError::NoDevice { .. } | VolumeError::DeviceGone) => Ok(Reply::Found(false)),
                Err(error) => Err(failed(error)),
            };
        }
        StorageOperation::Install(stamp) => volumes.open(id, Some(stamp)).await.map(drop),
        StorageOperation::UnmountDisk => volumes.unmount_disk(id).await,
        StorageOperation::KeepReplaced { stamp, at } => volumes.keep_replaced(id, stamp, at).await,
        StorageOperation::Discard(stamp) => volumes.discard(id, stamp).await,
        StorageOperation::DiscardIncoming(stamp) => volumes.discard_incoming(id, stamp).await,
        StorageOperation::Remove(stamp) => volumes.remove(id, stamp).await,
    };
    changed.map_err(failed)?;
    info!(volume = %id, step = phase, "a volume's data has changed on this node");
    Ok(Reply::Done)
}
