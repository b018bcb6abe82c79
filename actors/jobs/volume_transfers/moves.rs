//! Receives the volumes of a move: pass after pass while their users run, and a last one after these have ended.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes as Buffer;
use mill_drivers::node_drivers::{Drivers as _, NodeDrivers};
use mill_drivers::off_thread;
use mill_drivers::tree::mirror::{Mirror, Original};
use mill_drivers::volumes::Volumes as _;
use mill_fsm::Cluster;
use mill_fsm::transfer::{Transfer, TransferState, TransferStep};
use mill_model::{Bytes, NodeId, Timestamp, VolumeId};
use mill_rpc::v1::mirror_request::Kind;
use mill_rpc::v1::transfers_client::TransfersClient;
use mill_rpc::v1::{MirrorRequest, MirrorResponse};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use super::{Receiver, Setback};
use crate::transfers::LivePasses;

/// The conversation about one volume with its old node.
struct Session {
    volume: VolumeId,
    requests: mpsc::Sender<MirrorRequest>,
    changes: Streaming<MirrorResponse>,
    mirror: Mirror,
}

pub(super) async fn receive<O: NodeDrivers>(
    job: &Receiver<'_, O>,
    transfer: &Transfer,
    from: NodeId,
) -> Result<(), Setback> {
    let (node, timings) = (job.node, &job.node.timings);
    // The users needn't wait while the copy of an earlier attempt is read.
    if transfer.state != TransferState::Copying {
        job.advance(TransferStep::Resume).await?;
    }
    // Data that this node had before an earlier move would be taken for foreign.
    node.until(|cluster| {
        !cluster.leftovers.iter().any(|it| it.node == transfer.to && transfer.has(&it.volume))
    })
    .await;
    let (done, mut sessions) = (node.channels.transfers.begin(job.id).unwrap_or_default(), vec![]);
    for id in transfer.volume_ids() {
        sessions.push(open(job, transfer, &id, from).await?);
    }
    let bytes = || Bytes(done.load(Ordering::Relaxed));
    let has_turn = |cluster: &Arc<Cluster>| {
        cluster.transfers.get(&job.id).is_some_and(|it| it.state == TransferState::Copying)
            || silent_since(cluster, transfer).is_some()
    };
    loop {
        if let Some(paused_at) = silent_since(&node.cluster(), transfer) {
            // Its files are closed then, so that a copy with a size can be unmounted.
            drop(pass(job, sessions, true, &done).await?);
            return job.advance(TransferStep::Complete { paused_at: Some(paused_at), bytes: bytes() }).await;
        }
        match job.transfer().map(|it| it.state) {
            Some(TransferState::Copying) => {
                let mut passes = LivePasses::default();
                while passes.goes_on(timings) {
                    sessions = pass(job, sessions, false, &done).await?;
                }
                job.advance(TransferStep::Copied(bytes())).await?;
            }
            Some(TransferState::Copied) => sessions = pass(job, sessions, false, &done).await?,
            _ => {}
        }
        node.reaches(has_turn, timings.transfer_rest).await;
    }
}

/// The beginning of a transfer's pause, if all users of its volumes have ended.
fn silent_since(cluster: &Cluster, transfer: &Transfer) -> Option<Timestamp> {
    let TransferState::Paused { at } = cluster.transfers.get(&transfer.id)?.state else { return None };
    cluster.transfer_users(transfer).next().is_none().then_some(at)
}

async fn open<O: NodeDrivers>(
    job: &Receiver<'_, O>,
    transfer: &Transfer,
    id: &VolumeId,
    from: NodeId,
) -> Result<Session, Setback> {
    let copy = job.new_copy(transfer, id);
    let directory =
        job.node.outside.drivers().volumes().stage(id, copy).await.map_err(|error| job.failed(&error))?;
    let channel = job.node.peers.bulk_to(from).map_err(|error| Setback::Passing(error.to_string()))?;
    let (requests, stream) = mpsc::channel(1);
    let changes = TransfersClient::new(channel)
        .mirror(ReceiverStream::new(stream))
        .await
        .map_err(|status| broken(&status))?
        .into_inner();
    let session = Session {
        volume: id.clone(),
        requests,
        changes,
        mirror: Mirror::new(&directory, copy.size).map_err(|error| job.failed(&error))?,
    };
    session.ask(Kind::Volume(id.to_string())).await;
    for part in inventory(directory).await.map_err(|error| job.failed(&error))? {
        session.ask(Kind::Inventory(part.into())).await;
    }
    Ok(session)
}

async fn inventory(directory: PathBuf) -> std::io::Result<Vec<Vec<u8>>> {
    let mut copy = Original::at(&directory)?;
    copy.begin_pass(Timestamp::default(), true)?;
    loop {
        match off_thread(move || copy.next_batch().map(|batch| (copy, batch.ends_pass))).await?? {
            (read, true) => return Ok(read.into_inventory()),
            (back, false) => copy = back,
        }
    }
}

/// Returns when the changes of all volumes are on disk.
async fn pass<O: NodeDrivers>(
    job: &Receiver<'_, O>,
    sessions: Vec<Session>,
    is_last: bool,
    done: &AtomicU64,
) -> Result<Vec<Session>, Setback> {
    let mut passed = vec![];
    for mut session in sessions {
        session.ask(Kind::Pass(is_last)).await;
        loop {
            let (changes, mut mirror) = (session.next().await?, session.mirror);
            let apply = move || {
                let progress = mirror.apply(&changes)?;
                if progress.ends_pass {
                    mirror.sync()?;
                }
                Ok((progress, mirror))
            };
            let (progress, back) = off_thread(apply).await.flatten().map_err(|error| match error.kind() {
                std::io::ErrorKind::StorageFull => job.full(&session.volume, &error),
                _ => job.failed(&error),
            })?;
            session.mirror = back;
            done.fetch_add(progress.bytes, Ordering::Relaxed);
            if progress.ends_pass {
                break;
            }
        }
        passed.push(session);
    }
    Ok(passed)
}

impl Session {
    /// If the other node has hung up, [`Self::next`] says why.
    fn ask(&self, kind: Kind) -> impl Future<Output = ()> + use<> {
        let requests = self.requests.clone();
        async move { drop(requests.send(MirrorRequest { kind: Some(kind) }).await) }
    }

    async fn next(&mut self) -> Result<Buffer, Setback> {
        let answer = self.changes.message().await.map_err(|status| broken(&status))?;
        answer
            .map(|answer| answer.changes)
            .ok_or_else(|| Setback::Passing("the old node has hung up".to_owned()))
    }
}

fn broken(status: &Status) -> Setback {
    let reason = status.message().to_owned();
    if status.code() == Code::FailedPrecondition { Setback::Final(reason) } else { Setback::Passing(reason) }
}
