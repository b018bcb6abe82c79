//! Connections of visitors, from their first byte to the proxy.

use std::io;
use std::net::TcpStream as StdTcpStream;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use pingora_core::apps::ServerApp as _;
use pingora_core::protocols::{ALPN, IO};
use pingora_proxy::HttpProxy;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tokio_util::task::TaskTracker;
use tracing::{debug, warn};

use super::delivery::Transport;
use super::origin::Origin;
use super::places::Use;
use super::proxy::Proxy;
use super::visitor::{Ends, Visitor, VisitorStream};
use super::workers::{Listening, Task, Worker};
use super::{Scheme, lingering, passthrough};

/// The threads, as each of them sees them. Whichever wakes up first accepts a burst of connections. It shares them with the
/// others: most stay for long, and a thread with all of them would be the only one at work.
#[derive(Clone)]
pub(super) struct Team(Arc<[Member]>);

struct Member {
    tasks: mpsc::WeakUnboundedSender<Task>,
    connections: Arc<AtomicUsize>,
}

impl Team {
    pub(super) fn new(threads: &[mpsc::UnboundedSender<Task>]) -> Self {
        let member = |tasks: &mpsc::UnboundedSender<Task>| Member {
            tasks: tasks.downgrade(),
            connections: Arc::default(),
        };
        Self(threads.iter().map(member).collect())
    }

    /// The thread with the fewest connections, which counts one more from now on.
    fn choose(&self) -> Option<(usize, &Member, Seat)> {
        let ranked = self.0.iter().enumerate();
        let (number, member) = ranked.min_by_key(|(_, member)| member.connections.load(Ordering::Relaxed))?;
        Some((number, member, Seat::new(&member.connections)))
    }
}

/// A connection among those of its thread, as long as it lasts.
struct Seat(Arc<AtomicUsize>);

impl Seat {
    fn new(connections: &Arc<AtomicUsize>) -> Self {
        connections.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(connections))
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A connection on its way to its thread.
pub(super) struct Incoming {
    stream: StdTcpStream,
    visitor: Visitor,
    seat: Seat,
}

/// The state by which a thread serves connections.
pub(super) struct Serving {
    pub(super) proxy: Arc<HttpProxy<Proxy>>,
    pub(super) worker: Arc<Worker>,
    pub(super) team: Team,
    /// True once connections should end.
    pub(super) closed: watch::Receiver<bool>,
}

impl Serving {
    /// Accepts connections until the port is closed.
    pub(super) async fn accept(self: Arc<Self>, listening: Listening, connections: TaskTracker) {
        let Listening { scheme, port, listener, closing } = listening;
        let listener = match TcpListener::from_std(listener) {
            Ok(listener) => listener,
            Err(error) => return warn!(%error, "a port can't be served"),
        };
        let accept = async {
            loop {
                match listener.accept().await {
                    Ok((stream, peer)) => {
                        if let Some(visitor) = self.admit(Origin::new(peer.ip(), scheme, port), scheme) {
                            self.assign(stream, visitor, &connections);
                        }
                    }
                    // The port was closed.
                    Err(error) if error.kind() == io::ErrorKind::InvalidInput => return,
                    Err(error) => {
                        warn!(%error, "failed to accept a connection");
                        sleep(self.worker.timings.accept_rest).await;
                    }
                }
            }
        };
        let _ = closing.run_until_cancelled(accept).await;
    }

    /// Gives a connection its place. `None`: there is none for it.
    fn admit(&self, origin: Origin, scheme: Scheme) -> Option<Visitor> {
        let is_proxy = self.worker.site.load().table.is_proxy(origin.address);
        let place = self.worker.places.client(origin.address).take(Use::Connection, is_proxy)?;
        Some(Visitor::new(origin, scheme, is_proxy, place))
    }

    /// Gives a connection to the thread with the fewest.
    fn assign(self: &Arc<Self>, stream: TcpStream, visitor: Visitor, connections: &TaskTracker) {
        let Some((number, member, seat)) = self.team.choose() else { return };
        // Threads that end take no more.
        let Some(tasks) = member.tasks.upgrade().filter(|_| number != self.worker.number) else {
            let serving = Arc::clone(self);
            connections.spawn(async move {
                let _seat = seat;
                serving.greet(stream, visitor).await;
            });
            return;
        };
        if let Ok(stream) = stream.into_std() {
            // The thread runs as long as there is a sender.
            let _ = tasks.send(Task::Serve(Box::new(Incoming { stream, visitor, seat })));
        }
    }

    /// Serves a connection that another thread accepted.
    pub(super) async fn serve(self: Arc<Self>, incoming: Incoming) {
        let Incoming { stream, visitor, seat: _seat } = incoming;
        match TcpStream::from_std(stream) {
            Ok(stream) => self.greet(stream, visitor).await,
            Err(error) => warn!(%error, "failed to serve a connection"),
        }
    }

    /// Speaks with a visitor until the connection ends.
    async fn greet(&self, mut stream: TcpStream, visitor: Visitor) {
        let Some(mut visitor) = self.identify(&mut stream, visitor).await else { return };
        visitor.ends = stream.local_addr().and_then(|own| Ok(Ends { own, peer: stream.peer_addr()? })).ok();
        let visitor = Arc::new(visitor);
        // Boxed, since every connection's task would be as large otherwise.
        if let Some(port) = Box::pin(passthrough::claim(&self.worker, &stream, visitor.scheme)).await {
            return Box::pin(passthrough::relay(&self.worker, port, stream, &visitor)).await;
        }
        if visitor.scheme == Scheme::Http {
            return self.pass(stream, None, visitor).await;
        }
        // Boxed, since connections without TLS would be as large otherwise.
        let handshake = Box::pin(self.worker.tls.accept(stream));
        match timeout(self.worker.timings.api_head_deadline, handshake).await {
            Ok(Ok(stream)) => {
                let stream = Box::new(stream);
                let chosen = stream.get_ref().1.alpn_protocol();
                let chosen = chosen.map(|name| if name == b"h2" { ALPN::H2 } else { ALPN::H1 });
                self.pass(stream, chosen, visitor).await;
            }
            Ok(Err(error)) => debug!(%error, "no TLS handshake"),
            Err(_) => debug!("no TLS handshake in time"),
        }
    }

    /// Returns the visitor that a trusted proxy's connection names, or else the proxy itself. `None`: the connection ends.
    async fn identify(&self, stream: &mut TcpStream, visitor: Visitor) -> Option<Visitor> {
        if !visitor.is_proxy {
            return Some(visitor);
        }
        let timings = &self.worker.timings;
        let named = visitor.origin.clone().after_proxy_header(stream, timings.ingress_look);
        match timeout(timings.api_head_deadline, named).await.ok()?.ok()? {
            origin if origin == visitor.origin => Some(visitor),
            origin => self.admit(origin, visitor.scheme),
        }
    }

    /// Leaves a connection to the proxy.
    async fn pass<S: Transport + 'static>(&self, stream: S, chosen: Option<ALPN>, visitor: Arc<Visitor>)
    where
        VisitorStream<S>: IO,
    {
        let stream = match VisitorStream::new(stream, chosen, Arc::clone(&visitor), &self.worker.timings) {
            Ok(stream) => Box::new(stream),
            Err(error) => return debug!(%error, "failed to serve a connection"),
        };
        let (mut speaking, mut closed) =
            (pin!(self.proxy.process_new(stream, &self.closed)), self.closed.clone());
        tokio::select! {
            biased;
            _ = &mut speaking => {}
            _ = closed.changed() => {
                visitor.part();
                speaking.await;
            }
        }
        if let Some(socket) = visitor.unfinished_upload() {
            // The connection ends either way.
            let _ = Box::pin(lingering::linger(socket)).await;
        }
    }
}
