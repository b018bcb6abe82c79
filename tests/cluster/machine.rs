//! A machine: what outlives the daemon on it, the daemon, and what a test asks of both.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use mill_actors::kit::{ActorTree, Introspect, LifecycleState, TreeEnd};
use mill_actors::plane;
use mill_actors::raft::PublishedState;
use mill_actors_node::{self as node, Settings};
use mill_api::Api;
use mill_api::client::ClientError;
use mill_api::daemon::InitRequest;
use mill_api::deploys::{Deploy, DeployRequest, DeployState};
use mill_drivers::fakes::Fakes;
use mill_drivers::node_drivers::NodeDrivers;
use mill_drivers_network::acme::FakeAcme;
use mill_drivers_network::dns::FakeNameServer;
use mill_drivers_network::ingress::FakeIngress;
use mill_drivers_network::mesh::FakeMesh;
use mill_drivers_network::net::FakeNet;
use mill_drivers_pki::node_directory::NodeDirectory;
use mill_drivers_runtime::containers::Containers as _;
use mill_drivers_storage::disk::{Crash, FakeDisk};
use mill_drivers_system::launcher::{LaunchEnd, Launcher};
use mill_drivers_system::process::ProcessError;
use mill_drivers_system::random::SeededRandom;
use mill_drivers_telemetry::logs::{FakeLogs, Logs as _};
use mill_fsm::{Alloc, Cluster};
use mill_model::node::NodeOffer;
use mill_model::{Bytes, ContainerName, DeployId, Leadership, Millicores, Phase, Resources, Timings};
use tempfile::TempDir;
use tokio::sync::Notify;

use super::programs::Programs;
use super::{Beat, secs, until};

/// Two of a web server.
pub(super) const WEB: &str = r#"service "web" {
    image "registry.test/web:v1"
    replicas 2
    port 3000
    health path="/health"
}"#;

/// The machine of one node: its containers, disk, images and output, which a dead daemon leaves as they are.
pub(super) struct TestNode {
    pub(super) fakes: Fakes,
    pub(super) disk: FakeDisk,
    pub(super) logs: FakeLogs,
    pub(super) planes: Planes,
    pub(super) acme: FakeAcme,
    /// The version of the program that is installed.
    pub(super) version: &'static str,
    name: &'static str,
    pub(super) net: FakeNet,
    /// Address at which other machines reach this one.
    pub(super) advertise: IpAddr,
    /// True if the advertised address is set in the machine's settings.
    pub(super) advertise_said: bool,
    /// True if it offers mirrors from its next start on. The fake then fails to create their devices.
    pub(super) has_drbd: bool,
    random: SeededRandom,
    directory: TempDir,
    daemon: Option<Daemon>,
    programs: Programs,
    _beat: Beat,
}

/// One life of the daemon.
struct Daemon {
    tree: ActorTree<node::Msg>,
    published: PublishedState,
}

/// Planes that are "started" in this process. As processes do, they outlive the daemon.
#[derive(Clone)]
pub(super) struct Planes {
    config: plane::Config,
    logs: FakeLogs,
    /// The machine's end of the mesh, regardless of the process that carries the traffic.
    pub(super) mesh: FakeMesh,
    pub(super) ingress: FakeIngress,
    running: Arc<Mutex<Option<ActorTree<plane::Msg>>>>,
    ended: Arc<Notify>,
    /// While it is set, a plane ends as soon as it is started.
    pub(super) is_broken: Arc<AtomicBool>,
}

impl Planes {
    /// Kills the plane that runs.
    pub(super) fn kill(&self) {
        drop(self.running.lock().unwrap().take());
        self.ended.notify_waiters();
    }
}

#[async_trait]
impl Launcher for Planes {
    async fn run(&self) -> Result<LaunchEnd, ProcessError> {
        if self.is_broken.load(Ordering::Relaxed) {
            return Ok(LaunchEnd::Elsewhere);
        }
        let ended = self.ended.notified();
        let (config, logs, mesh) = (self.config.clone(), self.logs.clone(), self.mesh.clone());
        let ingress = self.ingress.clone();
        let running = Arc::clone(&self.running);
        // A task of its own: who starts a process and dies doesn't take it along.
        let started = tokio::spawn(async move {
            let plane =
                plane::start(config, Arc::new(logs), Arc::new(mesh), Arc::new(ingress), Arc::new(timings()))
                    .await
                    .ok()?;
            *running.lock().unwrap() = Some(plane);
            Some(())
        });
        if let Ok(Some(())) = started.await {
            ended.await;
        }
        Ok(LaunchEnd::Elsewhere)
    }

    async fn keep_small(&self) -> Result<(), ProcessError> {
        // It says nothing.
        Ok(())
    }
}

/// The daemon's intervals, but for an hour that would take a test half a minute.
pub(super) fn timings() -> Timings {
    Timings { certificate_look: secs(120), ..Timings::default() }
}

impl TestNode {
    /// A machine on which no daemon has run.
    pub(super) fn new(name: &'static str, seed: u64) -> Self {
        Self::at(name, seed, FakeNet::default(), Ipv4Addr::LOCALHOST.into())
    }

    /// The same, where others reach it through this network at this address.
    pub(super) fn at(name: &'static str, seed: u64, net: FakeNet, advertise: IpAddr) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let logs = FakeLogs::default();
        let path = directory.path();
        let fakes = Fakes::default();
        let containers = fakes.containers.clone();
        let config = plane::Config {
            data: path.join("data/plane"),
            socket: path.join("plane.sock"),
            name_server: Arc::new(FakeNameServer),
            datapath_state: None,
            freezer: Arc::new(containers.clone()),
            probes: plane::ProbeServer::new(Arc::new(net.clone()), move |_| Some(containers.running())),
        };
        let planes = Planes {
            config,
            logs: logs.clone(),
            mesh: FakeMesh::default(),
            ingress: FakeIngress::default(),
            running: Arc::default(),
            ended: Arc::default(),
            is_broken: Arc::default(),
        };
        let programs = Programs::at(advertise, planes.mesh.clone());
        Self {
            has_drbd: false,
            _beat: Beat::start(fakes.clone(), programs.clone()),
            programs,
            fakes,
            disk: FakeDisk::new(seed),
            logs,
            planes,
            version: "0.1.0",
            name,
            net,
            advertise,
            advertise_said: false,
            acme: FakeAcme::default(),
            random: SeededRandom::new(seed),
            directory,
            daemon: None,
        }
    }

    /// A machine whose daemon has made a cluster of it.
    pub(super) async fn with_cluster(name: &'static str, seed: u64) -> Self {
        let mut machine = Self::new(name, seed);
        machine.start().await;
        machine.api().init(&InitRequest::default()).await.unwrap();
        machine
    }

    /// Starts a daemon here, as production does.
    pub(super) async fn start(&mut self) {
        assert!(self.daemon.is_none(), "a daemon runs on {} already", self.name);
        let data = self.directory.path().join("data");
        let home = until("the last daemon has left its directory", async || {
            NodeDirectory::open(&data).map_err(|error| error.to_string())
        });
        let published = PublishedState::default();
        let args = node::Args {
            settings: Settings {
                name: self.name.parse().unwrap(),
                advertise: self.advertise,
                advertise_said: self.advertise_said,
                listen: "127.0.0.1:0".parse().unwrap(),
                socket: self.directory.path().join("mill.sock"),
                capacity: Resources { cpu: Millicores(4000), memory: Bytes(4 << 30) },
                allowed: Default::default(),
                version: self.version.to_owned(),
                offer: NodeOffer { mirrors: self.has_drbd, ..NodeOffer::default() },
                private_paths: vec![],
                cgroup_parent: "/mill".to_owned(),
            },
            home: Arc::new(home.await),
            outside: NodeDrivers {
                drivers: self.fakes.drivers(),
                disk: Arc::new(self.disk.clone()),
                random: Arc::new(self.random.clone()),
                logs: Arc::new(self.logs.clone()),
                plane: Arc::new(self.planes.clone()),
                net: Arc::new(self.net.clone()),
                mesh: Arc::new(self.planes.mesh.clone()),
                acme: Arc::new(self.acme.clone()),
            },
            published: published.clone(),
            containerd: None,
            plane_socket: self.planes.config.socket.clone(),
            doctor: Arc::new(|| Box::pin(async { vec![] })),
            backups: None,
        };
        let tree = node::start(args, Arc::new(timings())).await.unwrap();
        // The API opens its socket after the root is up.
        assert_eq!(tree.introspect().silent(&["daemon/http"], secs(5)).await, []);
        self.daemon = Some(Daemon { tree, published });
    }

    /// Returns true if the machine is marked as a member. A daemon on a marked machine must not start without its
    /// log.
    pub(super) fn is_marked_as_member(&self) -> bool {
        self.directory.path().join("data/member").exists()
    }

    /// The daemon's directory.
    pub(super) fn data(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    /// Returns the directory of the daemon's log.
    pub(super) fn log_directory(&self) -> PathBuf {
        self.directory.path().join("data/raft")
    }

    /// The daemon is killed; the machine goes on.
    pub(super) async fn kill(&mut self) {
        let daemon = self.daemon.take().unwrap();
        let actors = daemon.tree.introspect();
        // What a thread still writes is of a dead process.
        self.disk.crash(Crash::Process);
        drop(daemon);
        until("the daemon is dead", async || match actors.tree().await.status {
            LifecycleState::Stopped => Ok(()),
            status => Err(format!("{status:?}")),
        })
        .await;
    }

    /// Kills the daemon and the data plane. Other nodes take the machine for dead, but its containers keep running.
    pub(super) async fn disappear(&mut self) {
        self.kill().await;
        self.planes.kill();
    }

    /// The machine is without power for a moment: nothing that ran on it is left, and of its disk what was synced.
    pub(super) async fn lose_power(&mut self) {
        self.disk.crash(Crash::Torn);
        self.kill().await;
        self.planes.kill();
        self.fakes.containers.reboot();
    }

    /// Stops the containers, as the daemon does when its machine shuts down.
    pub(super) async fn halt(&self) {
        self.daemon.as_ref().unwrap().tree.root().ask(secs(120), node::Msg::Halt).await.unwrap();
    }

    /// The daemon is told to stop, and does.
    pub(super) async fn stop(&mut self) {
        let daemon = self.daemon.take().unwrap();
        node::stop(daemon.tree, &daemon.published, &timings()).await.unwrap();
    }

    /// Starts the daemon if it doesn't run, as systemd does.
    pub(super) async fn revive(&mut self) {
        if let Some(daemon) = &self.daemon {
            if daemon.tree.introspect().tree().await.status != LifecycleState::Stopped {
                return;
            }
            self.gives_up().await;
        }
        self.start().await;
    }

    /// Waits until the daemon gives up, and says why it did.
    pub(super) async fn gives_up(&mut self) -> String {
        let daemon = self.daemon.take().unwrap();
        match daemon.tree.ended().await {
            TreeEnd::GaveUp { error } => error,
            TreeEnd::Stopped => panic!("it stopped in order"),
        }
    }

    /// Returns true if a daemon runs on this machine.
    pub(super) const fn is_on(&self) -> bool {
        self.daemon.is_some()
    }

    /// Returns the daemon's Raft role.
    pub(super) fn role(&self) -> Leadership {
        *self.daemon.as_ref().unwrap().published.role.borrow()
    }

    /// The state by which it finds others.
    pub(super) fn known(&self) -> Arc<Cluster> {
        Arc::clone(&self.daemon.as_ref().unwrap().published.known.borrow())
    }

    pub(super) fn api(&self) -> Api {
        Api::local(self.socket())
    }

    pub(super) fn socket(&self) -> PathBuf {
        self.directory.path().join("mill.sock")
    }

    pub(super) fn actors(&self) -> Introspect {
        self.daemon.as_ref().unwrap().tree.introspect()
    }

    /// The state as this node has applied it.
    pub(super) fn cluster(&self) -> Arc<Cluster> {
        Arc::clone(&self.daemon.as_ref().unwrap().published.cluster.borrow())
    }

    /// The first state that its daemon shows.
    pub(super) async fn shown_first(&self) -> Arc<Cluster> {
        let mut published = self.daemon.as_ref().unwrap().published.cluster.subscribe();
        Arc::clone(&*published.wait_for(|cluster| cluster.is_bootstrapped()).await.unwrap())
    }

    /// Begins a deploy of this config, or hears why not.
    pub(super) async fn try_begin(&self, config: &str) -> Result<Deploy, ClientError> {
        self.api().deploy(&DeployRequest::new(config, "mill.kdl", "shop".parse().unwrap())).await
    }

    /// Begins a deploy of this config, as soon as the daemon takes it.
    pub(super) async fn begin(&self, config: &str) -> Deploy {
        until("the daemon takes the deploy", async || {
            self.try_begin(config).await.map_err(|error| format!("{error:?}"))
        })
        .await
    }

    /// Waits for the end of a deploy.
    pub(super) async fn end_of(&self, id: DeployId) -> Deploy {
        until("the deploy ends", async || match self.api().deploy_status(id).await {
            Ok(deploy) if deploy.state.is_over() => Ok(deploy),
            other => Err(format!("{other:?}")),
        })
        .await
    }

    /// Deploys this config, and sees that it succeeds and that what it wants runs.
    pub(super) async fn deploy(&self, config: &str) -> DeployId {
        let begun = self.begin(config).await;
        let ended = self.end_of(begun.id).await;
        assert_eq!(ended.state, DeployState::Succeeded, "{ended:#?}");
        self.settles().await;
        ended.id
    }

    /// Waits until what runs is exactly what is wanted, and healthy.
    pub(super) async fn settles(&self) {
        until("what runs is what is wanted", async || self.is_settled()).await;
        self.ran_nothing_twice();
    }

    /// Waits for the end of all deploys and until what runs is what is wanted; the daemon may have to be started for it.
    pub(super) async fn settles_after(&mut self, told: &[String]) {
        for _ in 0..3600 {
            self.revive().await;
            super::pass(secs(1)).await;
            let open = self.cluster().deploys.values().any(|deploy| deploy.outcome.is_none());
            if !open && self.is_settled().is_ok() {
                return self.ran_nothing_twice();
            }
        }
        panic!("what runs isn't what is wanted: {:?} after {told:#?}", self.is_settled());
    }

    /// The containers that the state wants, all of them healthy; or what else there is.
    fn is_settled(&self) -> Result<(), String> {
        let cluster = self.cluster();
        let wanted = |alloc: &&Arc<Alloc>| alloc.is_wanted() && alloc.status.phase == Phase::Healthy;
        let healthy: BTreeSet<ContainerName> = cluster
            .allocs
            .values()
            .filter(wanted)
            .map(|alloc| ContainerName { alloc: alloc.id.clone(), incarnation: alloc.status.incarnation })
            .collect();
        let services = cluster.projects.values().flat_map(|project| project.services.values());
        let replicas: u32 = services.map(|service| service.spec.replicas).sum();
        let live = cluster.allocs.values().filter(|alloc| alloc.is_live()).count();
        let running = self.fakes.containers.running();
        let count = usize::try_from(replicas).unwrap();
        match running == healthy && healthy.len() == count && live == count {
            true => Ok(()),
            false => Err(format!("{replicas} wanted, {live} live, healthy {healthy:?}, running {running:?}")),
        }
    }

    /// No incarnation was started twice, no alloc has two containers, and no port has two programs.
    pub(super) fn ran_nothing_twice(&self) {
        let started = self.fakes.containers.started();
        let names: BTreeSet<&ContainerName> = started.iter().map(|launch| &launch.name).collect();
        assert_eq!(names.len(), started.len(), "an incarnation was started twice");
        let running = self.fakes.containers.running();
        let allocs: BTreeSet<_> = running.iter().map(|name| &name.alloc).collect();
        assert_eq!(allocs.len(), running.len(), "two containers of one alloc: {running:?}");
        assert_eq!(self.programs.wrong(), Vec::<String>::new());
    }

    /// Undeploys the project, and waits until it uses no more resources. Only the data kept for later diagnosis
    /// remains.
    pub(super) async fn undeploy(&self) {
        let begun = self.api().undeploy(&"shop".parse().unwrap()).await.unwrap();
        self.end_of(begun.id).await;
        until("nothing is left", async || {
            let containers = self.fakes.containers.leftovers(&BTreeSet::new()).await;
            let pipes = self.logs.pipes().await;
            let (held, captured) = (self.logs.held(), self.logs.captured());
            let agent = self.actors().tree().await;
            let ports = agent.find("daemon/agent").map(|agent| agent.observed["ports_held"].clone());
            let left = format!("{containers:?} {pipes:?} {held:?} {captured:?} {ports:?}");
            match left == "Ok({}) Ok([]) [] [] Some(Number(0))" {
                true => Ok(()),
                false => Err(left),
            }
        })
        .await;
    }

    /// The tags of what runs, in order.
    pub(super) fn tags(&self) -> Vec<String> {
        let running = self.fakes.containers.running();
        let started = self.fakes.containers.started();
        let launches = started.iter().filter(|launch| running.contains(&launch.name));
        let mut tags: Vec<String> = launches.filter_map(|launch| launch.image.tag.clone()).collect();
        tags.sort();
        tags
    }
}
