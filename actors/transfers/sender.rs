//! Sends the data of a volume to the node that it moves to.

use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use mill_drivers::node_drivers::{Drivers as _, NodeDrivers};
use mill_drivers::tree::mirror::Original;
use mill_drivers::volumes::Volumes as _;
use mill_drivers::{error_chain, off_thread};
use mill_model::{NodeId, VolumeId};
use mill_rpc::v1::mirror_request::Kind;
use mill_rpc::v1::{self, MirrorRequest, MirrorResponse};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::member::MemberContext;
use crate::rpc::Caller;

/// Batches that are read ahead of the connection.
const BATCHES_WAITING: usize = 2;

pub(crate) struct VolumeSender<O>(pub(crate) Arc<MemberContext<O>>);

type Answers = mpsc::Sender<Result<MirrorResponse, Status>>;

#[tonic::async_trait]
impl<O: NodeDrivers> v1::transfers_server::Transfers for VolumeSender<O> {
    type MirrorStream = BoxStream<'static, Result<MirrorResponse, Status>>;

    async fn mirror(
        &self,
        request: Request<Streaming<MirrorRequest>>,
    ) -> Result<Response<Self::MirrorStream>, Status> {
        let (Caller(caller), node) = (Caller::of(&request)?, Arc::clone(&self.0));
        let (answers, stream) = mpsc::channel(BATCHES_WAITING);
        // It ends when the other node hangs up.
        tokio::spawn(async move {
            if let Err(status) = send(&node, caller, request.into_inner(), &answers).await {
                drop(answers.send(Err(status)).await);
            }
        });
        Ok(Response::new(ReceiverStream::new(stream).boxed()))
    }
}

async fn send<O: NodeDrivers>(
    node: &MemberContext<O>,
    caller: NodeId,
    mut requests: Streaming<MirrorRequest>,
    answers: &Answers,
) -> Result<(), Status> {
    let Some(MirrorRequest { kind: Some(Kind::Volume(id)) }) = requests.message().await? else {
        return Err(Status::invalid_argument("the first message names no volume"));
    };
    let id: VolumeId = id.parse().map_err(|_| Status::invalid_argument("this names no volume"))?;
    let is_moved = |cluster: &Arc<mill_fsm::Cluster>| {
        cluster.transfer_of(&id).is_some_and(|it| it.from() == Some(node.identity.node) && it.to == caller)
    };
    // The caller may have heard of it a moment earlier.
    let cluster = node.reaches(is_moved, node.timings.ask_deadline).await;
    let stamp = cluster.and_then(|cluster| Some(cluster.volumes.get(&id)?.stamp()));
    let stamp = stamp.ok_or_else(|| Status::unavailable("this node knows of no such move"))?;
    let failed = |error: &dyn std::error::Error| {
        Status::failed_precondition(format!("{} can't read {id}: {}", node.identity.name, error_chain(error)))
    };
    let mounted = node.outside.drivers().volumes().open(&id, stamp).await.map_err(|error| failed(&error))?;
    let mut original = Original::at(&mounted.path).map_err(|error| failed(&error))?;
    while let Some(request) = requests.message().await? {
        let is_last = match request.kind {
            Some(Kind::Inventory(part)) => {
                original.learn(&part).map_err(|error| failed(&error))?;
                continue;
            }
            Some(Kind::Pass(is_last)) => is_last,
            _ => return Err(Status::invalid_argument("this is neither an inventory nor a pass")),
        };
        let mut begins = Some(node.now());
        loop {
            let now = begins.take();
            let step = move || {
                now.map_or(Ok(()), |now| original.begin_pass(now, is_last))?;
                Ok((original.next_batch()?, original))
            };
            let (batch, back) = off_thread(step).await.flatten().map_err(|error| failed(&error))?;
            original = back;
            answers
                .send(Ok(MirrorResponse { changes: batch.changes.into() }))
                .await
                .map_err(|_| Status::cancelled("the caller has left"))?;
            if batch.ends_pass {
                break;
            }
        }
    }
    Ok(())
}
