//! Sends the changes of volumes to their standby copies, over one connection for each volume.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::try_join_all;
use mill_drivers_storage::tree::sync::{ChangeLog, CopyIndex, Original};
use mill_drivers_storage::volumes::MountedVolume;
use mill_drivers_system::error_chain;
use mill_drivers_system::files::off_thread;
use mill_fsm::level::RESTORED_MACHINES;
use mill_model::volume::SyncNumber;
use mill_model::{Bytes, NodeId, Timestamp, TransferId, VolumeId};
use mill_rpc::v1::standby_request::Kind as Request;
use mill_rpc::v1::standby_response::Kind as Answer;
use mill_rpc::v1::transfers_client::TransfersClient;
use mill_rpc::v1::{OpenStandby, StandbyRequest, StandbyResponse};
use mill_volume::{OperationError, OperationResult, Reply, SyncOperation};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use super::storage;
use crate::member::MemberContext;

/// The resources of the syncs of one group of volumes.
#[derive(Default)]
pub(super) struct Syncs {
    volumes: Vec<SyncedVolume>,
    /// The move for which `bytes` counts.
    transfer: Option<TransferId>,
    bytes: Arc<AtomicU64>,
}

struct SyncedVolume {
    id: VolumeId,
    stamp: Option<Timestamp>,
    was_synced: bool,
    link: Link,
    /// Empty while the files are open.
    index: CopyIndex,
    /// Open files would keep the volume from being enlarged or replaced, so they are closed between syncs.
    open: Option<(Original, MountedVolume)>,
    /// The changes of the last pass, until they are sent.
    stored: Option<ChangeLog>,
}

struct Link {
    requests: mpsc::Sender<StandbyRequest>,
    answers: Streaming<StandbyResponse>,
}

impl Syncs {
    pub(super) async fn execute(
        &mut self,
        node: &MemberContext,
        operation: SyncOperation,
        are_paused: bool,
    ) -> OperationResult {
        match operation {
            SyncOperation::Check(volumes) => {
                for (id, stamp) in volumes {
                    storage::require(node, &id).await.map_err(|error| unreadable(&id, &error))?;
                    let opened = node.outside.drivers.volumes.open_for_sync(&id, stamp, true).await;
                    opened.map_err(|error| unreadable(&id, &error))?;
                }
            }
            SyncOperation::Connect { to, serial, volumes, synced } => {
                let connect = |(id, stamp)| {
                    let was_synced = synced.contains(&id);
                    SyncedVolume::connect(node, (id, stamp), was_synced, to, serial)
                };
                self.volumes = try_join_all(volumes.into_iter().map(connect)).await?;
            }
            SyncOperation::Pass { is_last, transfer } => {
                if std::mem::replace(&mut self.transfer, transfer) != transfer {
                    self.bytes =
                        transfer.and_then(|id| node.channels.volumes.begin_transfer(id)).unwrap_or_default();
                }
                let passes =
                    try_join_all(self.volumes.iter_mut().map(|it| it.pass(node, is_last, &self.bytes)));
                if are_paused {
                    let limit = node.timings.backup_pause_max;
                    timeout(limit, passes).await.map_err(|_| pause_too_long(limit.as_secs()))??;
                } else {
                    passes.await?;
                }
                return Ok(Reply::Copied(Bytes(self.bytes.load(Ordering::Relaxed))));
            }
            SyncOperation::Flush => {
                _ = try_join_all(self.volumes.iter_mut().map(SyncedVolume::flush)).await?;
            }
            SyncOperation::Seal(number) => {
                let volumes: Vec<_> = self.volumes.iter().map(|it| (it.id.clone(), it.stamp)).collect();
                for (id, stamp) in &volumes {
                    mark(node, id, *stamp, number).await?;
                }
                self.ask_all(Request::Seal).await?;
            }
            SyncOperation::Apply => self.ask_all(Request::Apply).await?,
        }
        Ok(Reply::Done)
    }

    async fn ask_all(&mut self, request: fn(bool) -> Request) -> Result<(), OperationError> {
        try_join_all(self.volumes.iter_mut().map(|volume| volume.link.ask(request(true)))).await.map(drop)
    }
}

impl SyncedVolume {
    async fn connect(
        node: &MemberContext,
        (id, stamp): (VolumeId, Option<Timestamp>),
        was_synced: bool,
        to: NodeId,
        serial: u64,
    ) -> Result<Self, OperationError> {
        let channel = node.peers.bulk_to(to).map_err(OperationError::unavailable)?;
        let (requests, stream) = mpsc::channel(1);
        let answer = TransfersClient::new(channel).standby(ReceiverStream::new(stream)).await;
        let link = Link { requests, answers: answer.map_err(|status| link_error(&status))?.into_inner() };
        let mut volume =
            Self { id, stamp, was_synced, link, index: CopyIndex::default(), open: None, stored: None };
        let (mut original, mounted) = volume.take_files(node).await?;
        // Otherwise a snapshot from the time of the first sync would pass for one of an earlier version.
        if !was_synced && let Some(standby) = node.cluster().standby(&volume.id) {
            mark(node, &volume.id, stamp, SyncNumber { standby: standby.stamp, serial: 0 }).await?;
        }
        volume.link.send(Request::Open(OpenStandby { volume: volume.id.to_string(), serial })).await?;
        while let Answer::Inventory(part) = volume.link.receive().await? {
            original.learn(&part).map_err(|error| unreadable(&volume.id, &error))?;
        }
        Ok(Self { was_synced: true, open: Some((original, mounted)), ..volume })
    }

    async fn take_files(
        &mut self,
        node: &MemberContext,
    ) -> Result<(Original, MountedVolume), OperationError> {
        if let Some(open) = self.open.take() {
            return Ok(open);
        }
        let mounted = node.outside.drivers.volumes.open_for_sync(&self.id, self.stamp, self.was_synced).await;
        let mounted = mounted.map_err(|error| unreadable(&self.id, &error))?;
        let original = Original::reopen(&mounted.path, std::mem::take(&mut self.index));
        Ok((original.map_err(|error| unreadable(&self.id, &error))?, mounted))
    }

    async fn pass(
        &mut self,
        node: &MemberContext,
        is_last: bool,
        bytes: &AtomicU64,
    ) -> Result<(), OperationError> {
        let (mut original, mounted) = self.take_files(node).await?;
        let log = is_last.then(|| node.outside.drivers.volumes.temporary_log()).transpose();
        let mut log = log.map_err(|error| unreadable(&self.id, &error))?;
        let clones = mounted.path.parent().filter(|_| is_last).map(Path::to_owned);
        let mut begins = Some((node.now(), clones));
        loop {
            let beginning = begins.take();
            let step = move || {
                if let Some((now, clones)) = beginning {
                    clones.iter().for_each(|directory| original.clone_into_directory(directory));
                    original.begin_pass(now, is_last)?;
                }
                let batch = original.next_batch()?;
                log.as_mut().map_or(Ok(()), |log| log.append(&batch.changes))?;
                Ok((batch, original, log))
            };
            let batch;
            (batch, original, log) =
                off_thread(step).await.flatten().map_err(|error| unreadable(&self.id, &error))?;
            bytes.fetch_add(batch.changes.len() as u64, Ordering::Relaxed);
            if !is_last {
                self.link.send(Request::Changes(batch.changes.into())).await?;
            }
            if batch.ends_pass {
                break;
            }
        }
        self.open = Some((original, mounted));
        self.stored = log;
        if is_last { Ok(()) } else { self.link.send(Request::EndPass(true)).await }
    }

    async fn flush(&mut self) -> Result<(), OperationError> {
        let Some((mut original, _mounted)) = self.open.take() else { return Ok(()) };
        if let Some(mut log) = self.stored.take() {
            log.rewind().map_err(|error| unreadable(&self.id, &error))?;
            loop {
                let read = move || {
                    let changes =
                        log.read_batch().transpose().or_else(|| original.next_batch_of_clones().transpose());
                    Ok::<_, io::Error>((changes.transpose()?, log, original))
                };
                let changes;
                (changes, log, original) =
                    off_thread(read).await.flatten().map_err(|error| unreadable(&self.id, &error))?;
                let Some(changes) = changes else { break };
                self.link.send(Request::Changes(changes.into())).await?;
            }
            self.link.send(Request::EndPass(true)).await?;
        }
        self.index = original.close();
        Ok(())
    }
}

impl Link {
    /// The other node says nothing meanwhile, unless it fails.
    async fn send(&mut self, request: Request) -> Result<(), OperationError> {
        tokio::select! {
            biased;
            answer = self.answers.message() => Err(answer.map_or_else(|status| link_error(&status), |_| closed())),
            Ok(()) = self.requests.send(StandbyRequest { kind: Some(request) }) => Ok(()),
        }
    }

    async fn receive(&mut self) -> Result<Answer, OperationError> {
        let answer = self.answers.message().await.map_err(|status| link_error(&status))?;
        answer.and_then(|answer| answer.kind).ok_or_else(closed)
    }

    async fn ask(&mut self, request: Request) -> Result<(), OperationError> {
        self.send(request).await?;
        self.receive().await.map(drop)
    }
}

/// Gives data that is still current the number of a sync. While the cluster can be downgraded, nothing would keep that current.
async fn mark(
    node: &MemberContext,
    id: &VolumeId,
    stamp: Option<Timestamp>,
    number: SyncNumber,
) -> Result<(), OperationError> {
    storage::require(node, id).await.map_err(|error| unreadable(id, &error))?;
    if node.cluster().level < RESTORED_MACHINES {
        return Ok(());
    }
    node.outside.drivers.volumes.mark_sync(id, stamp, number).await.map_err(|error| unreadable(id, &error))
}

fn link_error(status: &Status) -> OperationError {
    if status.code() == Code::FailedPrecondition {
        return OperationError::failed(status.message());
    }
    OperationError::unavailable(format_args!(
        "the connection to the standby node has failed: {}",
        status.message()
    ))
}

fn closed() -> OperationError {
    OperationError::unavailable("the standby node has closed the connection")
}

fn unreadable(id: &VolumeId, error: &dyn std::error::Error) -> OperationError {
    OperationError::failed(format_args!("{id} can't be sent: {}", error_chain(error)))
}

fn pause_too_long(seconds: u64) -> OperationError {
    OperationError::failed(format_args!(
        "its last changes take longer than {seconds} s to read, for which its containers are paused"
    ))
}
