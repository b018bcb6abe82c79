//! Calls other nodes: one connection to each, made when it is needed and kept.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use hyper_util::rt::TokioIo;
use mill_drivers_network::net::{Net, NetError, Stream};
use mill_fsm::Cluster;
use mill_model::{NodeId, Timings};
use thiserror::Error;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::codegen::Service;
use tonic::codegen::http::Uri;
use tonic::transport::{Channel, Endpoint};

use super::PORT;
use super::watchdog::{HTTP2_PING_TIMEOUT, Watchdog};

/// Ways to other nodes. Clones are the same.
#[derive(Clone)]
pub struct Peers(Arc<Inner>);

struct Inner {
    dial: Arc<Dial>,
    /// Address at which other nodes reach this node.
    here: IpAddr,
    cluster: watch::Receiver<Arc<Cluster>>,
    congestion_factor: watch::Receiver<u32>,
    timings: Arc<Timings>,
    known: Mutex<BTreeMap<NodeId, PeerConnection>>,
}

/// Data about another node that isn't in the state.
#[derive(Default)]
struct PeerConnection {
    /// Address that the node itself reported, used as long as the state has none.
    said: Option<IpAddr>,
    channel: Option<(IpAddr, Channel)>,
}

type Dial = dyn Fn(NodeId, SocketAddr) -> BoxFuture<'static, Result<Box<dyn Stream>, NetError>> + Send + Sync;

/// Error for a number that belongs to no node, or for a node whose address isn't known yet.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("the address of node {node} is unknown")]
pub struct Unknown {
    pub node: NodeId,
}

impl Peers {
    /// The ways of a node that others reach at `here`.
    pub fn new(
        net: Arc<dyn Net>,
        here: IpAddr,
        cluster: watch::Receiver<Arc<Cluster>>,
        congestion_factor: watch::Receiver<u32>,
        timings: Arc<Timings>,
    ) -> Self {
        let (deadline, again) = (timings.peer_connect_deadline, timings.peer_rest);
        let congestion = congestion_factor.clone();
        let dial = move |node, at| {
            let net = net.clone();
            let factor = *congestion.borrow();
            async move {
                match timeout(deadline * factor, dial(&*net, node, at, again * factor)).await {
                    Ok(dialled) => dialled,
                    Err(_) => {
                        Err(NetError::Io { doing: "reach", at, source: io::ErrorKind::TimedOut.into() })
                    }
                }
            }
            .boxed()
        };
        Self(Arc::new(Inner {
            dial: Arc::new(dial),
            here,
            cluster,
            congestion_factor,
            timings,
            known: Mutex::default(),
        }))
    }

    /// Address at which other nodes reach this node.
    pub fn here(&self) -> IpAddr {
        self.0.here
    }

    /// A node has called and says where it is.
    pub fn heard(&self, node: NodeId, at: IpAddr) {
        let mut known = self.0.known.lock().unwrap_or_else(PoisonError::into_inner);
        known.entry(node).or_default().said = Some(at);
    }

    /// Returns the channel to a node. Nothing is sent before the channel is used.
    ///
    /// # Errors
    /// The node's address is unknown.
    pub fn to(&self, node: NodeId) -> Result<Channel, Unknown> {
        let cluster = Arc::clone(&self.0.cluster.borrow());
        let mut all = self.0.known.lock().unwrap_or_else(PoisonError::into_inner);
        // Of a cluster without this one nothing is known yet.
        if cluster.is_bootstrapped() {
            all.retain(|node, _| !cluster.was_removed(*node));
        }
        let agreed = cluster.nodes.get(&node).map(mill_fsm::Node::address);
        let known = all.entry(node).or_default();
        let at = agreed.or(known.said).ok_or(Unknown { node })?;
        if let Some((_, channel)) = known.channel.as_ref().filter(|(there, _)| *there == at) {
            return Ok(channel.clone());
        }
        let channel = self.connect_with(node, at, self.0.timings.peer_silence);
        known.channel = Some((at, channel.clone()));
        Ok(channel)
    }

    /// Returns a channel with a connection of its own, for so much data that the log's messages would wait behind it.
    ///
    /// # Errors
    /// The node's address is unknown.
    pub fn bulk_to(&self, node: NodeId) -> Result<Channel, Unknown> {
        let at =
            self.0.cluster.borrow().nodes.get(&node).map(mill_fsm::Node::address).ok_or(Unknown { node })?;
        // On a slow line the answer to a ping waits behind a window full of data.
        Ok(self.connect_with(node, at, self.0.timings.pull_stalled_after))
    }

    fn connect_with(&self, node: NodeId, at: IpAddr, silence: Duration) -> Channel {
        let connector = Connector {
            dial: Arc::clone(&self.0.dial),
            node,
            at: SocketAddr::new(at, PORT),
            silence: self.0.timings.peer_ping + silence,
            congestion_factor: self.0.congestion_factor.clone(),
        };
        Endpoint::from_static("http://node.mill.internal")
            .http2_keep_alive_interval(self.0.timings.peer_ping)
            .keep_alive_timeout(HTTP2_PING_TIMEOUT)
            .keep_alive_while_idle(true)
            .connect_with_connector_lazy(connector)
    }
}

/// Calls a node, and again after each pause while the calls before go on: the first answer counts. The kernel repeats a first
/// packet that was lost only after a second (RFC 6298 §2.1), and the first to a node that joins mostly is: its end of the mesh
/// isn't up yet. RFC 8305 §5 does the same for several addresses. The pause doubles, so that an overloaded node
/// gets few extra TLS handshakes.
async fn dial(
    net: &dyn Net,
    node: NodeId,
    at: SocketAddr,
    mut pause: Duration,
) -> Result<Box<dyn Stream>, NetError> {
    let mut calls = FuturesUnordered::from_iter([net.dial(node, at)]);
    loop {
        tokio::select! {
            Some(answer) = calls.next() => return answer,
            () = sleep(pause) => calls.push(net.dial(node, at)),
        }
        pause *= 2;
    }
}

struct Connector {
    dial: Arc<Dial>,
    node: NodeId,
    at: SocketAddr,
    silence: Duration,
    congestion_factor: watch::Receiver<u32>,
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Watchdog<Box<dyn Stream>>>;
    type Error = NetError;
    type Future = BoxFuture<'static, Result<Self::Response, NetError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), NetError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let dialling = (self.dial)(self.node, self.at);
        let silence = self.silence;
        let congestion_factor = self.congestion_factor.clone();
        async move { Ok(TokioIo::new(Watchdog::new(dialling.await?, silence, congestion_factor))) }.boxed()
    }
}
