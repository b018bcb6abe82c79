//! Executes operations on this node's copies of mirrored volumes.

use futures::future::{BoxFuture, join_all};
use mill_drivers_storage::volumes::{VolumeError, Volumes};
use mill_model::{Bytes, VolumeId};
use mill_volume::{MirrorOperation, OperationResult, Reply, VolumeUse};
use tracing::info;

use super::failed;

pub(super) async fn execute(volumes: &dyn Volumes, operation: MirrorOperation) -> OperationResult {
    // A failure of one volume must not leave the others frozen.
    let results = match &operation {
        MirrorOperation::Inspect(copies) => {
            let mut states = vec![];
            for copy in copies {
                states.push(volumes.inspect_copy(copy).await.map_err(failed)?);
            }
            return Ok(Reply::Copies(states));
        }
        MirrorOperation::Measure(ids) => return Ok(Reply::Uses(measure(volumes, ids).await)),
        MirrorOperation::MeasureRoom => return Ok(Reply::Room(measure_room(volumes).await)),
        MirrorOperation::Close(copies, epoch) => {
            run_all(copies.iter().map(|it| volumes.close_copy(it, *epoch)).collect()).await
        }
        MirrorOperation::Serve(copies) => {
            let resumed = run_all(copies.iter().map(|it| volumes.resume_copy(&it.volume)).collect()).await;
            resumed.and(run_all(copies.iter().map(|it| volumes.serve_copy(it)).collect()).await)
        }
        MirrorOperation::Connect(copies, connection) => {
            run_all(copies.iter().map(|it| volumes.connect_copy(it, *connection)).collect()).await
        }
        MirrorOperation::Receive(copies, connection) => {
            run_all(copies.iter().map(|it| volumes.receive_copy(it, *connection)).collect()).await
        }
        MirrorOperation::Compare(id, slice) => {
            return volumes.compare_copy(id, slice.clone()).await.map(|()| Reply::Done).map_err(failed);
        }
        MirrorOperation::Reserve(copy) => volumes.reserve_copy(copy).await,
        MirrorOperation::Resize(copy) => volumes.resize_copy(copy).await,
        MirrorOperation::Expand(id) => volumes.expand_copy(id).await,
        MirrorOperation::Release(ids) => {
            run_all(ids.iter().map(|id| volumes.unmount_copy(id)).collect()).await.map_err(failed)?;
            run_all(ids.iter().map(|id| volumes.release_copy(id)).collect()).await
        }
        MirrorOperation::Stop(ids) => run_all(ids.iter().map(|id| volumes.stop_copy(id)).collect()).await,
        MirrorOperation::Dissolve(id) => volumes.dissolve_copy(id).await,
    };
    results.map_err(failed)?;
    info!(volumes = operation.volume_names(), step = operation.phase(), "a mirror has changed on this node");
    Ok(Reply::Done)
}

/// Runs all changes at once, and returns the first error.
async fn run_all(changes: Vec<BoxFuture<'_, Result<(), VolumeError>>>) -> Result<(), VolumeError> {
    join_all(changes).await.into_iter().collect()
}

async fn measure_room(volumes: &dyn Volumes) -> Option<Bytes> {
    let free = volumes.room().await?;
    let copies = volumes.replaced().await.unwrap_or_default();
    let reclaimable = copies.iter().filter_map(|copy| copy.reclaimable);
    Some(Bytes(reclaimable.fold(free.0, |sum, bytes| sum.saturating_add(bytes.0))))
}

async fn measure(volumes: &dyn Volumes, ids: &[VolumeId]) -> Vec<VolumeUse> {
    let room = volumes.room().await;
    let mut uses = vec![];
    for id in ids {
        if let Some(status) = volumes.status(id).await
            && let Some(used) = status.used
        {
            uses.push(VolumeUse {
                volume: id.clone(),
                size: status.size,
                used,
                free: status.free,
                inodes_percent: status.inodes_percent,
                room,
            });
        }
    }
    uses
}
