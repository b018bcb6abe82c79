//! Ingress: takes requests from outside on ports 80 and 443 and forwards them to replicas.
//!
//! # Why
//! - **Pingora speaks HTTP** with visitors and replicas, and knows when a connection can be used again. Mill's are the choice of
//!   the replica, certificates, and bounds on what visitors may take. So are accepting and TLS: pingora's listeners
//!   can't take inherited sockets or count connections by client.
//! - **One thread per core**, each with a runtime and connections to replicas of its own. A request takes no lock that another
//!   thread holds.
//! - **Ports are open only while there are routes.** So a node can run another web server as long as Mill needs no ports.

mod answers;
mod certificates;
mod connection;
mod counts;
mod fake;
mod headers;
mod origin;
mod places;
mod proxy;
mod replicas;
mod site;
#[cfg(test)]
mod tests;
mod visitor;
mod workers;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, TcpListener};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use mill_model::ingress::IngressTable;
use mill_model::ports::Protocol;
use mill_model::traffic::Traffic;
use mill_model::{Timings, Workload};
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, listen, socket_with, sockopt};
use thiserror::Error;

use crate::handover::{SocketName, SocketStore};
use crate::seal::ClusterSeal;
use crate::sockets::{PortFilter, ProcSockets, Sockets as _};
pub use certificates::{CertificateError, label};
pub use fake::FakeIngress;
use places::{Places, Use};
use replicas::Replicas;
use site::Site;
use workers::{Door, SharedState, Workers};

/// Serves requests from outside.
pub trait Ingress: Clone + Send + Sync + 'static {
    /// Serves a table in place of the one before. What is wrong with one host or port doesn't affect the others.
    fn serve(&self, table: Arc<IngressTable>) -> impl Future<Output = Result<(), IngressError>> + Send;

    /// Returns when places for visitors have become scarce. [`Self::serve`] fails as long as they are.
    fn until_crowded(&self) -> impl Future<Output = ()> + Send;

    /// Returns the counts of answered requests by service.
    fn traffic(&self) -> BTreeMap<Workload, Traffic>;

    /// Returns the number of requests that replicas have yet to answer. A replica that new requests may still reach counts as one
    /// more. WebSockets and event streams don't count: they end when their program does.
    fn open_requests(&self, replicas: &BTreeSet<SocketAddrV4>) -> usize;
}

/// Reason why routes aren't served as configured.
#[derive(Debug, Error)]
pub enum IngressError {
    #[error("port {port} is held by {holder}")]
    PortTaken { port: u16, holder: String },
    #[error("port {port} can't be opened")]
    Port { port: u16, source: io::Error },
    #[error("no thread can be started for requests")]
    Thread { source: io::Error },
    #[error("the certificate of {host} can't be used")]
    Certificate { host: String, source: CertificateError },
    #[error("places for visitors run out: {connections} connections and {requests} requests are open")]
    Crowded { connections: usize, requests: usize },
    #[error("the process is shutting down")]
    ShuttingDown,
}

/// Protocol spoken on a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scheme {
    Http,
    Https,
}

impl Scheme {
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
        }
    }

    const fn port(self) -> u16 {
        match self {
            Self::Http => 80,
            Self::Https => 443,
        }
    }

    const fn socket(self) -> SocketName {
        match self {
            Self::Http => SocketName::Http,
            Self::Https => SocketName::Https,
        }
    }
}

/// Connections that may wait to be accepted: Linux' own limit (`net.core.somaxconn`) since 5.4.
const BACKLOG: i32 = 4096;

/// The ingress of this node. Clones are the same one.
#[derive(Clone)]
pub struct HttpIngress(Arc<IngressState>);

struct IngressState {
    ports: BTreeMap<Scheme, u16>,
    sockets: SocketStore,
    seal: ClusterSeal,
    shared: SharedState,
    /// Replicas that each thread knows. A thread whose ports are closed still answers its last requests.
    known: Mutex<Vec<Weak<Replicas>>>,
    /// `None` once the ingress has retired.
    open: Mutex<Option<Open>>,
}

/// Ports that are open, and the threads that serve them.
#[derive(Default)]
struct Open {
    doors: BTreeMap<Scheme, Door>,
    workers: Option<Workers>,
}

impl HttpIngress {
    /// An ingress on ports 80 and 443. `home` is the node's directory, which has the cluster key.
    pub fn new(home: &Path, sockets: SocketStore, timings: Arc<Timings>) -> Self {
        Self::on(
            [Scheme::Http, Scheme::Https].map(|scheme| (scheme, scheme.port())).into(),
            home,
            sockets,
            timings,
        )
    }

    fn on(ports: BTreeMap<Scheme, u16>, home: &Path, sockets: SocketStore, timings: Arc<Timings>) -> Self {
        let shared =
            SharedState { site: Arc::default(), counts: Arc::default(), places: Arc::default(), timings };
        let (seal, open) = (ClusterSeal::of_home(home), Mutex::new(Some(Open::default())));
        Self(Arc::new(IngressState { ports, sockets, seal, shared, known: Mutex::default(), open }))
    }

    /// Accepts no more connections, which wait for the next ingress. Each visitor is asked to connect anew for later requests.
    pub fn retire(&self) {
        *self.0.open() = None;
    }

    /// Returns when only WebSockets and event streams are left of a retired ingress' visitors.
    pub async fn until_answered(&self) {
        self.until(|connections| {
            let loads: Vec<_> =
                self.0.known().iter().filter_map(Weak::upgrade).map(|known| known.load()).collect();
            loads.iter().all(|load| load.unanswered == 0)
                && connections <= loads.iter().map(|load| load.open).sum()
        })
        .await;
    }

    /// Returns when a retired ingress has no connection any more.
    pub async fn until_deserted(&self) {
        self.until(|connections| connections == 0).await;
    }

    async fn until(&self, is_over: impl Fn(usize) -> bool) {
        let SharedState { places, timings, .. } = &self.0.shared;
        let mut pause = timings.ingress_look;
        loop {
            // A thread may be about to count a connection that it has accepted.
            tokio::time::sleep(pause).await;
            if is_over(places.taken(Use::Connection)) {
                return;
            }
            pause = (pause + timings.ingress_look).min(timings.visitor_parting);
        }
    }
}

impl Ingress for HttpIngress {
    async fn serve(&self, table: Arc<IngressTable>) -> Result<(), IngressError> {
        let shared = Arc::clone(&self.0);
        // Private keys are decrypted and checked, which takes a millisecond for each new one.
        let served = tokio::task::spawn_blocking(move || shared.serve(table)).await;
        match served.unwrap_or(Err(IngressError::ShuttingDown)) {
            Err(IngressError::PortTaken { port, .. }) => {
                Err(IngressError::PortTaken { port, holder: holder(port).await })
            }
            served => served,
        }
    }

    async fn until_crowded(&self) {
        let places = &self.0.shared.places;
        let crowded = places.crowded.notified();
        if !places.are_scarce() {
            crowded.await;
        }
    }

    fn traffic(&self) -> BTreeMap<Workload, Traffic> {
        self.0.shared.counts.all()
    }

    fn open_requests(&self, replicas: &BTreeSet<SocketAddrV4>) -> usize {
        let served = self.0.shared.site.load().table.replicas().intersection(replicas).count();
        let known = self.0.known();
        let threads = known.iter().filter_map(Weak::upgrade);
        served + threads.map(|known| known.unanswered(replicas)).sum::<usize>()
    }
}

/// The program that listens on a port, for people.
async fn holder(port: u16) -> String {
    let listeners = ProcSockets::default().listeners(&PortFilter::Ports([port].into())).await;
    let found = listeners.ok().and_then(|found| found.into_iter().find(|it| it.protocol == Protocol::Tcp));
    found.map_or_else(|| "another program".to_owned(), |listener| listener.to_string())
}

impl IngressState {
    fn serve(&self, table: Arc<IngressTable>) -> Result<(), IngressError> {
        let SharedState { site: served, counts, places, .. } = &self.shared;
        let mut open = self.open();
        let is_empty = table.hosts.is_empty();
        counts.keep(&table.services());
        let (site, unusable) = Site::new(table, &served.load(), &self.seal);
        let replicas = site.table.replicas();
        served.store(Arc::new(site));
        self.known().iter().filter_map(Weak::upgrade).for_each(|known| known.keep(&replicas));
        let Some(open) = &mut *open else { return Ok(()) };
        if is_empty {
            *open = Open::default();
            self.ports.keys().for_each(|scheme| self.sockets.close(scheme.socket()));
            return Ok(());
        }
        self.open_ports(open)?;
        unusable.or_else(|| crowded(places)).map_or(Ok(()), Err)
    }

    fn open(&self) -> MutexGuard<'_, Option<Open>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn known(&self) -> MutexGuard<'_, Vec<Weak<Replicas>>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens the ports that aren't open yet. Returns the first error after it has tried all.
    fn open_ports(&self, open: &mut Open) -> Result<(), IngressError> {
        let workers = match &open.workers {
            Some(workers) => workers,
            None => {
                let workers = Workers::start(&self.shared)?;
                let mut known = self.known();
                known.retain(|thread| thread.strong_count() > 0);
                known.extend(workers.replicas());
                drop(known);
                open.workers.insert(workers)
            }
        };
        let mut result = Ok(());
        for (scheme, port) in &self.ports {
            if open.doors.contains_key(scheme) {
                continue;
            }
            let listen = || listen_everywhere(*port, &self.shared.timings);
            let opened = self.sockets.open(scheme.socket(), |bound| bound.port() == *port, listen);
            let opened = opened.map_err(|source| match source.kind() {
                io::ErrorKind::AddrInUse => IngressError::PortTaken { port: *port, holder: String::new() },
                _ => IngressError::Port { port: *port, source },
            });
            let door = opened.and_then(|listener| {
                workers.open(*scheme, &listener).map_err(|source| IngressError::Port { port: *port, source })
            });
            match door {
                Ok(door) => drop(open.doors.insert(*scheme, door)),
                Err(error) => result = result.and(Err(error)),
            }
        }
        result
    }
}

fn crowded(places: &Places) -> Option<IngressError> {
    let (connections, requests) = (places.taken(Use::Connection), places.taken(Use::Request));
    places.are_scarce().then_some(IngressError::Crowded { connections, requests })
}

/// Listens on all addresses of IPv6 and IPv4, or of IPv4 alone where the kernel has no IPv6.
fn listen_everywhere(port: u16, timings: &Timings) -> io::Result<TcpListener> {
    listen_at((Ipv6Addr::UNSPECIFIED, port).into(), timings).or_else(|error| match error.kind() {
        io::ErrorKind::AddrInUse => Err(error),
        _ => listen_at((Ipv4Addr::UNSPECIFIED, port).into(), timings),
    })
}

fn listen_at(address: SocketAddr, timings: &Timings) -> io::Result<TcpListener> {
    let family = if address.is_ipv6() { AddressFamily::INET6 } else { AddressFamily::INET };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(family, SocketType::STREAM, flags, None)?;
    // Connections of an earlier process may still be closing.
    sockopt::set_socket_reuseaddr(&socket, true)?;
    if address.is_ipv6() {
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    // Answers are written whole. Waiting for more to send with them only costs time.
    sockopt::set_tcp_nodelay(&socket, true)?;
    // Its connections have the same options. A visitor who vanishes from a silent stream is noticed after about three minutes.
    sockopt::set_socket_keepalive(&socket, true)?;
    sockopt::set_tcp_keepidle(&socket, timings.visitor_idle)?;
    sockopt::set_tcp_keepintvl(&socket, timings.api_silence)?;
    bind(&socket, &address)?;
    listen(&socket, BACKLOG)?;
    Ok(socket.into())
}
