//! Serves the API between nodes. Data that only one node has (program output, containers, actors) is requested there,
//! by the same routes that users call, over the connection that the two nodes already have.
//!
//! # Why
//! - **Each request names its caller**, by the number of a token. The other node looks the token up in its own state
//!   and checks it against the same table. So a node only passes requests on, and makes no decision for another node.
//! - **One connection, not one call for each purpose.** Streams, uploads and WebSockets pass through unchanged. No
//!   user request needs a second form for nodes.

use std::sync::Arc;

use axum::body::Body;
use axum::response::Response;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use http::header::{AUTHORIZATION, HOST};
use http::{HeaderValue, Request, StatusCode, Uri, Version};
use http_body_util::BodyExt as _;
use hyper::client::conn::http1;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use mill_actors::monitor::CALLER;
use mill_actors::rpc::{GrpcStream, PARTS_WAITING};
use mill_api::ApiError;
use mill_model::NodeId;
use mill_rpc::v1;
use mill_rpc::v1::api_server::ApiServer;
use tokio::io::copy_bidirectional;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::caller::Caller;
use crate::server::Server;

type Way = dyn Fn(GrpcStream) -> BoxFuture<'static, ()> + Send + Sync;

/// Entry point for requests of other nodes. It is open while the API runs. Clones share the same entry point.
#[derive(Clone, Default)]
pub struct InternodeListener(watch::Sender<Option<Arc<Way>>>);

impl InternodeListener {
    pub(crate) fn open(&self, way: impl Fn(GrpcStream) -> BoxFuture<'static, ()> + Send + Sync + 'static) {
        self.0.send_replace(Some(Arc::new(way)));
    }

    pub(crate) fn close(&self) {
        self.0.send_replace(None);
    }

    /// A service for [`mill_actors::rpc`].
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

impl Server {
    /// Passes a request on to another node, and its answer back: whole, as a stream, or as a connection of another protocol.
    ///
    /// # Errors
    /// That node doesn't answer.
    pub(crate) async fn pass_on(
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
