//! Threads that serve connections. All accept from the same listening sockets.

use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::net::{SocketAddr, SocketAddrV4, TcpListener};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::thread;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use http::{HeaderValue, StatusCode};
use mill_drivers_network::ingress::name_client;
use mill_model::Timings;
use mill_model::ingress::IngressPath;
use mill_model::limits::{
    ACCESS_LOG_LINES_PER_SECOND, COMPRESSED_RESPONSES_MAX, INGRESS_ATTEMPTS_MAX, INGRESS_HEAD_BYTES_MAX,
    INGRESS_IDLE_MAX, INGRESS_STREAMS_PER_CONNECTION_MAX, INGRESS_THREADS_MAX, UDP_CLIENTS_MAX,
};
use mill_model::ports::Protocol;
use mill_model::route::NodePort;
use pingora_core::apps::HttpServerOptions;
use pingora_core::connectors::http::v1::Connector;
use pingora_core::protocols::http::v2::server::H2Options;
use pingora_core::server::configuration::ServerConf;
use pingora_proxy::{HttpProxy, http_proxy};
use pingora_timeout::fast_timeout::set_fast_timeout_to_tokio_threshold;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;
use tracing::warn;

use super::connection::{Incoming, Serving, Team};
use super::counts::Counts;
use super::log_limit::LogLimit;
use super::places::Places;
use super::proxy::Proxy;
use super::rates::Rates;
use super::replicas::Replicas;
use super::site::Site;
use super::traces::Spans;
use super::visit::Visit;
use super::{IngressError, Scheme, certificates, tcp, udp};

/// Failures that each thread logs per second. A site that is down could fill the disk otherwise.
const LOGGED_PER_SECOND: u32 = 5;

/// Bytes of a body that a visitor may send before a replica has read them.
const HTTP2_WINDOW: u32 = 1 << 20;

/// The threads. They end when this is dropped, and finish open requests first.
pub(super) struct Workers {
    threads: Vec<mpsc::UnboundedSender<Task>>,
    replicas: Vec<Weak<Replicas>>,
}

/// An open port. It closes when this is dropped.
pub(super) struct Door {
    _closing: DropGuard,
}

/// A port that a thread accepts connections from.
pub(super) struct Listening {
    pub(super) scheme: Scheme,
    pub(super) port: u16,
    pub(super) listener: TcpListener,
    pub(super) closing: CancellationToken,
}

pub(super) enum Task {
    Listen(Listening),
    /// A published port, to be served until it closes.
    Publish {
        port: NodePort,
        socket: OwnedFd,
        closing: CancellationToken,
    },
    /// A connection that another thread accepted.
    Serve(Box<Incoming>),
}

/// The state that all threads have in common, also those of ports that were closed since.
#[derive(Clone)]
pub(super) struct SharedState {
    pub(super) site: Arc<ArcSwap<Site>>,
    pub(super) counts: Arc<Counts>,
    pub(super) spans: Arc<Spans>,
    pub(super) places: Arc<Places>,
    pub(super) timings: Arc<Timings>,
    rates: Arc<Rates>,
    compressions: Arc<Semaphore>,
    udp_clients: Arc<Semaphore>,
    access_log: Arc<LogLimit>,
}

impl SharedState {
    pub(super) fn new(timings: Arc<Timings>) -> Self {
        let (site, counts, spans, places, rates) = Default::default();
        let compressions = Arc::new(Semaphore::new(COMPRESSED_RESPONSES_MAX));
        let access_log = Arc::new(LogLimit::new(ACCESS_LOG_LINES_PER_SECOND));
        let udp_clients = Arc::new(Semaphore::new(UDP_CLIENTS_MAX / 2));
        Self { site, counts, spans, places, timings, rates, compressions, udp_clients, access_log }
    }
}

/// All that requests need on one thread.
pub(super) struct Worker {
    pub(super) site: Arc<ArcSwap<Site>>,
    pub(super) tls: TlsAcceptor,
    pub(super) replicas: Arc<Replicas>,
    /// The thread's number.
    pub(super) number: usize,
    counts: Arc<Counts>,
    pub(super) spans: Arc<Spans>,
    pub(super) timings: Arc<Timings>,
    pub(super) places: Arc<Places>,
    next_id: AtomicU64,
    pub(super) rates: Arc<Rates>,
    /// Places for responses that are being compressed.
    pub(super) compressions: Arc<Semaphore>,
    /// Places for the clients of UDP ports that have used up their share.
    pub(super) udp_clients: Arc<Semaphore>,
    /// The buffer for one datagram, which all UDP ports of the thread use.
    pub(super) datagram: Mutex<Vec<u8>>,
    pub(super) access_log: Arc<LogLimit>,
    pub(super) failure_log: LogLimit,
    /// The connections to the services of `forward-auth`.
    pub(super) auth_connector: OnceLock<Connector>,
}

impl Workers {
    pub(super) fn start(shared: &SharedState) -> Result<Self, IngressError> {
        let SharedState {
            site,
            counts,
            spans,
            places,
            timings,
            rates,
            compressions,
            udp_clients,
            access_log,
        } = shared;
        let failed = |source| IngressError::Thread { source };
        let tls = certificates::tls(site).map_err(|source| IngressError::Certificate {
            host: "other hosts".to_owned(),
            source: source.into(),
        })?;
        let tls = TlsAcceptor::from(Arc::new(tls));
        // Pingora's own timer wakes up a hundred times a second, also on an idle node. It leaves longer times to tokio.
        set_fast_timeout_to_tokio_threshold(Some(Duration::ZERO));
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let (threads, tasks): (Vec<_>, Vec<_>) =
            (0..cores.min(INGRESS_THREADS_MAX)).map(|_| mpsc::unbounded_channel()).unzip();
        let team = Team::new(&threads);
        let mut replicas = vec![];
        for (number, tasks) in tasks.into_iter().enumerate() {
            let known = Arc::<Replicas>::default();
            replicas.push(Arc::downgrade(&known));
            let worker = Arc::new(Worker {
                auth_connector: OnceLock::new(),
                site: Arc::clone(site),
                tls: tls.clone(),
                replicas: known,
                number,
                counts: Arc::clone(counts),
                spans: Arc::clone(spans),
                timings: Arc::clone(timings),
                places: Arc::clone(places),
                next_id: AtomicU64::new(RandomState::new().hash_one(number)),
                rates: Arc::clone(rates),
                compressions: Arc::clone(compressions),
                udp_clients: Arc::clone(udp_clients),
                datagram: Mutex::default(),
                access_log: Arc::clone(access_log),
                failure_log: LogLimit::new(LOGGED_PER_SECOND),
            });
            let runtime = Builder::new_current_thread().enable_all().build().map_err(failed)?;
            let team = team.clone();
            let run = move || run(&runtime, &worker, team, tasks);
            thread::Builder::new().name(format!("ingress-{number}")).spawn(run).map_err(failed)?;
        }
        Ok(Self { threads, replicas })
    }

    /// Replicas that each thread knows.
    pub(super) fn replicas(&self) -> impl Iterator<Item = Weak<Replicas>> {
        self.replicas.iter().cloned()
    }

    /// Has all threads accept connections from a port.
    pub(super) fn open(&self, scheme: Scheme, listener: &TcpListener) -> io::Result<Door> {
        let closing = CancellationToken::new();
        let door = Door { _closing: closing.clone().drop_guard() };
        let port = listener.local_addr()?.port();
        for thread in &self.threads {
            let (listener, closing) = (listener.try_clone()?, closing.clone());
            let listening = Listening { scheme, port, listener, closing };
            thread.send(Task::Listen(listening)).map_err(|_| io::Error::other("a thread has ended"))?;
        }
        Ok(door)
    }

    /// Has a published port served: by all threads, or for UDP by one, which keeps the datagrams of a client in order.
    pub(super) fn publish(&self, port: NodePort, socket: &OwnedFd) -> io::Result<Door> {
        let closing = CancellationToken::new();
        let door = Door { _closing: closing.clone().drop_guard() };
        let only = usize::from(port.number.get()) % self.threads.len();
        let threads = self.threads.iter().enumerate();
        for (_, thread) in threads.filter(|(number, _)| port.protocol == Protocol::Tcp || *number == only) {
            let task = Task::Publish { port, socket: socket.try_clone()?, closing: closing.clone() };
            thread.send(task).map_err(|_| io::Error::other("a thread has ended"))?;
        }
        Ok(door)
    }
}

fn run(runtime: &Runtime, worker: &Arc<Worker>, team: Team, mut tasks: mpsc::UnboundedReceiver<Task>) {
    let connections = TaskTracker::new();
    runtime.block_on(async {
        // Tokio interrupts itself for each timer that is the next one, which costs a fifth of all requests. So one always is.
        let ticking = tokio::spawn(async {
            loop {
                sleep(Duration::from_secs(1)).await;
            }
        });
        let (closing, closed) = watch::channel(false);
        let serving = Arc::new(Serving { proxy: proxy(worker), worker: Arc::clone(worker), team, closed });
        while let Some(task) = tasks.recv().await {
            match task {
                Task::Listen(listening) => {
                    drop(connections.spawn(Arc::clone(&serving).accept(listening, connections.clone())));
                }
                Task::Publish { port, socket, closing } => {
                    let served = publish(Arc::clone(worker), port, socket, connections.clone());
                    drop(connections.spawn(closing.run_until_cancelled_owned(served)));
                }
                Task::Serve(incoming) => drop(connections.spawn(Arc::clone(&serving).serve(*incoming))),
            }
        }
        ticking.abort();
        closing.send_replace(true);
        connections.close();
        let _ = timeout(worker.timings.visitors_kept, connections.wait()).await;
    });
}

async fn publish(worker: Arc<Worker>, port: NodePort, socket: OwnedFd, connections: TaskTracker) {
    let served = match port.protocol {
        Protocol::Tcp => tcp::accept(worker, port, socket.into(), connections).await,
        Protocol::Udp => udp::serve(worker, port, socket.into()).await,
    };
    if let Err(error) = served {
        warn!(%error, %port, "a port can't be served");
    }
}

fn proxy(worker: &Arc<Worker>) -> Arc<HttpProxy<Proxy>> {
    let conf = ServerConf {
        threads: 1,
        // `Attempts` ends a request long before: this allows for its rounds.
        max_retries: INGRESS_ATTEMPTS_MAX * INGRESS_ATTEMPTS_MAX,
        upstream_keepalive_pool_size: INGRESS_IDLE_MAX,
        ..ServerConf::default()
    };
    let mut proxy = http_proxy(&Arc::new(conf), Proxy(Arc::clone(worker)));
    let mut options = HttpServerOptions::default();
    options.h2c = true;
    proxy.server_options = Some(options);
    let mut http2 = H2Options::default();
    http2
        // An upload over a line of 100 ms gets on with 10 MB/s.
        .initial_window_size(HTTP2_WINDOW)
        // An upload that its replica lets wait must not use up the window of the others. The limit of requests bounds the memory.
        .initial_connection_window_size(HTTP2_WINDOW * INGRESS_STREAMS_PER_CONNECTION_MAX)
        .max_concurrent_streams(INGRESS_STREAMS_PER_CONNECTION_MAX)
        .max_header_list_size(u32::try_from(INGRESS_HEAD_BYTES_MAX).unwrap_or(u32::MAX));
    proxy.h2_options = Some(http2);
    Arc::new(proxy)
}

impl Worker {
    /// Shows a replica in private mode the client that a socket is for. Without that it must not be used: the replica would take a
    /// stranger for its own node.
    pub(super) fn show_client(
        &self,
        socket: &impl AsFd,
        client: SocketAddr,
        replica: SocketAddrV4,
    ) -> io::Result<()> {
        let range = self.site.load().table.container_network.filter(|range| range.contains(replica.ip()));
        range.map_or(Ok(()), |range| name_client(socket, client, range)).inspect_err(|error| {
            if self.failure_log.take().is_some() {
                warn!(%error, "a client's address can't be passed on; mill-plane.service needs CAP_NET_RAW");
            }
        })
    }

    pub(super) fn count(&self, path: &IngressPath, status: StatusCode, begun: Instant) {
        self.counts.count(self.number, path, status.as_u16(), (begun, Instant::now()));
    }

    /// Counts how the replica that a request last went to has dealt with it.
    pub(super) fn count_replica(&self, visit: &mut Visit, status: StatusCode) {
        if let Some((replica, begun)) = visit.uncounted.take().zip(visit.begun) {
            self.counts.count_replica(self.number, replica, status.as_u16(), begun.elapsed());
        }
    }

    /// An id for a request. Its order shows nothing about other requests.
    pub(super) fn request_id(&self) -> HeaderValue {
        let id = HeaderValue::from_str(&format!("{:016x}", self.random()));
        id.unwrap_or_else(|_| HeaderValue::from_static("0"))
    }

    /// A number that is good for an id, and not for a secret.
    pub(super) fn random(&self) -> u64 {
        let mut id = self.next_id.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
        // SplitMix64, the finalizer.
        id = (id ^ (id >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        id = (id ^ (id >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        id ^ (id >> 31)
    }
}
