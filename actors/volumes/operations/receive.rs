//! Fills the copies of a transfer, from the volume's old node or from the backup store.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use mill_control::backups::History;
use mill_drivers_storage::store::{StoreError, StoreTask};
use mill_drivers_storage::tree::sync::{Original, TreeCopy};
use mill_drivers_storage::volumes::{NewCopy, VolumeError};
use mill_drivers_system::error_chain;
use mill_drivers_system::files::off_thread;
use mill_model::backup::find;
use mill_model::text::space;
use mill_model::{Bytes, NodeId, NodeName, Timestamp, TransferId, VolumeId};
use mill_rpc::v1::mirror_request::Kind;
use mill_rpc::v1::transfers_client::TransfersClient;
use mill_rpc::v1::{MirrorRequest, MirrorResponse};
use mill_volume::{ErrorKind, OperationError, OperationResult, Reply, TransferOperation};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use super::{failed, store_failed};
use crate::backups::store::{OpenStore, check_fits, check_replaceable};
use crate::member::MemberContext;

/// The resources of one attempt of a transfer.
#[derive(Default)]
pub(super) struct Reception {
    sessions: Vec<Session>,
    bytes: Option<Arc<AtomicU64>>,
}

#[derive(Debug, thiserror::Error)]
#[error("the copy needs {} on {node}, which has {} to spare", space(.needed.0), space(.room.0))]
struct NoRoomForCopy {
    node: NodeName,
    needed: Bytes,
    room: Bytes,
}

/// The connection about one volume to its old node.
struct Session {
    volume: VolumeId,
    requests: mpsc::Sender<MirrorRequest>,
    changes: Streaming<MirrorResponse>,
    target: TreeCopy,
}

impl Reception {
    pub(super) async fn execute(
        &mut self,
        node: &MemberContext,
        id: TransferId,
        operation: TransferOperation,
    ) -> OperationResult {
        let progress = &node.channels.volumes;
        let volumes = &*node.outside.drivers.volumes;
        let mut counter =
            || Arc::clone(self.bytes.get_or_insert_with(|| progress.begin_transfer(id).unwrap_or_default()));
        match operation {
            TransferOperation::FindUpload => return Ok(Reply::Found(progress.transfer_bytes(id).is_some())),
            TransferOperation::FindBackups(named) => return find_backups(node, &named).await,
            TransferOperation::Connect { volume, from, copy } => {
                self.sessions.push(Session::open(node, volume, from, copy).await?);
            }
            TransferOperation::Pass { is_last } => {
                let bytes = counter();
                for session in std::mem::take(&mut self.sessions) {
                    let session = session.pass(is_last, &bytes).await?;
                    // A copy with a size can be unmounted only when its files are closed.
                    self.sessions.extend((!is_last).then_some(session));
                }
            }
            TransferOperation::Restore { volume, backup, copy } => {
                check_replaceable(&node.cluster(), &volume).await.map_err(failed)?;
                check_room_for_rehearsal(node, &volume).await.map_err(failed)?;
                let staged = volumes.stage(&volume, copy).await.map_err(failed)?;
                let task =
                    StoreTask::Restore { id: backup, directory: Some(staged.clone()), size: copy.size };
                read(node, &volume, task, counter()).await?;
                check_fits(&node.cluster(), &volume, staged).await.map_err(failed)?;
            }
            TransferOperation::Verify { volume, backup, copy } => {
                let task = StoreTask::Restore { id: backup, directory: None, size: copy.size };
                let data = read(node, &volume, task, counter()).await?;
                if copy.replaces.is_some() {
                    volumes.check_room_for_copy(&volume, copy.size, data).await.map_err(failed)?;
                }
            }
        }
        Ok(Reply::Copied(Bytes(self.bytes.as_ref().map_or(0, |bytes| bytes.load(Ordering::Relaxed)))))
    }
}

impl Session {
    async fn open(
        node: &MemberContext,
        volume: VolumeId,
        from: NodeId,
        copy: NewCopy,
    ) -> Result<Self, OperationError> {
        let staged = node.outside.drivers.volumes.stage(&volume, copy).await;
        let directory = staged.map_err(|error| match error {
            // That error suggests discarding the present data, which a move needs.
            VolumeError::NoRoomForCopy { needed, room, .. } => {
                failed(VolumeError::NoRoom { size: needed, room })
            }
            other => failed(other),
        })?;
        let channel = node.peers.bulk_to(from).map_err(OperationError::unavailable)?;
        let (requests, stream) = mpsc::channel(1);
        let answer = TransfersClient::new(channel).mirror(ReceiverStream::new(stream)).await;
        let changes = answer.map_err(|status| sender_error(&status))?.into_inner();
        let target = TreeCopy::new(&directory, copy.size).map_err(failed)?;
        ask(&requests, Kind::Volume(volume.to_string())).await;
        for part in inventory(directory).await.map_err(failed)? {
            ask(&requests, Kind::Inventory(part.into())).await;
        }
        Ok(Self { volume, requests, changes, target })
    }

    /// Returns when the changes are on disk.
    async fn pass(mut self, is_last: bool, bytes: &AtomicU64) -> Result<Self, OperationError> {
        ask(&self.requests, Kind::Pass(is_last)).await;
        loop {
            let answer = self.changes.message().await.map_err(|status| sender_error(&status))?;
            let answer = answer
                .ok_or_else(|| OperationError::unavailable("the old node has closed the connection"))?;
            let mut target = self.target;
            let apply = move || {
                let progress = target.apply(&answer.changes)?;
                if progress.ends_pass {
                    target.sync()?;
                }
                Ok((progress, target))
            };
            let (progress, target) =
                off_thread(apply).await.flatten().map_err(|error| match error.kind() {
                    io::ErrorKind::StorageFull => full(&self.volume, &error),
                    _ => failed(error),
                })?;
            self.target = target;
            bytes.fetch_add(progress.bytes, Ordering::Relaxed);
            if progress.ends_pass {
                return Ok(self);
            }
        }
    }
}

/// If the other node has hung up, its next answer says why.
async fn ask(requests: &mpsc::Sender<MirrorRequest>, kind: Kind) {
    drop(requests.send(MirrorRequest { kind: Some(kind) }).await);
}

pub(super) async fn inventory(directory: PathBuf) -> io::Result<Vec<Vec<u8>>> {
    let mut copy = Original::at(&directory)?;
    copy.begin_pass(Timestamp::default(), true)?;
    loop {
        match off_thread(move || copy.next_batch().map(|batch| (copy, batch.ends_pass))).await?? {
            (read, true) => return Ok(read.into_inventory()),
            (back, false) => copy = back,
        }
    }
}

async fn find_backups(node: &MemberContext, named: &str) -> OperationResult {
    let drivers = &node.outside.drivers;
    let cluster = node.cluster();
    let store = OpenStore::of(&cluster, &drivers.stores, &*drivers.seal).map_err(failed)?;
    let all = store.list().await.map_err(store_failed)?.snapshots;
    let set = find(&all, named).and_then(|found| History::new(&cluster, &all).set(found)).unwrap_or_default();
    Ok(Reply::Backups(set.iter().filter_map(|it| Some((it.volume()?.id.clone(), it.id.clone()))).collect()))
}

/// Reads a backup, and returns the size of its data.
async fn read(
    node: &MemberContext,
    volume: &VolumeId,
    task: StoreTask,
    bytes: Arc<AtomicU64>,
) -> Result<Bytes, OperationError> {
    let drivers = &node.outside.drivers;
    let store = OpenStore::of(&node.cluster(), &drivers.stores, &*drivers.seal).map_err(failed)?;
    match store.run(task, bytes).await {
        Ok(answer) => Ok(answer.data_bytes),
        Err(StoreError::Full { reason }) => Err(OperationError::new(
            ErrorKind::Full(volume.clone()),
            format!(
                "{reason}. If {volume} has a size, a larger `--size` makes room for more data and more files"
            ),
        )),
        Err(error) => Err(store_failed(error)),
    }
}

fn full(volume: &VolumeId, error: &dyn std::error::Error) -> OperationError {
    OperationError::new(ErrorKind::Full(volume.clone()), error_chain(error))
}

fn sender_error(status: &Status) -> OperationError {
    if status.code() == Code::FailedPrecondition {
        return OperationError::new(ErrorKind::SenderFailed, status.message());
    }
    OperationError::unavailable(format_args!(
        "the connection to the old node has failed: {}",
        status.message()
    ))
}

/// A rehearsal must not fill the disk of the project that it copies.
async fn check_room_for_rehearsal(node: &MemberContext, volume: &VolumeId) -> Result<(), NoRoomForCopy> {
    let Some(needed) = node.cluster().space_for_copy(&volume.project, node.identity.node) else {
        return Ok(());
    };
    match node.outside.drivers.volumes.room().await {
        Some(room) if room < needed => Err(NoRoomForCopy { node: node.identity.name.clone(), needed, room }),
        _ => Ok(()),
    }
}
