//! A small world carries out what is decided: commands are applied at once, nodes report when told to.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use mill_fsm::{Admission, CommandOutput, Deploy, DeployKind, Entry, Outcome, Rejected, StepState};
use mill_model::node::NodeFacts;
use mill_model::outage::{Outages, Reachability};
use mill_model::ports::MappedPort;
use mill_model::{
    AllocId, Bytes, DeployId, Ended, Failure, Incarnation, Labels, Millicores, Networks, NodeId, NodeName,
    Phase, ProjectSpec, Resources, Roles, ServiceSpec, TaskSpec, WorkloadName,
};

use super::super::*;
use crate::leader::monitoring::monitored;
use crate::prefetch::{PrefetchState, PrefetchStatus};

pub(crate) struct World {
    pub(crate) cluster: Cluster,
    pub(super) now: Timestamp,
    random: u64,
    next_port: u16,
    /// Failures of allocs by image. Others become healthy, or exit with 0 if they are tasks.
    pub(crate) fails: Vec<(&'static str, Failure)>,
    /// Images whose containers keep running after the stop signal.
    pub(super) finishing: Vec<&'static str>,
    pub(crate) fetching: PrefetchTracker,
    /// Fetch states that nodes report, by image. Other images are present as soon as they are requested.
    pub(crate) fetched: Vec<(&'static str, PrefetchState)>,
    /// Nodes that don't answer and whose actions stay unseen.
    pub(crate) down: DownNodes,
    pub(crate) probed: Outages,
    /// Nodes that only the leader doesn't reach.
    pub(super) unreached: DownNodes,
    pub(super) without_runtime: DownNodes,
    pub(super) session_ages: BTreeMap<NodeId, Duration>,
    pub(super) lost_replicas: LostReplicas,
}

fn image(name: &str) -> mill_model::ImageRef {
    format!("r.test/{name}").parse().unwrap()
}

pub(crate) fn service(name: &str, text: &str, replicas: u32, depends_on: &[&str]) -> ServiceSpec {
    let mut spec = ServiceSpec::new(WorkloadName::new(name).unwrap(), image(text));
    spec.container.resources = Resources { cpu: Millicores(100), memory: Bytes(64 << 20) };
    spec.replicas = replicas;
    spec.depends_on = depends_on.iter().map(|name| WorkloadName::new(*name).unwrap()).collect();
    spec
}

pub(super) fn task(name: &str, text: &str) -> TaskSpec {
    TaskSpec::new(WorkloadName::new(name).unwrap(), image(text))
}

pub(crate) fn project(name: &str, services: Vec<ServiceSpec>, tasks: Vec<TaskSpec>) -> Arc<ProjectSpec> {
    Arc::new(ProjectSpec { name: name.parse().unwrap(), services, tasks })
}

fn node(id: u64, mib: u64) -> NodeFacts {
    NodeFacts {
        id: NodeId(id),
        name: NodeName::new(format!("node-{id}")).unwrap(),
        advertise: IpAddr::V4(Ipv4Addr::new(10, 0, 0, u8::try_from(id).unwrap())),
        capacity: Resources { cpu: Millicores(4000), memory: Bytes(mib << 20) },
        version: "0".to_owned(),
        roles: Roles::Both,
        mesh_keys: vec![],
        allowed: Default::default(),
        tls_key: None,
        offer: Default::default(),
    }
}

fn said(labels: &[(&str, &str)]) -> Labels {
    labels.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
}

impl World {
    pub(crate) fn new() -> Self {
        let mut world = Self {
            cluster: Cluster::default(),
            now: Timestamp(1_000_000),
            random: 7,
            next_port: 30_000,
            fails: vec![],
            finishing: vec![],
            fetching: PrefetchTracker::default(),
            fetched: vec![],
            down: DownNodes::new(),
            probed: Outages::new(),
            unreached: DownNodes::new(),
            without_runtime: DownNodes::new(),
            session_ages: BTreeMap::new(),
            lost_replicas: LostReplicas::default(),
        };
        let bootstrap = Command::Bootstrap {
            level: mill_fsm::level::LEVEL,
            cluster_id: "c".to_owned(),
            node: node(1, 1024),
            admin_token_hash: [1; 32],
            ca_certificate: String::new(),
            networks: Networks::default(),
        };
        world.apply(bootstrap).unwrap();
        world
    }

    /// Another node, with room for so many MiB.
    pub(crate) fn join(&mut self, id: u64, mib: u64, labels: &[(&str, &str)]) {
        let facts = node(id, mib);
        let key = [u8::try_from(id).unwrap(); 32];
        let new = Admission { key, facts: facts.clone(), labels: said(labels), replaces: None, token: None };
        assert_eq!(self.apply(Command::AdmitNode(new)), Ok(CommandOutput::Node(NodeId(id))));
        self.apply(Command::RegisterNode(facts)).unwrap();
    }

    /// Changes the labels of a node.
    pub(super) fn label(&mut self, id: u64, labels: &[(&str, &str)], unset: &[&str]) {
        let unset = unset.iter().map(|name| name.parse().unwrap()).collect();
        self.apply(Command::LabelNode { node: NodeId(id), set: said(labels), unset }).unwrap();
    }

    /// Returns the number of replicas that stay, by node.
    pub(super) fn spread(&self, workload: &str) -> BTreeMap<u64, u32> {
        let mine =
            |alloc: &&Arc<mill_fsm::Alloc>| alloc.is_wanted() && alloc.workload.to_string() == workload;
        self.cluster.allocs.values().filter(mine).fold(BTreeMap::new(), |mut counts, alloc| {
            *counts.entry(alloc.node.0).or_default() += 1;
            counts
        })
    }

    #[expect(clippy::needless_pass_by_value, reason = "a command is handed over, as in production")]
    pub(crate) fn apply(&mut self, command: Command) -> Result<CommandOutput, Rejected> {
        let bytes = Entry { now: self.now, command: command.clone() }.encode();
        assert_eq!(Entry::decode(&bytes).unwrap().command, command);
        let result = self.cluster.apply(&bytes).unwrap();
        self.cluster.check().unwrap();
        let snapshot = Cluster::from_snapshot(&self.cluster.to_snapshot()).unwrap();
        assert_eq!(snapshot, self.cluster);
        result
    }

    pub(crate) fn begin(&mut self, target: &Arc<ProjectSpec>, kind: DeployKind) -> DeployId {
        self.begin_replacing(target, kind, false)
    }

    pub(crate) fn begin_replacing(
        &mut self,
        target: &Arc<ProjectSpec>,
        kind: DeployKind,
        replace: bool,
    ) -> DeployId {
        let command = Command::BeginDeploy(mill_fsm::NewDeploy {
            replace,
            ..mill_fsm::NewDeploy::new(kind, Arc::clone(target), "test")
        });
        match self.apply(command).unwrap() {
            CommandOutput::Deploy(id) => id,
            other => panic!("a deploy has an id: {other:?}"),
        }
    }

    /// Nodes that are down are unreachable, unless `probed` says otherwise.
    pub(crate) fn outages(&self) -> Outages {
        let unreachable = self.down.iter().map(|node| (*node, Reachability::Unreachable.into()));
        unreachable.chain(self.probed.clone()).collect()
    }

    /// Time goes on.
    pub(crate) fn pass(&mut self, time: Duration) {
        self.now = self.now.after(time);
    }

    /// Returns the leader's current decision without carrying it out.
    pub(crate) fn decided(&mut self) -> Decision {
        let timings = Timings::default();
        let mut random = self.random;
        let mut draw = || {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            random >> 20
        };
        let facts = LeaderInput {
            cluster: &self.cluster.clone(),
            down: &self.down,
            outages: &self.outages(),
            unreached: &self.unreached,
            without_runtime: &self.without_runtime,
            session_ages: &self.session_ages,
            fetching: &self.fetching.clone(),
            now: self.now,
            timings: &timings,
        };
        let mut decision = decide(&facts, &mut draw);
        let without_session = &self.unreached - &self.without_runtime;
        self.lost_replicas.advance(&facts, &without_session, self.now.since(Timestamp(0)), &mut decision);
        self.random = random;
        decision
    }

    /// Lets the leader decide once; whether it had anything to do.
    pub(crate) fn decide(&mut self) -> bool {
        let decision = self.decided();
        let busy = !decision.commands.is_empty() | self.nodes_answer(decision.fetches);
        for command in decision.commands {
            self.apply(command).unwrap();
        }
        busy
    }

    /// Nodes are told what to fetch and say how it goes; whether that is news.
    pub(crate) fn nodes_answer(&mut self, fetches: BTreeMap<NodeId, PrefetchPlan>) -> bool {
        let state = |image: &mill_model::ImageRef| {
            let known = self.fetched.iter().find(|(name, _)| *name == image.repository);
            known.map_or(PrefetchState::Here, |(_, state)| state.clone())
        };
        let fetch = |(image, deploy): (&mill_model::ImageRef, &DeployId)| {
            (image.clone(), PrefetchStatus { deploy: *deploy, state: state(image), shortages: vec![] })
        };
        let said = fetches.iter().map(|(node, images)| (*node, images.iter().map(fetch).collect())).collect();
        let fetching = PrefetchTracker { said, asked: fetches };
        let news = fetching != self.fetching;
        self.fetching = fetching;
        news
    }

    /// Nodes get every alloc one phase on; whether any moved.
    pub(crate) fn work(&mut self) -> bool {
        let nodes: Vec<NodeId> = self.cluster.nodes.keys().copied().collect();
        let hears = |node: &NodeId| !self.down.contains(node) && !self.unreached.contains(node);
        let up = nodes.into_iter().filter(hears).collect::<Vec<_>>();
        up.into_iter().filter(|node| self.work_of(*node)).count() > 0
    }

    fn work_of(&mut self, node: NodeId) -> bool {
        let mut statuses = vec![];
        for alloc in self.cluster.allocs_on(node).filter(|alloc| alloc.is_live()) {
            let image = self.cluster.runnables[&alloc.version.hash].container().image.repository.clone();
            let fails =
                self.fails.iter().find(|(name, _)| *name == image).map(|(_, failure)| failure.clone());
            let is_finishing = self.finishing.contains(&image.as_str());
            let mut status = alloc.status.clone();
            status.revision += 1;
            status.since = self.now;
            let end = |failure| {
                Some(Ended { incarnation: Incarnation(1), failure, at: self.now, code: None, overdue: false })
            };
            match (status.phase, &alloc.stop, fails) {
                (Phase::Stopping, Some(_), _) if is_finishing => continue,
                (_, Some(_), _) if is_finishing => status.phase = Phase::Stopping,
                (_, Some(_), _) => status.phase = Phase::Stopped,
                (Phase::Pending, None, _) if !alloc.awaits_dependencies => {
                    status.phase = Phase::Starting;
                    status.incarnation = Incarnation(1);
                    let declared = &self.cluster.runnables[&alloc.version.hash].container().ports;
                    let mapped = declared.iter().zip(self.next_port..);
                    let mapped = mapped
                        .map(|(port, number)| MappedPort::new(port.clone(), number.try_into().unwrap()));
                    status.ports = mapped.collect();
                    self.next_port += u16::try_from(declared.len()).unwrap();
                }
                (Phase::Starting | Phase::Waiting, None, Some(failure)) => {
                    status.failures += 1;
                    status.phase = if alloc.is_task { Phase::Failed } else { Phase::Waiting };
                    status.last_end = end(Some(failure));
                }
                (Phase::Starting, None, None) if alloc.is_task => {
                    status.phase = Phase::Stopped;
                    status.last_end = end(None);
                }
                // It ran on, and its node is back.
                (Phase::Starting | Phase::Lost, None, None) => status.phase = Phase::Healthy,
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

    /// Runs until there is nothing left to do. Returns the lowest number of healthy replicas of `watched` on the way.
    pub(crate) fn settle(&mut self, watched: &str) -> usize {
        let mut fewest = self.healthy(watched).len();
        for _ in 0..500 {
            let busy = self.decide();
            fewest = fewest.min(self.healthy(watched).len());
            let moved = self.work();
            fewest = fewest.min(self.healthy(watched).len());
            let is_monitored =
                self.cluster.deploys.values().any(|it| !monitored(&self.cluster, it).is_empty());
            if !busy && !moved && !is_monitored {
                return fewest;
            }
            self.now = self.now.after(Duration::from_millis(100));
        }
        panic!("never settles: {:#?}", self.cluster.deploys);
    }

    pub(crate) fn healthy(&self, workload: &str) -> Vec<AllocId> {
        let healthy = |alloc: &&Arc<mill_fsm::Alloc>| {
            alloc.workload.to_string() == workload && alloc.status.phase == Phase::Healthy
        };
        self.cluster.allocs.values().filter(healthy).map(|alloc| alloc.id.clone()).collect()
    }

    pub(crate) fn images(&self, workload: &str) -> Vec<String> {
        let image = |id: &AllocId| {
            let hash = self.cluster.allocs[id].version.hash;
            self.cluster.runnables[&hash].container().image.repository.clone()
        };
        self.healthy(workload).iter().map(image).collect()
    }

    pub(crate) fn deploy(&self, id: DeployId) -> &Deploy {
        &self.cluster.deploys[&id]
    }

    pub(crate) fn outcome(&self, id: DeployId) -> Outcome {
        self.deploy(id).outcome.unwrap()
    }

    pub(super) fn state(&self, id: DeployId, name: &str) -> StepState {
        self.deploy(id).steps[&WorkloadName::new(name).unwrap()].state
    }
}
