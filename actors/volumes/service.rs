//! Accepts the connections of nodes that fetch a volume or sync a standby copy, and passes them to the volumes' supervisor.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use mill_model::{NodeId, VolumeId};
use mill_rpc::v1::{
    self, MirrorRequest, MirrorResponse, StandbyRequest, StandbyResponse, mirror_request, standby_request,
};
use mill_volume::Activity;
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

pub struct TransferService(pub Address<Msg>);

pub enum Connection {
    /// The sending end of a move.
    Mirror(Streams<MirrorRequest, MirrorResponse>),
    /// The receiving end of syncs.
    Standby(Streams<StandbyRequest, StandbyResponse>),
}

pub struct Streams<Q, A> {
    peer: NodeId,
    pub(super) requests: Streaming<Q>,
    pub(super) answers: mpsc::Sender<Result<A, Status>>,
}

/// A connection with its volume, and the activity that serves it.
pub(crate) type IdentifiedConnection = (VolumeId, Activity, Box<Connection>);

type Answers<A> = BoxStream<'static, Result<A, Status>>;

#[tonic::async_trait]
impl v1::transfers_server::Transfers for TransferService {
    type MirrorStream = Answers<MirrorResponse>;
    type StandbyStream = Answers<StandbyResponse>;

    async fn mirror(
        &self,
        request: Request<Streaming<MirrorRequest>>,
    ) -> Result<Response<Self::MirrorStream>, Status> {
        self.accept(request, Connection::Mirror)
    }

    async fn standby(
        &self,
        request: Request<Streaming<StandbyRequest>>,
    ) -> Result<Response<Self::StandbyStream>, Status> {
        self.accept(request, Connection::Standby)
    }
}

impl TransferService {
    /// The caller names the volume only after this has returned.
    fn accept<Q, A: Send + 'static>(
        &self,
        request: Request<Streaming<Q>>,
        connection: fn(Streams<Q, A>) -> Connection,
    ) -> Result<Response<Answers<A>>, Status> {
        let Caller(peer) = Caller::of(&request)?;
        let (answers, stream) = mpsc::channel(BATCHES_WAITING);
        let connection = Box::new(connection(Streams { peer, requests: request.into_inner(), answers }));
        self.0
            .try_tell(Msg::Connected(connection))
            .map_err(|_| Status::unavailable("its volumes aren't ready"))?;
        Ok(Response::new(ReceiverStream::new(stream).boxed()))
    }
}

impl Connection {
    /// Reads the first message, which names the volume.
    pub(super) async fn identify(mut self: Box<Self>) -> Option<IdentifiedConnection> {
        let (id, activity) = match &mut *self {
            Self::Mirror(streams) => {
                streams
                    .read_first(|first, peer| match first.kind? {
                        mirror_request::Kind::Volume(name) => {
                            Some((name.parse().ok()?, Activity::Send(peer)))
                        }
                        _ => None,
                    })
                    .await?
            }
            Self::Standby(streams) => {
                streams
                    .read_first(|first, peer| match first.kind? {
                        standby_request::Kind::Open(open) => {
                            Some((open.volume.parse().ok()?, Activity::KeepStandby(peer, open.serial)))
                        }
                        _ => None,
                    })
                    .await?
            }
        };
        Some((id, activity, self))
    }
}

impl<Q, A> Streams<Q, A> {
    async fn read_first<T>(&mut self, read: impl FnOnce(Q, NodeId) -> Option<T>) -> Option<T> {
        let first = timeout(FIRST_MESSAGE_WITHIN, self.requests.message()).await.ok()?.ok()??;
        let found = read(first, self.peer);
        if found.is_none() {
            drop(self.answers.send(Err(Status::invalid_argument("the first message names no volume"))).await);
        }
        found
    }
}
