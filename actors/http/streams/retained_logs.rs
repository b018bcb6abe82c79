//! Lists and reads the logs that the nodes keep of replaced containers. No index of them is replicated: each node is asked.

use futures::future::join_all;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use mill_api::logs::{self, LogQuery, RetainedQuery};
use mill_api::{ApiError, Code};
use mill_drivers_telemetry::logs::{Chunk, LogError, Query};
use mill_fsm::Node;
use mill_model::{NodeId, NodeName, RetainedLog};
use tokio::time::timeout;

use super::elsewhere;
use super::logs::unreadable;
use crate::caller::Caller;
use crate::router::{Answer, Call};
use crate::server::Server;

/// A retained log, and the node that has it.
#[derive(Debug, Clone)]
pub(super) struct LogOnNode {
    pub(super) log: RetainedLog,
    /// `None` for this node.
    pub(super) node: Option<NodeId>,
}

#[derive(Debug, Default)]
pub(super) struct Listing {
    pub(super) logs: Vec<LogOnNode>,
    /// Nodes whose logs are missing from the list.
    pub(super) silent_nodes: Vec<NodeName>,
}

pub(super) async fn list(
    Call { server, caller, .. }: Call,
    query: RetainedQuery,
) -> Answer<Vec<RetainedLog>> {
    of_this_node(&server, &caller, &query).await
}

pub(super) fn is_visible(server: &Server, caller: &Caller, log: &RetainedLog) -> bool {
    server.may_recover(caller, &log.workload.project, log.first_at)
}

async fn of_this_node(server: &Server, caller: &Caller, query: &RetainedQuery) -> Answer<Vec<RetainedLog>> {
    let listed = server.backend.logs().retained(query.project.as_ref()).await;
    let mut logs = listed.map_err(|error| unreadable(&error))?;
    logs.retain(|log| {
        is_visible(server, caller, log) && query.start.is_none_or(|start| log.last_at >= start)
    });
    Ok(logs)
}

/// Lists the logs of all nodes, as far as the caller may see them.
pub(super) async fn of_cluster(
    server: &Server,
    caller: &Caller,
    query: &RetainedQuery,
) -> Result<Listing, ApiError> {
    let own = of_this_node(server, caller, query).await?.into_iter().map(|log| LogOnNode { log, node: None });
    let mut listing = Listing { logs: own.collect(), silent_nodes: vec![] };
    let (cluster, here) = (server.cluster(), server.node_name());
    let others: Vec<&Node> =
        cluster.nodes.values().filter(|node| node.is_member && node.facts.name != here).collect();
    let answers = join_all(others.iter().map(|node| of_other_node(server, node.facts.id, query))).await;
    for (node, answer) in others.into_iter().zip(answers) {
        let Some(logs) = answer else {
            listing.silent_nodes.push(node.facts.name.clone());
            continue;
        };
        let visible = logs.into_iter().filter(|log| is_visible(server, caller, log));
        listing.logs.extend(visible.map(|log| LogOnNode { log, node: Some(node.facts.id) }));
    }
    Ok(listing)
}

async fn of_other_node(server: &Server, node: NodeId, query: &RetainedQuery) -> Option<Vec<RetainedLog>> {
    let api = server.api_of(node).ok()?;
    match timeout(server.timings.ask_deadline, api.call(logs::RETAINED, &(), query)).await.ok()? {
        // A node of an earlier version keeps none.
        Err(mill_api::ClientError::Refused(error)) if error.code == Code::NotFound => Some(vec![]),
        answer => answer.ok(),
    }
}

impl LogOnNode {
    /// Returns the log's lines. Nothing is opened or asked until the stream is polled. `local` is the query for this node's files.
    pub(super) fn read(
        &self,
        server: &Server,
        query: &LogQuery,
        local: Query,
    ) -> BoxStream<'static, Result<Chunk, LogError>> {
        if let Some(node) = self.node {
            let query = LogQuery {
                name: self.log.to_string(),
                follow: false,
                n: local.tail.map(|lines| lines as u64),
                start: local.since,
                ..query.clone()
            };
            return elsewhere::output(server, node, &self.log.alloc, query, None);
        }
        let (logs, log) = (server.backend.logs().clone(), self.log.clone());
        stream::once(async move { logs.read_retained(&log, local).await }).try_flatten().boxed()
    }
}
