//! Serves the requests of other nodes: gRPC over [`mill_drivers_network::net`].
//!
//! - owns: the port for other nodes, and their connections
//! - messages from: its own task
//! - fails when: the port can't be listened on
//! - restarted by: the node's root, without limit; other nodes call again
//!
//! The services belong to the other actors. [`Peers`] makes the calls to other nodes.

mod peers;
mod stream;
#[cfg(test)]
mod tests;
mod watchdog;

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use mill_drivers_network::net::{ListenAddress, Listener, Net, NetError, Stream};
use mill_fsm::Cluster;
use mill_model::{NodeId, Timings};
use serde_json::{Value, json};
use strum::IntoStaticStr;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::service::{InterceptorLayer, Routes};
use tonic::transport::Server;
use tonic::transport::server::Connected;
use tonic::{Request, Status};
use tracing::{debug, warn};

pub use peers::{Peers, Unknown};
pub use stream::{GrpcStream, PARTS_WAITING};
use watchdog::{HTTP2_PING_TIMEOUT, Watchdog};

use crate::kit::{Actor, ActorContext, Crash, TaskHandle, TaskPanicked};

/// Port on which every node listens for the others (docs/architecture.md).
pub const PORT: u16 = 4401;

/// One message between nodes: the longest entry of the log, and what lies around it.
pub const MESSAGE_BYTES_MAX: usize = mill_wal::ENTRY_BYTES_MAX + (64 << 10);

/// Callers that may be proving who they are at a time: all nodes of a large cluster after a restart, and no flood.
const GREETINGS_MAX: usize = 64;

/// Bytes that a caller may have on their way in one call: what a line of a gigabit with 30 ms holds.
const WINDOW_BYTES: u32 = 4 << 20;

/// Messages to the gossip actor.
#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Msg {
    /// The server has ended unexpectedly and answers no more requests.
    Ended(Result<Result<(), tonic::transport::Error>, TaskPanicked>),
}

#[derive(Clone)]
pub struct Args {
    /// Network through which nodes are reached.
    pub net: Arc<dyn Net>,
    pub at: ListenAddress,
    pub routes: Routes,
    /// The state: who was removed from the cluster is told so, whatever it asks.
    pub cluster: watch::Receiver<Arc<Cluster>>,
    /// Multiplies the timeouts of connections.
    pub congestion_factor: watch::Receiver<u32>,
}

/// Answers other nodes.
pub struct Rpc {
    at: SocketAddr,
    _serving: TaskHandle,
}

impl Actor for Rpc {
    type Msg = Msg;
    type Args = Args;

    async fn start(ctx: &ActorContext<Self>, args: Args) -> Result<Self, Crash> {
        let Args { net, at, routes, cluster, congestion_factor } = args;
        let listener = net.listen(at).await.map_err(Crash::external)?;
        let (met, callers) = mpsc::channel(GREETINGS_MAX);
        let timings = Arc::clone(ctx.timings());
        let serve = async move {
            // Each connection has a task of its own, and must not outlive this one.
            let over = CancellationToken::new();
            let _ends = over.clone().drop_guard();
            let server = Server::builder()
                .http2_keepalive_interval(Some(timings.peer_ping))
                .http2_keepalive_timeout(Some(HTTP2_PING_TIMEOUT))
                .initial_stream_window_size(WINDOW_BYTES)
                .layer(InterceptorLayer::new(move |request: Request<()>| {
                    Caller::of(&request)?.belongs_to(&cluster.borrow())?;
                    Ok(request)
                }))
                .add_routes(routes)
                .serve_with_incoming(ReceiverStream::new(callers).map(Ok::<_, NetError>));
            // The first never ends by itself.
            tokio::select! {
                () = take_in(listener, &timings, &congestion_factor, &over, met) => Ok(()),
                ended = server => ended,
            }
        };
        let serving = ctx.spawn_task("serve", serve, Msg::Ended);
        Ok(Self { at: at.at(), _serving: serving })
    }

    async fn handle(&mut self, _: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        match msg {
            Msg::Ended(ended) => {
                ended??;
                Err(Crash::because("the server for other nodes has ended"))
            }
        }
    }

    fn observe(&self) -> Value {
        json!({ "listens": self.at })
    }
}

/// Takes callers in, and has each prove who it is while the next one comes.
async fn take_in(
    mut listener: Box<dyn Listener>,
    timings: &Timings,
    congestion_factor: &watch::Receiver<u32>,
    over: &CancellationToken,
    met: mpsc::Sender<NodeConnection>,
) {
    let mut greetings = FuturesUnordered::new();
    loop {
        tokio::select! {
            taken = listener.accept(), if greetings.len() < GREETINGS_MAX => match taken {
                Ok(greeting) => {
                    let deadline = timings.peer_connect_deadline * *congestion_factor.borrow();
                    greetings.push(tokio::time::timeout(deadline, greeting));
                }
                Err(error) => {
                    warn!(%error, "failed to accept a connection from a node");
                    tokio::time::sleep(timings.accept_rest).await;
                }
            },
            Some(greeted) = greetings.next() => match greeted {
                // Refused only when the server has ended.
                Ok(Ok((node, stream))) => {
                    let silence = timings.peer_ping + timings.peer_silence;
                    let stream = Watchdog::new(stream, silence, congestion_factor.clone());
                    let over = Box::pin(over.clone().cancelled_owned());
                    drop(met.send(NodeConnection { node, stream, over }).await);
                }
                Ok(Err(error)) => debug!(%error, "a caller is refused"),
                Err(_) => debug!("a caller didn't say who it is"),
            },
        }
    }
}

/// Calling node, stored in the extensions of every request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Caller(pub NodeId);

impl Caller {
    /// Returns the sender of a request.
    ///
    /// # Errors
    /// The sender is unknown: the request didn't come through this actor.
    pub fn of<T>(request: &Request<T>) -> Result<Self, Status> {
        let caller = request.extensions().get::<Self>().copied();
        caller.ok_or_else(|| Status::unauthenticated("the caller is unknown"))
    }

    /// Checks that the cluster hasn't removed the node. A removed node's certificate may stay valid for a long time.
    ///
    /// # Errors
    /// The node was removed.
    pub fn belongs_to(self, cluster: &Cluster) -> Result<(), Status> {
        match cluster.was_removed(self.0) {
            true => Err(Status::permission_denied(format!("node {} was removed from the cluster", self.0))),
            false => Ok(()),
        }
    }
}

/// A connection of a node, for as long as the room lives.
struct NodeConnection {
    node: NodeId,
    stream: Watchdog<Box<dyn Stream>>,
    over: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl Connected for NodeConnection {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        Caller(self.node)
    }
}

impl AsyncRead for NodeConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.over.as_mut().poll(context) {
            Poll::Ready(()) => Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into())),
            Poll::Pending => Pin::new(&mut self.stream).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for NodeConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
