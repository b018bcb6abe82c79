//! Serves the API between nodes. Data that only one node has (program output, containers, actors) is requested there,
//! by the same routes that users call, over the connection that the two nodes already have.
//!
//! # Why
//! - **Each request names its caller**, by the number of a token. The other node looks the token up in its own state
//!   and checks it against the same table. So a node only passes requests on, and makes no decision for another node.
//! - **One connection, not one call for each purpose.** Streams, uploads and WebSockets pass through unchanged. No
//!   user request needs a second form for nodes.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _};
use http::header::{AUTHORIZATION, HOST};
use http::{HeaderValue, Request, StatusCode, Uri, Version};
use http_body_util::BodyExt as _;
use hyper::client::conn::http1;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use mill_api::client::Dial;
use mill_api::{Api, ApiError, ClientError, Code};
use mill_model::{NodeId, Timings};
use mill_rpc::v1;
use mill_rpc::v1::api_client::ApiClient;
use mill_rpc::v1::api_server::ApiServer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf, copy_bidirectional};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::StreamReader;
use tokio_util::sync::PollSender;
use tonic::{Status, Streaming};

use crate::backend::Backend;
use crate::http::caller::{CALLER, Caller};
use crate::http::server::Server;
use crate::rpc::Peers;

/// Bytes in one part: a few of them are on their way at a time, of which a terminal and a log want little.
const PART_BYTES_MAX: usize = 64 << 10;

/// Parts that wait for the line.
const PARTS_WAITING: usize = 4;

type Way = dyn Fn(GrpcStream) -> BoxFuture<'static, ()> + Send + Sync;

/// Entry point for requests of other nodes. It is open while the API runs. Clones share the same entry point.
#[derive(Clone, Default)]
pub struct InternodeListener(watch::Sender<Option<Arc<Way>>>);

impl InternodeListener {
    pub(in crate::http) fn open(
        &self,
        way: impl Fn(GrpcStream) -> BoxFuture<'static, ()> + Send + Sync + 'static,
    ) {
        self.0.send_replace(Some(Arc::new(way)));
    }

    pub(in crate::http) fn close(&self) {
        self.0.send_replace(None);
    }

    /// A service for [`crate::rpc`].
    pub fn server(self) -> ApiServer<Service> {
        ApiServer::new(Service(self))
    }
}

/// Lets other nodes in.
pub struct Service(InternodeListener);

#[tonic::async_trait]
impl v1::api_server::Api for Service {
    type ConverseStream = BoxStream<'static, Result<v1::ConverseResponse, Status>>;

    async fn converse(
        &self,
        request: tonic::Request<Streaming<v1::ConverseRequest>>,
    ) -> Result<tonic::Response<Self::ConverseStream>, Status> {
        let way = self.0.0.borrow().clone();
        let way = way.ok_or_else(|| Status::unavailable("the node's API is starting"))?;
        let heard = request.into_inner().map(|said| said.map(|v1::ConverseRequest { part }| part));
        let (said, out) = mpsc::channel(PARTS_WAITING);
        // It ends when the other node hangs up.
        tokio::spawn(way(GrpcStream::new(heard, said)));
        let out = ReceiverStream::new(out).map(|part| Ok(v1::ConverseResponse { part }));
        Ok(tonic::Response::new(out.boxed()))
    }
}

/// Bytes both ways, over a call between nodes.
pub(in crate::http) struct GrpcStream {
    heard: StreamReader<BoxStream<'static, io::Result<Bytes>>, Bytes>,
    said: PollSender<Bytes>,
}

impl GrpcStream {
    fn new(
        heard: impl futures::Stream<Item = Result<Bytes, Status>> + Send + 'static,
        said: mpsc::Sender<Bytes>,
    ) -> Self {
        let heard = heard.map(|part| part.map_err(io::Error::other)).boxed();
        Self { heard: StreamReader::new(heard), said: PollSender::new(said) }
    }

    async fn dial(peers: Peers, node: NodeId) -> io::Result<Self> {
        let channel = peers.to(node).map_err(io::Error::other)?;
        let (said, out) = mpsc::channel(PARTS_WAITING);
        let out = ReceiverStream::new(out).map(|part| v1::ConverseRequest { part });
        let heard = ApiClient::new(channel).converse(out).await.map_err(io::Error::other)?.into_inner();
        Ok(Self::new(heard.map(|heard| heard.map(|v1::ConverseResponse { part }| part)), said))
    }
}

impl AsyncRead for GrpcStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.heard).poll_read(context, buffer)
    }
}

impl AsyncWrite for GrpcStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let gone = |_| io::Error::from(io::ErrorKind::BrokenPipe);
        ready!(self.said.poll_reserve(context)).map_err(gone)?;
        let part = bytes.get(..PART_BYTES_MAX).unwrap_or(bytes);
        self.said.send_item(Bytes::copy_from_slice(part)).map_err(gone)?;
        Poll::Ready(Ok(part.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.said.close();
        Poll::Ready(Ok(()))
    }
}

impl<B: Backend> Server<B> {
    /// The API of another node, asked in this one's own name.
    ///
    /// # Errors
    /// It was given up, or this node knows no others.
    pub(in crate::http) fn api_of(&self, node: NodeId) -> Result<Api, ApiError> {
        self.api_for(node, HeaderValue::from_static("local"))
    }

    /// The same in the name of a caller, as [`Caller::passed_on`] gives it.
    pub(in crate::http) fn api_for(&self, node: NodeId, caller: HeaderValue) -> Result<Api, ApiError> {
        let peers = self.peers_to(node)?;
        let dial: Dial = Arc::new(move || {
            let peers = peers.clone();
            async move { GrpcStream::dial(peers, node).await.map(|line| Box::new(line) as _) }.boxed()
        });
        let name = self.view(&self.cluster()).node_name(node);
        Ok(Api::inside(name.to_string(), dial, (CALLER, caller)).with_tempo(Timings::clone(&self.timings)))
    }

    fn peers_to(&self, node: NodeId) -> Result<Peers, ApiError> {
        let known = self.peers.borrow().clone().filter(|_| !self.down().contains(&node));
        known.ok_or_else(|| self.silent(node, "it doesn't answer the others either"))
    }

    /// Returns what to tell the caller when a call to another node has failed.
    pub(in crate::http) fn refusal_of(&self, node: NodeId, error: ClientError) -> ApiError {
        match error {
            ClientError::Refused(refused) => *refused,
            other => self.silent(node, &other.to_string()),
        }
    }

    /// Another node gives no answer.
    fn silent(&self, node: NodeId, why: &str) -> ApiError {
        let name = self.view(&self.cluster()).node_name(node);
        ApiError::new(Code::Unavailable, format!("{name} doesn't answer"))
            .because(why)
            .hint("only that node can tell; `mill nodes` shows whether it is there")
    }

    /// Passes a request on to another node, and its answer back: whole, as a stream, or as a connection of another protocol.
    ///
    /// # Errors
    /// That node doesn't answer.
    pub(in crate::http) async fn pass_on(
        &self,
        caller: &Caller,
        node: NodeId,
        request: Request<Body>,
    ) -> Result<Response, ApiError> {
        let peers = self.peers_to(node)?;
        let failed = |error: &dyn std::error::Error| self.silent(node, &error.to_string());
        let dialled =
            tokio::time::timeout(self.timings.api_connect_deadline, GrpcStream::dial(peers, node)).await;
        let line = dialled.map_err(|error| failed(&error))?.map_err(|error| failed(&error))?;
        let (mut sender, connection) =
            http1::handshake(TokioIo::new(line)).await.map_err(|error| failed(&error))?;
        // It ends with the answer's body.
        tokio::spawn(connection.with_upgrades());
        let (request, ours) = addressed(caller, request);
        let mut response = sender.send_request(request).await.map_err(|error| failed(&error))?;
        if let (StatusCode::SWITCHING_PROTOCOLS, Some(ours)) = (response.status(), ours) {
            tokio::spawn(join(ours, hyper::upgrade::on(&mut response)));
        }
        // A connection whose sender is dropped takes no more of the answer.
        let held = move |frame| {
            let _held = &sender;
            frame
        };
        Ok(response.map(|body| Body::new(body.map_frame(held))))
    }
}

/// The request as it goes from node to node, and what becomes of its connection if the protocol is switched.
fn addressed(caller: &Caller, request: Request<Body>) -> (Request<Body>, Option<OnUpgrade>) {
    let (mut parts, body) = request.into_parts();
    let ours = parts.extensions.remove::<OnUpgrade>();
    parts.extensions.clear();
    parts.version = Version::HTTP_11;
    parts.uri = parts.uri.path_and_query().cloned().map_or_else(Uri::default, Uri::from);
    parts.headers.remove(AUTHORIZATION);
    parts.headers.insert(HOST, HeaderValue::from_static("node.mill.internal"));
    parts.headers.insert(CALLER, caller.passed_on());
    (Request::from_parts(parts, body), ours)
}

/// Carries what both ends of a switched connection say, until one hangs up.
async fn join(ours: OnUpgrade, theirs: OnUpgrade) {
    let (Ok(ours), Ok(theirs)) = tokio::join!(ours, theirs) else { return };
    // If the connection is cut, each side notices at its own end.
    let _ = copy_bidirectional(&mut TokioIo::new(ours), &mut TokioIo::new(theirs)).await;
}
