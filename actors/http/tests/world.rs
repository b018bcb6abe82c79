//! A cluster moved by commands, for tests of what is shown of it.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use mill_api::Token;
use mill_api::token::{SECRET_BYTES, TokenKind};
use mill_api::trust::Fingerprint;
use mill_control::leader::monitoring::monitored;
use mill_control::leader::{DownNodes, LeaderInput, decide};
use mill_control::prefetch::{PrefetchPlan, PrefetchState, PrefetchStatus, PrefetchTracker};
use mill_fsm::{Alloc, Cluster, Command, CommandOutput, DeployKind, Entry, Rejected};
use mill_model::node::NodeFacts;
use mill_model::ports::{MappedPort, Port, Protocol};
use mill_model::spec::Update;
use mill_model::{
    AllocId, Bytes, ContainerSpec, DeployId, Ended, Failure, ImageRef, Incarnation, Leadership, Millicores,
    Networks, NodeId, Phase, ProjectSpec, Resources, Roles, ServiceSpec, TaskSpec, Timestamp, Timings,
    Workload,
};

use mill_model::Term;

/// A cluster of one node that carries out what is decided.
pub(crate) struct World {
    pub(crate) cluster: Cluster,
    pub(crate) now: Timestamp,
    random: u64,
    /// Failures of allocs, by a part of the image's name. Other allocs become healthy, or exit with 0 if they are
    /// tasks.
    pub(crate) fails: Vec<(String, Failure)>,
    fetching: PrefetchTracker,
    /// State of prefetched images, by a part of the image's name. Other images are present as soon as they are
    /// requested.
    pub(crate) fetched: Vec<(String, PrefetchState)>,
    timings: Box<Timings>,
}

/// The certificate of the world's CA: no more than what tokens carry the fingerprint of.
const CA: &str = "-----BEGIN CERTIFICATE-----\nY2E=\n-----END CERTIFICATE-----\n";

/// The token that the world's cluster knows.
pub(crate) fn token() -> Token {
    Token::new(TokenKind::Api, [7; SECRET_BYTES], Fingerprint::of(b"ca"))
}

pub(crate) fn container(image: &str) -> ContainerSpec {
    ContainerSpec {
        resources: Resources { cpu: Millicores(100), memory: Bytes(64 << 20) },
        ..ContainerSpec::new(image.parse().unwrap())
    }
}

pub(crate) fn service(name: &str, image: &str, replicas: u32) -> ServiceSpec {
    ServiceSpec {
        name: name.parse().unwrap(),
        container: container(image),
        replicas,
        health: None,
        routes: vec![],
        listen: vec![],
        allow: vec![],
        update: Update::default(),
        depends_on: vec![],
        awaits_start: vec![],
        optional_dependencies: vec![],
        restarts_with: vec![],
        place: vec![],
        aliases: vec![],
        backups: vec![],
        standbys: vec![],
        availability: None,
        disposable: vec![],
        auto_update: None,
        may_end: false,
        per_node: false,
    }
}

pub(crate) fn task(name: &str, image: &str) -> TaskSpec {
    TaskSpec { container: container(image), ..TaskSpec::new(name.parse().unwrap(), image.parse().unwrap()) }
}

pub(crate) fn after(name: &str, service: ServiceSpec) -> ServiceSpec {
    ServiceSpec { depends_on: vec![name.parse().unwrap()], ..service }
}

pub(crate) fn project(name: &str, services: Vec<ServiceSpec>, tasks: Vec<TaskSpec>) -> Arc<ProjectSpec> {
    Arc::new(ProjectSpec { name: name.parse().unwrap(), services, tasks })
}

pub(crate) fn workload(text: &str) -> Workload {
    let (project, name) = text.split_once('/').unwrap();
    Workload { project: project.parse().unwrap(), name: name.parse().unwrap() }
}

impl World {
    /// Before `mill init`.
    pub(crate) fn idle() -> Self {
        let cluster = Cluster::default();
        Self {
            cluster,
            now: Timestamp(1_000_000),
            random: 7,
            fails: vec![],
            fetching: PrefetchTracker::default(),
            fetched: vec![],
            timings: Box::default(),
        }
    }

    pub(crate) fn new() -> Self {
        let mut world = Self::idle();
        let node = NodeFacts {
            id: NodeId(1),
            name: "node-1".parse().unwrap(),
            advertise: IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1)),
            capacity: Resources { cpu: Millicores(4000), memory: Bytes(1 << 30) },
            version: "0.1.0".to_owned(),
            roles: Roles::Both,
            mesh_keys: vec![],
            allowed: Default::default(),
            tls_key: None,
            offer: Default::default(),
        };
        let bootstrap = Command::Bootstrap {
            level: mill_fsm::level::LEVEL,
            cluster_id: "c".to_owned(),
            node,
            admin_token_hash: token().secret_hash(),
            ca_certificate: CA.to_owned(),
            networks: Networks::default(),
        };
        world.apply(bootstrap).unwrap();
        world
    }

    pub(crate) fn apply(&mut self, command: Command) -> Result<CommandOutput, Rejected> {
        let bytes = Entry { now: self.now, command }.encode();
        let result = self.cluster.apply(&bytes).unwrap();
        self.cluster.check().unwrap();
        result
    }

    pub(crate) fn begin(&mut self, target: &Arc<ProjectSpec>, kind: DeployKind) -> DeployId {
        let command = Command::BeginDeploy(mill_fsm::NewDeploy::new(kind, Arc::clone(target), "test"));
        match self.apply(command).unwrap() {
            CommandOutput::Deploy(id) => id,
            other => panic!("a deploy has an id: {other:?}"),
        }
    }

    /// A whole deploy.
    pub(crate) fn deploy(&mut self, target: &Arc<ProjectSpec>) -> DeployId {
        let id = self.begin(target, DeployKind::Deploy);
        self.settle();
        id
    }

    /// Lets the leader decide once; whether it had anything to do.
    pub(crate) fn decide(&mut self) -> bool {
        let mut random = self.random;
        let mut draw = || {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            random >> 20
        };
        let facts = LeaderInput {
            cluster: &self.cluster.clone(),
            down: &DownNodes::new(),
            outages: &Default::default(),
            unreached: &Default::default(),
            without_runtime: &Default::default(),
            session_ages: &[].into(),
            fetching: &self.fetching.clone(),
            now: self.now,
            timings: &self.timings,
        };
        let decision = decide(&facts, &mut draw);
        self.random = random;
        // No replica crashes by itself here, so the time for which an update is monitored is skipped.
        let trials = self.cluster.deploys.values().flat_map(|deploy| monitored(&self.cluster, deploy));
        let until = trials.filter_map(|trial| trial.until).max().filter(|until| *until > self.now);
        self.now = until.unwrap_or(self.now);
        let busy = !decision.commands.is_empty() | self.answer(decision.fetches) | until.is_some();
        for command in decision.commands {
            self.apply(command).unwrap();
        }
        busy
    }

    /// The node is told what to fetch and says how it goes; whether that is news.
    fn answer(&mut self, fetches: BTreeMap<NodeId, PrefetchPlan>) -> bool {
        let fetch = |(image, deploy): (&ImageRef, &DeployId)| {
            let known = self.fetched.iter().find(|(name, _)| image.to_string().contains(name));
            let state = known.map_or(PrefetchState::Here, |(_, state)| state.clone());
            (image.clone(), PrefetchStatus { deploy: *deploy, state, shortages: vec![] })
        };
        let said = fetches.iter().map(|(node, images)| (*node, images.iter().map(fetch).collect())).collect();
        let fetching = PrefetchTracker { said, asked: fetches };
        let news = fetching != self.fetching;
        self.fetching = fetching;
        news
    }

    /// The node gets every alloc one phase on; whether any moved.
    pub(crate) fn work(&mut self) -> bool {
        let nodes: Vec<NodeId> = self.cluster.nodes.keys().copied().collect();
        nodes.into_iter().filter(|node| self.work_of(*node)).count() > 0
    }

    fn work_of(&mut self, node: NodeId) -> bool {
        let mut statuses = vec![];
        for alloc in self.cluster.allocs_on(node).filter(|alloc| alloc.is_live()) {
            let image = self.cluster.runnables[&alloc.version.hash].container().image.to_string();
            let fails = self.fails.iter().find(|(name, _)| image.contains(name));
            let mut status = alloc.status.clone();
            status.revision += 1;
            status.since = self.now;
            let end = |failure| {
                Some(Ended { incarnation: Incarnation(1), failure, at: self.now, code: None, overdue: false })
            };
            match (status.phase, &alloc.stop, fails) {
                (_, Some(_), _) => status.phase = Phase::Stopped,
                (Phase::Pending, None, _) => status.phase = Phase::Pulling,
                (Phase::Pulling, None, _) => {
                    status.phase = Phase::Starting;
                    status.incarnation = Incarnation(1);
                    let declared =
                        Port { name: None, number: 80.try_into().unwrap(), protocol: Protocol::Tcp };
                    let mapped = 20_000
                        + u16::try_from(status.since.0 % 9000).unwrap()
                        + u16::try_from(statuses.len()).unwrap();
                    status.ports = vec![MappedPort::new(declared, mapped.try_into().unwrap())];
                }
                (Phase::Starting | Phase::Waiting, None, Some((_, failure))) => {
                    status.failures += 1;
                    status.phase = if alloc.is_task { Phase::Failed } else { Phase::Waiting };
                    status.last_end = end(Some(failure.clone()));
                }
                (Phase::Starting, None, None) if alloc.is_task => {
                    status.phase = Phase::Stopped;
                    status.last_end = end(None);
                }
                (Phase::Starting, None, None) => status.phase = Phase::Healthy,
                _ => continue,
            }
            statuses.push(status);
        }
        let moved = !statuses.is_empty();
        if moved {
            self.apply(Command::ReportAllocs { node, statuses }).unwrap();
        }
        moved
    }

    /// One round of leader and node, and a tenth of a second; whether anything happened.
    pub(crate) fn step(&mut self) -> bool {
        let busy = self.decide();
        let moved = self.work();
        self.now = self.now.after(Duration::from_millis(100));
        busy || moved
    }

    pub(crate) fn settle(&mut self) {
        for _ in 0..500 {
            if !self.step() {
                return;
            }
        }
        panic!("never settles: {:#?}", self.cluster.deploys);
    }

    pub(crate) fn allocs(&self, workload: &Workload) -> Vec<Arc<Alloc>> {
        self.cluster.allocs_of(workload).cloned().collect()
    }

    /// The node says something of an alloc.
    pub(crate) fn report(&mut self, id: &AllocId, change: impl FnOnce(&mut mill_model::AllocStatus)) {
        let mut status = self.cluster.allocs[id].status.clone();
        status.revision += 1;
        status.since = self.now;
        change(&mut status);
        self.apply(Command::ReportAllocs { node: NodeId(1), statuses: vec![status] }).unwrap();
    }
}

pub(crate) fn leading() -> Leadership {
    Leadership { term: Term(1), leader: Some(NodeId(1)), is_leading: true }
}
