//! Checks that this node has a volume's data, right before a container or a copy relies on it.

use std::path::PathBuf;

use mill_drivers::volumes::{MountedVolume, VolumeError, Volumes};
use mill_fsm::Cluster;
use mill_model::VolumeId;

/// Fails if the volume is missing, also if the state doesn't show that yet.
pub(crate) async fn require_data(
    volumes: &dyn Volumes,
    cluster: &Cluster,
    id: &VolumeId,
) -> Result<(), VolumeError> {
    let Some(volume) = cluster.volumes.get(id).filter(|it| it.disk.is_none()) else { return Ok(()) };
    if volume.is_missing() {
        return Err(VolumeError::Missing);
    }
    let found = volumes.inspect(id, volume.stamp(), volume.directory.as_ref().map(PathBuf::from)).await?;
    if cluster.lacks_data(id, found) { Err(VolumeError::Missing) } else { Ok(()) }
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
