//! The room with a log that is a world, and a node that is a fake.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use mill_actors::backend::{Backend, DaemonInfo, DiskUse};
use mill_actors::channels::{Confirmations, Member, VolumeProgress};
use mill_actors::kit::{Actor, ActorContext, ActorInfo, ActorTree, Crash, Introspect};
use mill_actors::monitor::{Observer, Records};
use mill_actors::raft;
use mill_api::daemon::{InitRequest, Initialized};
use mill_api::doctor::{Check, Finding};
use mill_api::join::{JoinCluster, JoinedCluster};
use mill_api::recovery::{Restoration, RestoreRequest};
use mill_api::trust::Trust;
use mill_api::{Api, ApiError, Code};
use mill_drivers::fakes::Fakes;
use mill_drivers::node_drivers::Drivers;
use mill_drivers_network::datapath::{InputRules, PathReport, PathTargets};
use mill_drivers_network::ingress::PortOutcome;
use mill_drivers_network::mesh::Peers;
use mill_drivers_pki::certificates::{ClusterKeys, Keys, Subject};
use mill_drivers_pki::node_directory::NextCa;
use mill_drivers_pki::seal::FakeSeal;
use mill_drivers_runtime::containers::FakeContainers;
use mill_drivers_runtime::images::FakeImages;
use mill_drivers_storage::volumes::VolumeStatus;
use mill_drivers_system::sockets::FakeSockets;
use mill_drivers_telemetry::logs::{Chunk, FakeLogs, Logs, Stream};
use mill_fsm::Command;
use mill_model::isolation::RefusedAttempts;
use mill_model::traffic::{IngressTraffic, RequestSpan, Traffic};
use mill_model::{AllocId, Bytes, Digest, Incarnation, Timestamp, Timings, VolumeId, Workload};
use mill_views::LocalStatus;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use serde_json::Value;
use tempfile::TempDir;
use tokio::sync::watch;

use super::world::{World, leading, token};
use crate::{Args, Http, InternodeListener, Msg};

/// A node that does what a test says.
#[derive(Clone)]
pub(super) struct Fake {
    pub(super) images: FakeImages,
    pub(super) logs: FakeLogs,
    pub(super) seal: FakeSeal,
    pub(super) containers: FakeContainers,
    pub(super) sockets: FakeSockets,
    drivers: Drivers,
    shared_logs: Arc<dyn Logs>,
    progress: Arc<VolumeProgress>,
    confirmations: Confirmations,
    state: Arc<Mutex<FakeState>>,
    actors: Arc<OnceLock<Introspect>>,
}

#[derive(Default)]
struct FakeState {
    moment: LocalStatus,
    init: Option<Initialized>,
    drawn: u8,
    now: Option<Timestamp>,
    disk: DiskUse,
}

impl Fake {
    fn new() -> Self {
        let fakes = Fakes::default();
        let logs = FakeLogs::default();
        Self {
            drivers: fakes.drivers(),
            shared_logs: Arc::new(logs.clone()),
            images: fakes.images,
            logs,
            seal: fakes.seal,
            containers: fakes.containers,
            sockets: fakes.sockets,
            progress: Arc::default(),
            confirmations: Confirmations::default(),
            state: Arc::default(),
            actors: Arc::default(),
        }
    }

    fn state(&self) -> MutexGuard<'_, FakeState> {
        self.state.lock().unwrap()
    }

    /// Sets the current local facts of the node.
    pub(super) fn knows(&self, moment: LocalStatus) {
        self.state().moment = moment;
    }

    /// Sets the time that the node's clock shows.
    pub(super) fn clock_shows(&self, now: Timestamp) {
        self.state().now = Some(now);
    }

    /// Sets what the node's disk holds.
    pub(super) fn disk_holds(&self, disk: DiskUse) {
        self.state().disk = disk;
    }

    pub(super) fn inits(&self, initialized: Initialized) {
        self.state().init = Some(initialized);
    }

    /// A line of an alloc's first run; `E ` before it: on standard error.
    pub(super) fn write(&self, alloc: &AllocId, at: u64, text: &str) {
        self.write_in(alloc, 1, at, text);
    }

    pub(super) fn write_in(&self, alloc: &AllocId, run: u32, at: u64, text: &str) {
        let (stream, text) = match text.strip_prefix("E ") {
            Some(text) => (Stream::Stderr, text),
            None => (Stream::Stdout, text),
        };
        let (at, alloc, incarnation) = (Timestamp(at), alloc.clone(), Incarnation(run));
        let bytes = format!("{text}\n").into();
        self.logs.lie(Chunk { at, alloc, incarnation, stream, bytes, missing: None });
    }
}

/// A digest of one digit.
pub(super) fn digest(digit: char) -> Digest {
    format!("sha256:{}", digit.to_string().repeat(64)).parse().unwrap()
}

#[async_trait]
impl Backend for Fake {
    fn drivers(&self) -> &Drivers {
        &self.drivers
    }

    fn logs(&self) -> &Arc<dyn Logs> {
        &self.shared_logs
    }

    fn confirmations(&self) -> &Confirmations {
        &self.confirmations
    }

    fn volume_progress(&self) -> &VolumeProgress {
        &self.progress
    }

    fn draw(&self, bytes: &mut [u8]) -> Result<(), ApiError> {
        let mut state = self.state();
        state.drawn += 1;
        bytes.fill(100 + state.drawn);
        Ok(())
    }

    fn now(&self) -> Timestamp {
        self.state().now.unwrap_or(Timestamp(2_000_000))
    }

    fn moment(&self) -> LocalStatus {
        self.state().moment.clone()
    }

    async fn init(&self, request: InitRequest) -> Result<Initialized, ApiError> {
        assert!(request.name.as_ref().is_none_or(|name| name.as_str() != "panic"), "told to");
        self.state().init.clone().ok_or_else(|| ApiError::new(Code::Conflict, "not today"))
    }

    async fn join(&self, _: JoinCluster) -> Result<JoinedCluster, ApiError> {
        Err(ApiError::new(Code::Conflict, "not today"))
    }

    async fn restore(&self, _: RestoreRequest) -> Result<Restoration, ApiError> {
        Err(ApiError::new(Code::Conflict, "not today"))
    }

    fn shared(&self) -> Result<ClusterKeys, ApiError> {
        Ok(ClusterKeys::make(Timestamp(0)).unwrap())
    }

    async fn next_ca(&self, until: Timestamp) -> Result<Command, ApiError> {
        let subject = Subject { node: mill_model::NodeId(1), name: "api.test", addresses: &[] };
        let keys = Keys::make(&subject, Timestamp(0), Duration::from_secs(60)).unwrap();
        let NextCa { certificate, cross, .. } = keys.next_ca(Timestamp(0), &[]).unwrap();
        Ok(Command::RotateCa { certificate, cross, until, sealed_key: None })
    }

    async fn mesh(&self) -> Result<Option<(mill_actors::mesh::MeshStatus, Peers)>, ApiError> {
        Ok(None)
    }

    async fn ports(&self) -> Result<Vec<PortOutcome>, ApiError> {
        Err(ApiError::new(Code::Unavailable, "no plane"))
    }

    async fn take_spans(&self) -> Vec<RequestSpan> {
        vec![]
    }

    async fn plane_metrics(&self) -> Result<String, ApiError> {
        Ok(String::new())
    }

    async fn traffic(&self) -> Result<IngressTraffic, ApiError> {
        let mut traffic = Traffic::default();
        traffic.count(200, Duration::from_millis(7));
        let web = Workload { project: "shop".parse().unwrap(), name: "web".parse().unwrap() };
        Ok(IngressTraffic {
            services: [(web, traffic)].into(),
            routes: [("shop.test/".to_owned(), traffic)].into(),
            ..IngressTraffic::default()
        })
    }

    /// Every workload has tried every other.
    async fn refusals(&self, known: Vec<Workload>) -> Vec<RefusedAttempts> {
        let pairs =
            known.iter().flat_map(|from| known.iter().map(move |to| (Some(from.clone()), to.clone())));
        pairs.map(|(from, to)| RefusedAttempts { from, to, count: 3, ago: Duration::from_secs(1) }).collect()
    }

    async fn probe_paths(&self, _: PathTargets) -> Option<PathReport> {
        None
    }

    async fn input_rules(&self) -> Option<InputRules> {
        None
    }

    fn network_changes(&self) -> watch::Receiver<()> {
        watch::channel(()).1
    }

    async fn routed_networks(&self) -> Vec<mill_model::Ipv4Net> {
        vec![]
    }

    async fn disk_use(&self) -> DiskUse {
        self.state().disk.clone()
    }

    async fn volume_status(&self, _: &VolumeId) -> Option<VolumeStatus> {
        let [size, used, free] = [1024, 900, 100].map(|mebibytes| Some(Bytes(mebibytes << 20)));
        Some(VolumeStatus { size, used, free, ..VolumeStatus::default() })
    }

    async fn doctor(&self) -> Vec<Finding> {
        vec![Finding::ok(Check::Containerd, "1.6.20")]
    }

    fn daemon_actors(&self) -> Option<Introspect> {
        self.actors.get().cloned()
    }

    async fn plane_actors(&self) -> Result<ActorInfo, ApiError> {
        Err(ApiError::new(Code::Unavailable, "no plane").because("its socket isn't answered"))
    }

    async fn restart_plane_actor(&self, path: &str) -> Result<(), ApiError> {
        assert_ne!(path, "plane/panic", "told to");
        Err(ApiError::new(Code::Unavailable, format!("no plane, so no {path}")))
    }

    fn plane_pid(&self) -> Option<u32> {
        Some(42)
    }
}

/// A log that applies at once.
struct Log(LogArgs);

#[derive(Clone)]
struct LogArgs {
    world: Arc<Mutex<World>>,
    published: raft::PublishedState,
    refuses: Arc<Mutex<Option<raft::ProposeError>>>,
}

impl Actor for Log {
    type Msg = raft::Msg;
    type Args = LogArgs;

    async fn start(_me: &ActorContext<Self>, args: LogArgs) -> Result<Self, Crash> {
        Ok(Self(args))
    }

    async fn handle(&mut self, _me: &ActorContext<Self>, msg: raft::Msg) -> Result<(), Crash> {
        if let raft::Msg::Write { command, reply } = msg {
            let refused = self.0.refuses.lock().unwrap().clone();
            let done = match refused {
                Some(error) => Err(error),
                None => self.0.world.lock().unwrap().apply(command).map_err(raft::ProposeError::Rejected),
            };
            let cluster = self.0.world.lock().unwrap().cluster.clone();
            self.0.published.cluster.send_replace(Arc::new(cluster));
            reply.send(done);
        }
        Ok(())
    }

    fn observe(&self) -> Value {
        Value::Null
    }
}

/// The API in front of a world.
pub(super) struct TestApi {
    pub(super) fake: Fake,
    pub(super) tree: ActorTree<Msg>,
    pub(super) log: ActorTree<raft::Msg>,
    pub(super) member: watch::Sender<Option<Arc<Member>>>,
    pub(super) bound: watch::Sender<Option<SocketAddr>>,
    pub(super) timings: Timings,
    world: Arc<Mutex<World>>,
    pub(super) published: raft::PublishedState,
    refuses: Arc<Mutex<Option<raft::ProposeError>>>,
    directory: TempDir,
}

impl TestApi {
    pub(super) async fn new(world: World) -> Self {
        Self::with(world, Timings::default()).await
    }

    pub(super) async fn with(world: World, timings: Timings) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let published = raft::PublishedState::default();
        published.cluster.send_replace(Arc::new(world.cluster.clone()));
        if world.cluster.is_bootstrapped() {
            published.role.send_replace(leading());
        }
        let world = Arc::new(Mutex::new(world));
        let refuses = Arc::default();
        let shared = Arc::new(timings.clone());
        let args = LogArgs {
            world: Arc::clone(&world),
            published: published.clone(),
            refuses: Arc::clone(&refuses),
        };
        let log = ActorTree::start::<Log>("raft", args, Arc::clone(&shared)).await.unwrap();
        let fake = Fake::new();
        let (member, bound) = (watch::Sender::new(None), watch::Sender::new(None));
        let observer = Observer {
            about: DaemonInfo {
                node: "host".parse().unwrap(),
                version: "0.1.0".to_owned(),
                since: Timestamp(5),
                data_dir: PathBuf::from("/var/lib/mill"),
                was: None,
            },
            member: member.subscribe(),
            published: published.clone(),
            raft: watch::Sender::new(Some(log.root())).subscribe(),
            peers: watch::Sender::new(None).subscribe(),
            backend: Arc::new(fake.clone()),
            timings: Arc::clone(&shared),
            records: Records::default(),
        };
        let args = Args {
            observer: Arc::new(observer),
            socket: directory.path().join("mill.sock"),
            bound: bound.clone(),
            entrance: InternodeListener::default(),
        };
        let tree = ActorTree::start::<Http>("http", args, shared).await.unwrap();
        let _ = fake.actors.set(tree.introspect());
        Self { fake, tree, log, member, bound, timings, world, published, refuses, directory }
    }

    pub(super) fn socket(&self) -> PathBuf {
        self.directory.path().join("mill.sock")
    }

    pub(super) fn api(&self) -> Api {
        Api::local(self.socket()).with_tempo(self.timings.clone())
    }

    /// Moves the world, and publishes it.
    pub(super) fn act<T>(&self, act: impl FnOnce(&mut World) -> T) -> T {
        let mut world = self.world.lock().unwrap();
        let done = act(&mut world);
        self.published.cluster.send_replace(Arc::new(world.cluster.clone()));
        done
    }

    pub(super) fn settle(&self) {
        self.act(World::settle);
    }

    /// From now on the log refuses.
    pub(super) fn refuse(&self, error: Option<raft::ProposeError>) {
        *self.refuses.lock().unwrap() = error;
    }

    /// Makes the node a member that listens on TLS, and gives the client that trusts it.
    pub(super) async fn remote(&self, token: mill_api::Token) -> Api {
        let ca = ca();
        self.member.send_replace(Some(Arc::new(member(&ca, 0))));
        let address = self.bound.subscribe().wait_for(Option::is_some).await.unwrap().unwrap();
        let trust = Trust::from_pem(&ca.pem()).unwrap();
        let url = format!("https://{address}").parse::<mill_api::client::Address>().unwrap();
        Api::remote(url, token, &trust).unwrap().with_tempo(self.timings.clone())
    }

    pub(super) async fn remote_admin(&self) -> Api {
        self.remote(token()).await
    }
}

type Ca = CertifiedIssuer<'static, KeyPair>;

pub(super) fn ca() -> Ca {
    let mut params = CertificateParams::new(vec![]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, "test CA");
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

pub(super) fn member(ca: &Ca, port: u16) -> Member {
    let params = CertificateParams::new(vec![mill_api::trust::SERVER_NAME.to_owned()]).unwrap();
    let key = KeyPair::generate().unwrap();
    let leaf = params.signed_by(&key, ca).unwrap();
    Member {
        name: "node-1".parse().unwrap(),
        listen: SocketAddr::from((Ipv4Addr::LOCALHOST, port)),
        certificate_chain: format!("{}{}", leaf.pem(), ca.pem()),
        private_key: key.serialize_pem(),
    }
}

/// Durations short enough for a test that waits for them to pass.
pub(super) fn hasty() -> Timings {
    Timings {
        api_head_deadline: Duration::from_millis(300),
        api_body_deadline: Duration::from_millis(300),
        api_stalled_after: Duration::from_millis(300),
        api_keepalive: Duration::from_millis(50),
        resolve_deadline: Duration::from_millis(200),
        write_deadline: Duration::from_millis(300),
        shutdown_deadline: Duration::from_secs(2),
        ..Timings::default()
    }
}
