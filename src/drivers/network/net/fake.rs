//! Nodes of one process, and what lies between them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt as _;
use mill_model::{NodeId, TlsKeyPin};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf, duplex};
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use super::{Credentials, Datagrams, Handshake, ListenAddress, Listener, Net, NetError, Stream};

/// Bytes on their way in one direction: what a socket holds.
const WINDOW_BYTES: usize = 64 << 10;

/// Connections that wait to be taken in: a socket's backlog.
const BACKLOG: usize = 128;

/// Simulated network between the nodes of a test. Clones share state.
#[derive(Debug, Clone, Default)]
pub struct FakeNetwork(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    listening: BTreeMap<SocketAddr, mpsc::Sender<(NodeId, FakeStream)>>,
    mailboxes: BTreeMap<SocketAddr, Mailbox>,
    /// Those who hear only each other.
    apart: BTreeSet<NodeId>,
    /// Pairs that don't hear each other, the lower id first.
    links: BTreeSet<[NodeId; 2]>,
    connections: Vec<Connection>,
    delay: Duration,
}

/// Receiver of the datagrams for one address.
#[derive(Debug)]
struct Mailbox {
    whose: Me,
    datagrams: mpsc::Sender<(Vec<u8>, SocketAddr)>,
}

/// Id of the node that a machine is; `None` until it is one.
type Me = Arc<Mutex<Option<NodeId>>>;

#[derive(Debug)]
struct Connection {
    between: [NodeId; 2],
    cut: CancellationToken,
}

impl Inner {
    fn are_apart(&self, one: NodeId, other: NodeId) -> bool {
        let is_split = self.apart.contains(&one) != self.apart.contains(&other);
        is_split || self.links.contains(&[one.min(other), one.max(other)])
    }
}

impl FakeNetwork {
    /// The network of another machine on it.
    pub fn machine(&self) -> FakeNet {
        FakeNet { network: self.clone(), me: Arc::default() }
    }

    /// Separates these nodes from all others: from now on they reach only each other. Open connections between the
    /// two sides are cut.
    pub fn split(&self, nodes: impl IntoIterator<Item = NodeId>) {
        let mut inner = self.lock();
        inner.apart = nodes.into_iter().collect();
        let Inner { apart, connections, .. } = &mut *inner;
        for connection in &*connections {
            if apart.contains(&connection.between[0]) != apart.contains(&connection.between[1]) {
                connection.cut.cancel();
            }
        }
        connections.retain(|connection| !connection.cut.is_cancelled());
    }

    /// Cuts the way between two nodes. Others reach both.
    pub fn cut_link(&self, one: NodeId, other: NodeId) {
        let mut inner = self.lock();
        inner.links.insert([one.min(other), one.max(other)]);
        let Inner { links, connections, .. } = &mut *inner;
        let is_cut = |[one, other]: [NodeId; 2]| links.contains(&[one.min(other), one.max(other)]);
        connections.iter().filter(|connection| is_cut(connection.between)).for_each(|it| it.cut.cancel());
        connections.retain(|connection| !connection.cut.is_cancelled());
    }

    /// All hear all again.
    pub fn heal(&self) {
        let mut inner = self.lock();
        inner.apart.clear();
        inner.links.clear();
    }

    /// To connect takes this long.
    pub fn slow_down(&self, delay: Duration) {
        self.lock().delay = delay;
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        locked(&self.0)
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A machine's network. Clones are the same machine.
#[derive(Debug, Clone)]
pub struct FakeNet {
    network: FakeNetwork,
    me: Me,
}

impl FakeNet {
    /// Returns the network that the machine is on.
    pub const fn network(&self) -> &FakeNetwork {
        &self.network
    }
}

impl Default for FakeNet {
    /// Creates a machine that no other machine can reach.
    fn default() -> Self {
        FakeNetwork::default().machine()
    }
}

#[async_trait]
impl Net for FakeNet {
    fn set_credentials(&self, credentials: &Credentials) -> Result<(), NetError> {
        *locked(&self.me) = Some(credentials.node);
        Ok(())
    }

    fn pin(&self, _: BTreeMap<NodeId, TlsKeyPin>) {
        // No node of a test impersonates another.
    }

    async fn listen(&self, place: ListenAddress) -> Result<Box<dyn Listener>, NetError> {
        let at = place.at();
        let (sender, calls) = mpsc::channel(BACKLOG);
        let mut inner = self.network.lock();
        if inner.listening.get(&at).is_some_and(|other| !other.is_closed()) {
            return Err(NetError::io("listen at", at)(io::ErrorKind::AddrInUse.into()));
        }
        inner.listening.insert(at, sender);
        Ok(Box::new(FakeListener { calls }))
    }

    async fn datagrams(&self, place: ListenAddress) -> Result<Arc<dyn Datagrams>, NetError> {
        let at = place.at();
        let (sender, datagrams) = mpsc::channel(BACKLOG);
        let mailbox = Mailbox { whose: Arc::clone(&self.me), datagrams: sender };
        self.network.lock().mailboxes.insert(at, mailbox);
        Ok(Arc::new(FakeDatagrams { at, net: self.clone(), datagrams: tokio::sync::Mutex::new(datagrams) }))
    }

    async fn dial(&self, node: NodeId, at: SocketAddr) -> Result<Box<dyn Stream>, NetError> {
        let me = locked(&self.me).ok_or(NetError::Nobody)?;
        let delay = self.network.lock().delay;
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        let mut inner = self.network.lock();
        let refused = |kind: io::ErrorKind| NetError::io("reach", at)(kind.into());
        if inner.are_apart(me, node) {
            return Err(refused(io::ErrorKind::HostUnreachable));
        }
        let (near, far) = duplex(WINDOW_BYTES);
        let cut = CancellationToken::new();
        let stream = |stream| FakeStream { stream, cut: Box::pin(cut.clone().cancelled_owned()) };
        let taken = inner.listening.get(&at).and_then(|there| there.try_send((me, stream(far))).ok());
        taken.ok_or_else(|| refused(io::ErrorKind::ConnectionRefused))?;
        let near = stream(near);
        inner.connections.push(Connection { between: [me, node], cut });
        Ok(Box::new(near))
    }
}

/// Takes connections in.
#[derive(Debug)]
struct FakeListener {
    calls: mpsc::Receiver<(NodeId, FakeStream)>,
}

#[async_trait]
impl Listener for FakeListener {
    async fn accept(&mut self) -> Result<Handshake, NetError> {
        match self.calls.recv().await {
            Some((node, stream)) => {
                Ok(async move { Ok((node, Box::new(stream) as Box<dyn Stream>)) }.boxed())
            }
            // Another listens there now: this one was forgotten.
            None => std::future::pending().await,
        }
    }
}

/// Datagrams, which get lost where the network is split.
#[derive(Debug)]
pub struct FakeDatagrams {
    at: SocketAddr,
    net: FakeNet,
    datagrams: tokio::sync::Mutex<mpsc::Receiver<(Vec<u8>, SocketAddr)>>,
}

#[async_trait]
impl Datagrams for FakeDatagrams {
    async fn send(&self, to: SocketAddr, datagram: &[u8]) -> io::Result<()> {
        let inner = self.net.network.lock();
        let id = |me: &Me| locked(me).unwrap_or_default();
        let there =
            inner.mailboxes.get(&to).filter(|there| !inner.are_apart(id(&there.whose), id(&self.net.me)));
        if let Some(there) = there {
            // Full: lost, as anywhere.
            let _ = there.datagrams.try_send((datagram.to_vec(), self.at));
        }
        Ok(())
    }

    async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        let received = self.datagrams.lock().await.recv().await;
        let Some((datagram, from)) = received else { return std::future::pending().await };
        let length = datagram.len().min(buffer.len());
        buffer.iter_mut().zip(&datagram).for_each(|(to, from)| *to = *from);
        Ok((length, from))
    }
}

/// A connection that can be cut: both ends are told so by an error, as by a reset.
#[derive(Debug)]
pub struct FakeStream {
    stream: DuplexStream,
    cut: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl FakeStream {
    fn is_whole(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        match self.cut.as_mut().poll(context) {
            Poll::Ready(()) => Err(io::ErrorKind::ConnectionReset.into()),
            Poll::Pending => Ok(()),
        }
    }
}

impl AsyncRead for FakeStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.is_whole(context)?;
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for FakeStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.is_whole(context)?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_whole(context)?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    fn identified(network: &FakeNetwork, node: u64) -> FakeNet {
        let net = network.machine();
        let (certificate, key, authorities) = <(String, String, String)>::default();
        net.set_credentials(&Credentials { node: NodeId(node), certificate, key, authorities }).unwrap();
        net
    }

    #[tokio::test]
    async fn a_cut_is_felt_by_both_ends_and_heals() {
        let network = FakeNetwork::default();
        let (one, two) = (identified(&network, 1), identified(&network, 2));
        let at = "10.0.0.2:4401".parse().unwrap();
        assert!(one.dial(NodeId(2), at).await.is_err(), "the port is closed");
        let mut listener = two.listen(ListenAddress::Mesh { at, prefix: 16 }).await.unwrap();
        let mut near = one.dial(NodeId(2), at).await.unwrap();
        let (caller, mut far) = listener.accept().await.unwrap().await.unwrap();
        assert_eq!(caller, NodeId(1));
        near.write_all(b"x").await.unwrap();
        assert_eq!(far.read_u8().await.unwrap(), b'x');
        let waits = tokio::spawn(async move { far.read_u8().await });
        tokio::task::yield_now().await;
        network.split([NodeId(2)]);
        assert_eq!(waits.await.unwrap().unwrap_err().kind(), io::ErrorKind::ConnectionReset);
        assert!(near.write_all(b"x").await.is_err());
        assert!(one.dial(NodeId(2), at).await.is_err());
        network.heal();
        one.dial(NodeId(2), at).await.unwrap();
    }
}
