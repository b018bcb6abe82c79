//! Accepts the connections of nodes that fetch a volume, and passes them to the volumes' supervisor.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use mill_model::{NodeId, VolumeId};
use mill_rpc::v1::mirror_request::Kind;
use mill_rpc::v1::{self, MirrorRequest, MirrorResponse};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::Msg;
use crate::kit::Address;
use crate::rpc::Caller;

/// Batches that are read ahead of the connection.
const BATCHES_WAITING: usize = 2;

/// Time that a node has to name the volume. It does that at once, but its disk may be busy.
const FIRST_MESSAGE_WITHIN: Duration = Duration::from_secs(60);

pub(crate) struct TransferService(pub(crate) Address<Msg>);

/// The sending end of a move.
pub(crate) struct Connection {
    pub(super) peer: NodeId,
    pub(super) requests: Streaming<MirrorRequest>,
    pub(super) answers: mpsc::Sender<Result<MirrorResponse, Status>>,
}

#[tonic::async_trait]
impl v1::transfers_server::Transfers for TransferService {
    type MirrorStream = BoxStream<'static, Result<MirrorResponse, Status>>;

    /// The caller names the volume only after this has returned.
    async fn mirror(
        &self,
        request: Request<Streaming<MirrorRequest>>,
    ) -> Result<Response<Self::MirrorStream>, Status> {
        let Caller(peer) = Caller::of(&request)?;
        let (answers, stream) = mpsc::channel(BATCHES_WAITING);
        let connection = Box::new(Connection { peer, requests: request.into_inner(), answers });
        self.0
            .try_tell(Msg::Connected(connection))
            .map_err(|_| Status::unavailable("its volumes aren't ready"))?;
        Ok(Response::new(ReceiverStream::new(stream).boxed()))
    }
}

impl Connection {
    /// Reads the first message, which names the volume.
    pub(super) async fn identify(mut self: Box<Self>) -> Option<(VolumeId, Box<Self>)> {
        let first = timeout(FIRST_MESSAGE_WITHIN, self.requests.message()).await.ok()?.ok()??;
        if let Some(Kind::Volume(name)) = first.kind
            && let Ok(id) = name.parse()
        {
            return Some((id, self));
        }
        drop(self.answers.send(Err(Status::invalid_argument("the first message names no volume"))).await);
        None
    }
}
