//! Checks that this node has a volume's data, right before a container or a copy relies on it.

use std::path::PathBuf;

use mill_drivers_storage::volumes::{MountedVolume, VolumeError, Volumes};
use mill_fsm::Cluster;
use mill_model::volume::Inspection;
use mill_model::{Timestamp, VolumeId};

/// Fails if the volume is missing, also if the state doesn't show that yet.
pub(crate) async fn require_data(
    volumes: &dyn Volumes,
    cluster: &Cluster,
    id: &VolumeId,
) -> Result<(), VolumeError> {
    let Some(volume) = cluster.volumes.get(id).filter(|it| it.backing().is_on_node()) else { return Ok(()) };
    if volume.is_missing() {
        return Err(VolumeError::Missing);
    }
    let found = inspect_data(volumes, cluster, id, volume.stamp()).await?;
    if cluster.lacks_data(id, found) { Err(VolumeError::Missing) } else { Ok(()) }
}

/// Looks for the data with this stamp, and compares it with the volume's last sync.
pub(crate) async fn inspect_data(
    volumes: &dyn Volumes,
    cluster: &Cluster,
    id: &VolumeId,
    stamp: Option<Timestamp>,
) -> Result<Inspection, VolumeError> {
    let directory = cluster.volumes.get(id).and_then(|volume| volume.directory.as_ref());
    let found = volumes.inspect(id, stamp, directory.map(PathBuf::from)).await?;
    let is_comparable = cluster.last_sync(id).is_some() && !cluster.lacks_data(id, found);
    if is_comparable && cluster.is_outdated(id, volumes.sync_mark(id, stamp).await?) {
        return Ok(Inspection::Outdated);
    }
    Ok(found)
}

/// Mounts the present data of one of this node's volumes, to read it.
pub async fn open_data(
    volumes: &dyn Volumes,
    cluster: &Cluster,
    id: &VolumeId,
) -> Result<MountedVolume, VolumeError> {
    require_data(volumes, cluster, id).await?;
    let volume = cluster.volumes.get(id).filter(|volume| !volume.is_deleted).ok_or(VolumeError::NoData)?;
    volumes.open(id, volume.stamp()).await
}
