//! Reports whether each node has opened the ports of a project.
//!
//! # Why
//! Only a node's data plane knows this, and it can change at any time. So the nodes are asked, and nothing is replicated.

use std::collections::BTreeSet;
use std::num::NonZeroU16;
use std::time::Duration;

use futures::future::join_all;
use mill_api::routes::{self, PortState, PortStatus};
use mill_drivers::ingress::PortOutcome;
use mill_fsm::Cluster;
use mill_model::ProjectName;
use mill_model::node::NodeFacts;
use mill_model::ports::Protocol;
use mill_model::route::NodePort;
use tokio::time::{sleep, timeout};

use crate::backend::Backend;
use crate::http::lookup;
use crate::http::router::{Answer, Call, Router};
use crate::http::server::Server;

/// Longest wait for a node. Right after a deploy it may still have to apply the Raft log and sync its tables to disk.
const NODE_DEADLINE: Duration = Duration::from_secs(3);

/// Pause before such a node is asked again. It is too short for a user to notice.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(in crate::http) fn serve<B: Backend>(router: &mut Router<B>) {
    router.serve(routes::PROJECT_PORTS, list);
}

async fn list<B: Backend>(
    Call { server, caller, cluster, .. }: Call<B>,
    project: ProjectName,
) -> Answer<Vec<PortStatus>> {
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

fn ports_of(cluster: &Cluster, project: &ProjectName) -> BTreeSet<NodePort> {
    let tcp = |number| Some(NodePort { number: NonZeroU16::new(number)?, protocol: Protocol::Tcp });
    let mut ports = BTreeSet::new();
    for (_, spec) in cluster.served_services().iter().filter(|(service, _)| service.project == *project) {
        ports.extend(spec.listen.iter().map(|published| published.at));
        for route in &spec.routes {
            ports.extend(tcp(80));
            if !route.https_off {
                ports.extend(tcp(443));
            }
        }
    }
    ports
}

/// Waits until a node has tried to open all of these ports.
async fn on_node<B: Backend>(
    server: &Server<B>,
    node: &NodeFacts,
    project: &ProjectName,
    ports: &BTreeSet<NodePort>,
) -> Vec<PortStatus> {
    let mut known = vec![];
    let poll = async {
        while let Some(statuses) = ask(server, node, project).await {
            known = statuses;
            if ports.iter().all(|port| known.iter().any(|status| status.port == *port)) {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    // Ports without an answer are reported as unknown.
    let _ = timeout(NODE_DEADLINE, poll).await;
    let status = |&port| {
        let unknown =
            || PortStatus { node: node.name.clone(), port, state: PortState::Unknown, reason: None };
        known.iter().find(|status| status.port == port).cloned().unwrap_or_else(unknown)
    };
    ports.iter().map(status).collect()
}

async fn ask<B: Backend>(
    server: &Server<B>,
    node: &NodeFacts,
    project: &ProjectName,
) -> Option<Vec<PortStatus>> {
    if node.name == server.node_name() {
        local(server).await.ok()
    } else {
        server.api_of(node.id).ok()?.project_ports(project).await.ok()
    }
}

async fn local<B: Backend>(server: &Server<B>) -> Answer<Vec<PortStatus>> {
    let status = |PortOutcome { port, failure }| {
        let state = if failure.is_some() { PortState::Failed } else { PortState::Open };
        PortStatus { node: server.node_name(), port, state, reason: failure }
    };
    Ok(server.backend.ports().await?.into_iter().map(status).collect())
}
