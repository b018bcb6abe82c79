//! Several machines and the network between them.

use std::collections::BTreeSet;
use std::time::SystemTime;

use mill_api::daemon::InitRequest;
use mill_api::join::{JoinCluster, JoinedCluster};
use mill_api::tokens::CreateToken;
use mill_api::{ClientError, Token};
use mill_drivers_network::net::FakeNetwork;
use mill_drivers_system::clock::Clock as _;
use mill_fsm::Cluster;
use mill_model::{Labels, NodeId, Phase, RoleName, Roles, Timestamp};

use super::machine::TestNode;
use super::until;

const NAMES: [&str; 7] = ["node-1", "node-2", "node-3", "node-4", "node-5", "node-6", "node-7"];

/// Machines that can reach each other.
pub(super) struct TestCluster {
    pub(super) network: FakeNetwork,
    /// Node 1 and so on: each has joined the cluster of the first.
    pub(super) machines: Vec<TestNode>,
}

impl TestCluster {
    /// Machines on which nothing runs.
    pub(super) fn of(count: usize, seed: u64) -> Self {
        let network = FakeNetwork::default();
        let machine = |(number, name): (u8, &&'static str)| {
            let address = [10, 0, 0, number].into();
            let machine = TestNode::at(name, seed * 10 + u64::from(number), network.machine(), address);
            // TLS looks at the real clock.
            let clock = machine.fakes.clock.clone();
            clock.jump_forward(Timestamp::from(SystemTime::now()).since(clock.now()));
            machine
        };
        let machines = (1..).zip(NAMES.iter().take(count)).map(machine).collect();
        Self { network, machines }
    }

    /// A cluster of all of them.
    pub(super) async fn with_cluster(count: usize, seed: u64) -> Self {
        Self::of(count, seed).form().await
    }

    /// Starts the machines, and makes a cluster of them.
    pub(super) async fn form(self) -> Self {
        let (count, mut town) = (self.machines.len(), self);
        town.machines[0].start().await;
        town.machines[0].api().init(&InitRequest::default()).await.unwrap();
        for number in 1..count {
            town.machines[number].start().await;
            town.join(number, 0).await.unwrap();
        }
        let odd = count - (count + 1) % 2;
        until("an odd number of them votes", async || {
            let tree = town.machines[0].actors().tree().await;
            let log = &tree.find("daemon/raft").ok_or("there is no log")?.observed;
            let number = |voters: &str| log[voters].as_array().map(Vec::len);
            match (number("voters"), number("voters_until_now")) {
                (Some(voters), Some(0)) if voters == odd => Ok(()),
                _ => Err(log.to_string()),
            }
        })
        .await;
        town.agrees().await;
        town
    }

    /// Returns the request with which a machine joins the cluster, with a token created by machine `by`.
    pub(super) async fn invitation(&self, by: usize) -> JoinCluster {
        let request = CreateToken::new(RoleName::Join);
        let token = self.machines[by].api().create_token(&request).await.unwrap().token;
        self.invitation_with(by, token).await
    }

    pub(super) async fn invitation_with(&self, by: usize, token: Token) -> JoinCluster {
        let at = until("it listens", async || {
            let daemon = self.machines[by].api().daemon().await.map_err(|error| error.to_string())?;
            daemon.listen.ok_or_else(|| "not yet".to_owned())
        });
        let (roles, labels) = (Roles::Both, Labels::new());
        JoinCluster { at: at.await.to_string(), token, name: None, advertise: None, roles, labels }
    }

    /// Has a machine join by another.
    pub(super) async fn join(&self, number: usize, by: usize) -> Result<JoinedCluster, ClientError> {
        let invitation = self.invitation(by).await;
        self.machines[number].api().join_cluster(&invitation).await
    }

    /// The machine that leads.
    pub(super) async fn leader(&self) -> usize {
        until("a node leads", async || {
            let leads = |machine: &TestNode| machine.is_on() && machine.role().is_leading;
            self.machines.iter().position(leads).ok_or_else(|| "no node".to_owned())
        })
        .await
    }

    /// Waits until all machines that are up have the same state.
    pub(super) async fn agrees(&self) {
        until("all have the same state", async || {
            let up = self.machines.iter().filter(|machine| machine.is_on());
            let states: Vec<_> = up.map(TestNode::cluster).collect();
            match states.windows(2).all(|two| two[0] == two[1]) && states[0].is_bootstrapped() {
                true => Ok(()),
                false => Err(states.iter().map(|state| format!("{} nodes; ", state.nodes.len())).collect()),
            }
        })
        .await;
    }

    /// Waits until what runs on all of them together is exactly what is wanted, and healthy.
    pub(super) async fn settles(&self) {
        until("what runs is what is wanted", async || self.is_settled()).await;
        self.machines.iter().for_each(TestNode::ran_nothing_twice);
    }

    fn is_settled(&self) -> Result<(), String> {
        let cluster: &Cluster = &self.machines.iter().find(|machine| machine.is_on()).unwrap().cluster();
        let services = cluster.projects.values().flat_map(|project| project.services.values());
        let wanted: u32 = services.map(|service| service.spec.replicas).sum();
        let live: Vec<_> = cluster.allocs.values().filter(|alloc| alloc.is_live()).collect();
        let healthy = live.iter().filter(|alloc| alloc.status.phase == Phase::Healthy);
        let healthy: BTreeSet<_> = healthy.map(|alloc| (alloc.node, alloc.id.clone())).collect();
        let running = NAMES.iter().zip(&self.machines).flat_map(|(name, machine)| {
            // A machine that belongs to no cluster has no node ID.
            let node = cluster.node_named(&name.parse().unwrap()).map_or(NodeId(0), |node| node.facts.id);
            machine.fakes.containers.running().into_iter().map(move |name| (node, name.alloc))
        });
        let running: BTreeSet<_> = running.collect();
        let count = usize::try_from(wanted).unwrap();
        match running == healthy && healthy.len() == count && live.len() == count {
            true => Ok(()),
            false => {
                Err(format!("{wanted} wanted, {} live, healthy {healthy:?}, running {running:?}", live.len()))
            }
        }
    }
}
