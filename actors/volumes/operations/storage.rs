//! Executes operations on this node's data of a volume.

use mill_drivers_storage::volumes::{MountedVolume, VolumeError};
use mill_drivers_system::bind_source::BindSource;
use mill_fsm::Cluster;
use mill_model::{Timestamp, VolumeId};
use mill_volume::{OperationResult, Reply, StandbyTarget, StorageOperation};
use tracing::info;

use super::failed;
use crate::member::MemberContext;
use crate::volumes::presence::{inspect_data, require_data};

pub(super) async fn execute(
    node: &MemberContext,
    id: &VolumeId,
    operation: StorageOperation,
) -> OperationResult {
    let volumes = &*node.outside.drivers.volumes;
    let phase = operation.phase();
    let changed = match operation {
        StorageOperation::Create { stamp, size } => volumes.mount(id, stamp, size).await.map(drop),
        StorageOperation::Inspect(stamp) => {
            let found = inspect_data(volumes, &node.cluster(), id, stamp).await;
            return found.map(Reply::Inspected).map_err(failed);
        }
        StorageOperation::FindData(stamp) => {
            // A mirror's other copy has the same stamp, but may be old or incomplete.
            let owner = node.cluster().volumes.get(id).map(|volume| volume.node);
            let is_primary = volumes.marked_by(id).await.map_err(failed)?.is_none_or(|it| Some(it) == owner);
            return volumes.has(id, stamp).await.map(|has| Reply::Found(has && is_primary)).map_err(failed);
        }
        StorageOperation::MountDisk(disk) => {
            return match volumes.mount_disk(id, disk).await {
                Ok(()) => Ok(Reply::Found(true)),
                Err(VolumeError::NoDevice { .. } | VolumeError::DeviceGone) => Ok(Reply::Found(false)),
                Err(error) => Err(failed(error)),
            };
        }
        StorageOperation::SettleStandby(StandbyTarget { copy, committed }) => {
            return match volumes.open_standby(id, copy, committed).await {
                Ok(standby) => Ok(Reply::Found(standby.synced() >= committed)),
                // `mill recover` has dropped the entry that completed an earlier failover.
                Err(VolumeError::InPlace) => Ok(Reply::Found(true)),
                Err(error) => Err(failed(error)),
            };
        }
        StorageOperation::DiscardStandby(stamp) => volumes.discard_standby(id, stamp).await,
        StorageOperation::KeepDiverged { stamp, at } => volumes.keep_diverged(id, stamp, at).await,
        StorageOperation::Install(stamp) => install(node, id, Some(stamp)).await,
        StorageOperation::UnmountDisk => volumes.unmount_disk(id).await,
        StorageOperation::KeepReplaced { stamp, at } => volumes.keep_replaced(id, stamp, at).await,
        StorageOperation::KeepDeleted { stamp, at } => volumes.keep_deleted(id, stamp, at).await,
        StorageOperation::KeepStandby { stamp, at } => volumes.keep_standby(id, stamp, at).await,
        StorageOperation::KeepReclaimable { stamp, at, source } => {
            volumes.keep_reclaimable(id, stamp, at, source).await
        }
        StorageOperation::Discard(stamp) => volumes.discard(id, stamp).await,
        StorageOperation::DiscardIncoming(stamp) => volumes.discard_incoming(id, stamp).await,
        StorageOperation::Remove(stamp) => volumes.remove(id, stamp).await,
    };
    changed.map_err(failed)?;
    info!(volume = %id, step = phase, "a volume's data has changed on this node");
    Ok(Reply::Done)
}

/// Fails if the volume is missing. A copy calls it again before it counts, because the data may vanish while it is read.
pub(super) async fn require(node: &MemberContext, id: &VolumeId) -> Result<(), VolumeError> {
    require_data(&*node.outside.drivers.volumes, &node.cluster(), id).await
}

/// Opens a volume or a directory to read it.
pub(super) async fn open(
    node: &MemberContext,
    id: &VolumeId,
    stamp: Option<Timestamp>,
) -> Result<MountedVolume, VolumeError> {
    require(node, id).await?;
    let volumes = &*node.outside.drivers.volumes;
    let cluster = node.cluster();
    match bind_source(node, &cluster, id) {
        Some(source) => volumes.open_directory(id, stamp, source).await,
        None if cluster.is_former_directory(id) => Err(VolumeError::NoData),
        None => volumes.open(id, stamp).await,
    }
}

/// The copy for a directory that the project has stopped mounting waits for the next container that uses it.
async fn install(node: &MemberContext, id: &VolumeId, stamp: Option<Timestamp>) -> Result<(), VolumeError> {
    let volumes = &*node.outside.drivers.volumes;
    let cluster = node.cluster();
    match bind_source(node, &cluster, id) {
        Some(source) => volumes.install_directory(id, stamp, source).await,
        None if cluster.is_former_directory(id) => Ok(()),
        None => volumes.open(id, stamp).await.map(drop),
    }
}

fn bind_source(node: &MemberContext, cluster: &Cluster, id: &VolumeId) -> Option<BindSource> {
    Some(BindSource {
        mount: cluster.directory_owner(id)?.1.clone(),
        roots: node.settings.offer.mounts.clone(),
        private_paths: node.settings.private_paths.clone(),
    })
}
