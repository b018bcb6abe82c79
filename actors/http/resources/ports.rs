//! Reports whether each node has opened the ports of a project.
//!
//! # Why
//! Only a node's data plane knows this, and it can change at any time. So the nodes are asked, and nothing is replicated.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::num::NonZeroU16;
use std::time::Duration;

use futures::future::join_all;
use mill_api::routes::{self, PortState, PortStatus};
use mill_drivers_network::ingress::PortOutcome;
use mill_fsm::Cluster;
use mill_model::ProjectName;
use mill_model::node::NodeFacts;
use mill_model::ports::Protocol;
use mill_model::route::NodePort;
use tokio::time::{sleep, timeout};

use crate::lookup;
use crate::router::{Answer, Call, Router};
use crate::server::Server;

/// Longest wait for a node. Right after a deploy it may still have to apply the Raft log and sync its tables to disk.
const NODE_DEADLINE: Duration = Duration::from_secs(3);

/// Pause before such a node is asked again. It is too short for a user to notice.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Ports with the only addresses of their sockets.
type WantedPorts = BTreeMap<NodePort, Vec<IpAddr>>;

pub(crate) fn serve(router: &mut Router) {
    router.serve(routes::PROJECT_PORTS, list);
}

async fn list(Call { server, caller, cluster, .. }: Call, project: ProjectName) -> Answer<Vec<PortStatus>> {
    // The node that asks selects the ports, because this one may not know the project yet.
    if caller.is_passed_on {
        return local(&server).await;
    }
    lookup::project(&cluster, &project)?;
    let ports = ports_of(&cluster, &project);
    if ports.is_empty() {
        return Ok(vec![]);
    }
    let members = cluster.nodes.values().filter(|node| node.is_member);
    Ok(join_all(members.map(|node| on_node(&server, &node.facts, &project, &ports))).await.concat())
}

fn ports_of(cluster: &Cluster, project: &ProjectName) -> WantedPorts {
    let tcp = |number| Some(NodePort { number: NonZeroU16::new(number)?, protocol: Protocol::Tcp });
    let mut ports = WantedPorts::new();
    for (service, spec) in cluster.served_services() {
        if service.project != *project || cluster.has_closed_ports(&service) {
            continue;
        }
        for published in &spec.listen {
            // The websites' sockets are open on all addresses.
            let is_web = [tcp(80), tcp(443)].contains(&Some(published.at));
            let addresses = if is_web { vec![] } else { published.addresses.clone() };
            ports.extend(published.ports().map(|(at, _)| (at, addresses.clone())));
        }
        for route in &spec.routes {
            let numbers = [tcp(80), tcp(443).filter(|_| !route.https_off)];
            ports.extend(numbers.into_iter().flatten().map(|port| (port, vec![])));
        }
    }
    ports
}

/// Waits until a node has tried to open all of these ports.
async fn on_node(
    server: &Server,
    node: &NodeFacts,
    project: &ProjectName,
    ports: &WantedPorts,
) -> Vec<PortStatus> {
    let mut known = BTreeMap::new();
    let poll = async {
        while let Some(statuses) = ask(server, node, project).await {
            let current =
                statuses.into_iter().filter(|status| ports.get(&status.port) == Some(&status.addresses));
            known = current.map(|status| (status.port, status)).collect();
            if known.len() == ports.len() {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    // Ports without an answer are reported as unknown.
    let _ = timeout(NODE_DEADLINE, poll).await;
    let status = |(&port, addresses): (&NodePort, &Vec<IpAddr>)| {
        let (node, addresses) = (node.name.clone(), addresses.clone());
        known.remove(&port).unwrap_or(PortStatus {
            node,
            port,
            state: PortState::Unknown,
            reason: None,
            missing_rule: None,
            addresses,
        })
    };
    ports.iter().map(status).collect()
}

async fn ask(server: &Server, node: &NodeFacts, project: &ProjectName) -> Option<Vec<PortStatus>> {
    if node.name == server.node_name() {
        local(server).await.ok()
    } else {
        server.api_of(node.id).ok()?.project_ports(project).await.ok()
    }
}

async fn local(server: &Server) -> Answer<Vec<PortStatus>> {
    let rules = server.backend.input_rules().await;
    let status = |PortOutcome { port, failure, lacks_address, addresses }| {
        let (state, reason) = match failure {
            Some(reason) => (PortState::Failed, Some(reason)),
            None if lacks_address => (PortState::Elsewhere, None),
            None => (PortState::Open, None),
        };
        let closing = rules.as_ref().filter(|rules| !rules.names_port(port.protocol, port.number.get()));
        let missing_rule = closing.map(|rules| rules.command_to_open(port.protocol, port.number.get()));
        PortStatus { node: server.node_name(), port, state, reason, addresses, missing_rule }
    };
    Ok(server.backend.ports().await?.into_iter().map(status).collect())
}
