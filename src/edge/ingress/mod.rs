//! Ingress: takes requests from outside on ports 80 and 443, and all that comes to published ports, and forwards it to
//! replicas.
//!
//! # Why
//! - **Pingora speaks HTTP** with visitors and replicas, and knows when a connection can be used again. Mill's are the choice of
//!   the replica, certificates, and bounds on what visitors may take. So are accepting and TLS: pingora's listeners
//!   can't take inherited sockets or count connections by client.
//! - **One thread per core**, each with a runtime and connections to replicas of its own. A request takes no lock that another
//!   thread holds.
//! - **Ports are open only while there are routes.** So a node can run another web server as long as Mill needs no ports.

mod answers;
mod attempts;
mod certificates;
mod compression;
mod connection;
mod counts;
mod data_frames;
mod delivery;
mod forward_auth;
mod gate;
mod headers;
mod holds;
mod identity;
mod lingering;
mod log_limit;
mod origin;
mod passthrough;
mod places;
mod proxy;
mod rates;
mod replicas;
mod request_line;
mod rules;
mod shared_port;
mod site;
mod sockets;
mod splice;
mod tcp;
#[cfg(test)]
mod tests;
mod traces;
mod udp;
mod users;
mod visit;
mod visitor;
mod workers;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{SocketAddr, SocketAddrV4};
use std::num::NonZeroU16;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Instant;

use async_trait::async_trait;
use mill_drivers_network::ingress::{Ingress, IngressError, PortOutcome};
use mill_drivers_pki::seal::ClusterSeal;
use mill_drivers_system::error_chain;
use mill_drivers_system::handover::SocketStore;
use mill_drivers_system::plane_sockets::SocketName;
use mill_drivers_system::sockets::{PortFilter, ProcSockets, Sockets as _};
use mill_model::Timings;
use mill_model::ingress::IngressTable;
use mill_model::ports::Protocol;
use mill_model::route::NodePort;
use mill_model::traffic::{IngressTraffic, RequestSpan};

use places::{Places, Use};
use replicas::Replicas;
use site::Site;
use sockets::ListenAt;
use workers::{Door, SharedState, Workers};

/// Protocol spoken on a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Scheme {
    Http,
    Https,
}

impl Scheme {
    const fn as_str(self) -> &'static str {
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

    fn node_port(self) -> NodePort {
        NodePort { number: NonZeroU16::new(self.port()).unwrap_or(NonZeroU16::MIN), protocol: Protocol::Tcp }
    }
}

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

/// A port of the ingress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Entrance {
    Web { scheme: Scheme, port: u16 },
    Published { port: NodePort, at: ListenAt },
}

impl Entrance {
    fn port(self) -> Option<NodePort> {
        match self {
            Self::Web { port, .. } => {
                Some(NodePort { number: port.try_into().ok()?, protocol: Protocol::Tcp })
            }
            Self::Published { port, .. } => Some(port),
        }
    }

    const fn socket(self) -> SocketName {
        match self {
            Self::Web { scheme: Scheme::Http, .. } => SocketName::Http,
            Self::Web { scheme: Scheme::Https, .. } => SocketName::Https,
            Self::Published { port, at } => SocketName::published(port, at.only()),
        }
    }
}

type PortResults = BTreeMap<Entrance, Result<(), IngressError>>;

/// Ports that are open, and the threads that serve them.
#[derive(Default)]
struct Open {
    doors: BTreeMap<Entrance, Door>,
    workers: Option<Workers>,
}

impl HttpIngress {
    /// An ingress on ports 80 and 443.
    pub fn new(seal: ClusterSeal, sockets: SocketStore, timings: Arc<Timings>) -> Self {
        Self::on(
            [Scheme::Http, Scheme::Https].map(|scheme| (scheme, scheme.port())).into(),
            seal,
            sockets,
            timings,
        )
    }

    fn on(
        ports: BTreeMap<Scheme, u16>,
        seal: ClusterSeal,
        sockets: SocketStore,
        timings: Arc<Timings>,
    ) -> Self {
        let shared = SharedState::new(timings);
        let open = Mutex::new(Some(Open::default()));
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

#[async_trait]
impl Ingress for HttpIngress {
    async fn serve(&self, table: Arc<IngressTable>) -> Result<(), IngressError> {
        let shared = Arc::clone(&self.0);
        // Private keys are decrypted and checked, which takes a millisecond for each new one.
        let served = tokio::task::spawn_blocking(move || shared.serve(table)).await;
        let mut served = served.unwrap_or(Err(IngressError::ShuttingDown));
        name_holders(served.as_mut().err().into_iter().collect()).await;
        served
    }

    async fn ports(&self) -> Vec<PortOutcome> {
        let shared = Arc::clone(&self.0);
        let mut results = tokio::task::spawn_blocking(move || shared.retry_ports()).await.unwrap_or_default();
        name_holders(results.values_mut().filter_map(|result| result.as_mut().err()).collect()).await;
        let mut outcomes: BTreeMap<NodePort, PortOutcome> = BTreeMap::new();
        for (entrance, result) in results {
            let Some(port) = entrance.port() else { continue };
            let outcome = outcomes.entry(port).or_insert(PortOutcome {
                port,
                failure: None,
                lacks_address: true,
                addresses: vec![],
            });
            outcome.failure = outcome.failure.take().or(result.err().map(|error| error_chain(&error)));
            let at = if let Entrance::Published { at, .. } = entrance { at } else { ListenAt::All };
            outcome.lacks_address &= at.is_elsewhere();
            outcome.addresses.extend(at.only());
        }
        outcomes.into_values().collect()
    }

    async fn until_crowded(&self) {
        let places = &self.0.shared.places;
        let crowded = places.crowded.notified();
        if !places.are_scarce() {
            crowded.await;
        }
    }

    fn traffic(&self) -> IngressTraffic {
        self.0.shared.counts.all(Instant::now())
    }

    fn take_spans(&self) -> Vec<RequestSpan> {
        self.0.shared.spans.take()
    }

    fn open_requests(&self, replicas: &BTreeSet<SocketAddrV4>) -> usize {
        let served = self.0.shared.site.load().table.replicas().intersection(replicas).count();
        let known = self.0.known();
        let threads = known.iter().filter_map(Weak::upgrade);
        served + threads.map(|known| known.unanswered(replicas)).sum::<usize>()
    }
}

/// Fills in the programs that hold taken ports, with one search of the node's processes.
async fn name_holders(errors: Vec<&mut IngressError>) {
    let taken = errors.iter().filter_map(|error| match error {
        IngressError::PortTaken { port, .. } => Some(*port),
        _ => None,
    });
    let taken: BTreeSet<u16> = taken.collect();
    if taken.is_empty() {
        return;
    }
    let listeners = ProcSockets::default().listeners(&PortFilter::Ports(taken)).await.unwrap_or_default();
    for error in errors {
        if let IngressError::PortTaken { port, protocol, holder } = error {
            let found = listeners.iter().find(|it| it.port == *port && it.protocol == *protocol);
            *holder = found.map_or_else(|| "another program".to_owned(), ToString::to_string);
        }
    }
}

impl IngressState {
    fn serve(&self, table: Arc<IngressTable>) -> Result<(), IngressError> {
        let SharedState { site: served, counts, places, .. } = &self.shared;
        let mut open = self.open();
        let wanted = self.entrances(&table);
        counts.keep(&table);
        let (site, unusable) = Site::new(table, &served.load(), &self.seal);
        let replicas = site.table.replicas();
        served.store(Arc::new(site));
        self.known().iter().filter_map(Weak::upgrade).for_each(|known| known.keep(&replicas));
        let Some(open) = &mut *open else { return Ok(()) };
        open.doors.retain(|entrance, _| wanted.contains(entrance));
        // An earlier plane may have left sockets, too.
        let is_unwanted = |name: SocketName| {
            name.is_of_ingress() && !wanted.iter().any(|entrance| entrance.socket() == name)
        };
        self.sockets
            .names()
            .into_iter()
            .filter(|name| is_unwanted(*name))
            .for_each(|name| self.sockets.close(name));
        if wanted.is_empty() {
            open.workers = None;
            return Ok(());
        }
        self.open_ports(open, &wanted)?.into_values().collect::<Result<(), _>>()?;
        unusable.or_else(|| crowded(places)).map_or(Ok(()), Err)
    }

    /// Returns no results if the ingress has retired or has no threads.
    fn retry_ports(&self) -> PortResults {
        let mut open = self.open();
        let wanted = self.entrances(&self.shared.site.load().table);
        match &mut *open {
            Some(open) if !wanted.is_empty() => self.open_ports(open, &wanted).unwrap_or_default(),
            _ => PortResults::new(),
        }
    }

    fn entrances(&self, table: &IngressTable) -> BTreeSet<Entrance> {
        let web = self
            .ports
            .iter()
            .filter(|(scheme, _)| !table.hosts.is_empty() || table.ports.contains_key(&scheme.node_port()));
        let web = web.map(|(&scheme, &port)| Entrance::Web { scheme, port });
        let published = table
            .ports
            .iter()
            .filter(|(port, _)| self.ports.keys().all(|scheme| scheme.node_port() != **port))
            .flat_map(|(&port, found)| {
                ListenAt::of(&found.published).into_iter().map(move |at| Entrance::Published { port, at })
            });
        web.chain(published).collect()
    }

    fn open(&self) -> MutexGuard<'_, Option<Open>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn known(&self) -> MutexGuard<'_, Vec<Weak<Replicas>>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens the ports that aren't open yet.
    fn open_ports(&self, open: &mut Open, wanted: &BTreeSet<Entrance>) -> Result<PortResults, IngressError> {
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
        let open_one = |entrance: &Entrance| {
            let result = if open.doors.contains_key(entrance) {
                Ok(())
            } else {
                self.open_port(workers, *entrance).map(|door| drop(open.doors.insert(*entrance, door)))
            };
            (*entrance, result)
        };
        Ok(wanted.iter().map(open_one).collect())
    }

    fn open_port(&self, workers: &Workers, entrance: Entrance) -> Result<Door, IngressError> {
        let (port, protocol, at) = match entrance {
            Entrance::Web { port, .. } => (port, Protocol::Tcp, ListenAt::All),
            Entrance::Published { port, at } => (port.number.get(), port.protocol, at),
        };
        let is_wanted = |bound: SocketAddr| bound.port() == port && at.is(bound.ip());
        let bind = || sockets::open(port, protocol, at, &self.shared.timings);
        let door =
            self.sockets.open(entrance.socket(), is_wanted, bind).and_then(
                |socket: OwnedFd| match entrance {
                    Entrance::Web { scheme, .. } => workers.open(scheme, &socket.into()),
                    Entrance::Published { port, .. } => workers.publish(port, &socket),
                },
            );
        door.map_err(|source| match source.kind() {
            io::ErrorKind::AddrInUse => IngressError::PortTaken { port, protocol, holder: String::new() },
            _ => IngressError::Port { port, source },
        })
    }
}

fn crowded(places: &Places) -> Option<IngressError> {
    let (connections, requests) = (places.taken(Use::Connection), places.taken(Use::Request));
    places.are_scarce().then_some(IngressError::Crowded { connections, requests })
}
