//! Reaches the API of other nodes, for the data that only they have. A node that doesn't answer at once leaves a gap.

use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::join_all;
use http::{HeaderName, HeaderValue};
use mill_api::client::Dial;
use mill_api::{Api, ApiError, ClientError, Code};
use mill_fsm::Cluster;
use mill_model::{NodeId, NodeName, Timings};
use tokio::time::timeout;

use super::observer::Observer;
use crate::rpc::{GrpcStream, Peers};

/// Header that names the original caller of a request. It is accepted only from nodes.
pub const CALLER: HeaderName = HeaderName::from_static("mill-caller");

impl Observer {
    /// Asks all other nodes at once, and returns the answers that come soon.
    pub async fn ask_other_nodes<T, F>(&self, cluster: &Cluster, ask: impl Fn(Api, NodeName) -> F) -> Vec<T>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        let here = self.node_name();
        let others = cluster.nodes.values().filter(|node| node.is_member && node.facts.name != here);
        let asked = others.filter_map(|node| {
            let api = self.api_of(node.facts.id).ok()?;
            Some(timeout(self.timings.remote_query_timeout, ask(api, node.facts.name.clone())))
        });
        join_all(asked).await.into_iter().flatten().flatten().collect()
    }

    /// The API of another node, asked in this one's own name.
    ///
    /// # Errors
    /// It is marked down, or this node knows no others.
    pub fn api_of(&self, node: NodeId) -> Result<Api, ApiError> {
        self.api_for(node, HeaderValue::from_static("local"))
    }

    /// The same in the name of a caller, given as the value of [`CALLER`].
    pub fn api_for(&self, node: NodeId, caller: HeaderValue) -> Result<Api, ApiError> {
        let peers = self.peers_to(node)?;
        let dial: Dial = Arc::new(move || {
            let peers = peers.clone();
            async move { GrpcStream::dial(peers, node).await.map(|line| Box::new(line) as _) }.boxed()
        });
        let name = self.view(&self.cluster()).node_name(node);
        Ok(Api::inside(name.to_string(), dial, (CALLER, caller)).with_tempo(Timings::clone(&self.timings)))
    }

    pub fn peers_to(&self, node: NodeId) -> Result<Peers, ApiError> {
        let known = self.peers.borrow().clone().filter(|_| !self.down().contains(&node));
        known.ok_or_else(|| self.silent(node, "it doesn't answer the others either"))
    }

    /// Returns what to tell the caller when a call to another node has failed.
    pub fn refusal_of(&self, node: NodeId, error: ClientError) -> ApiError {
        match error {
            ClientError::Refused(refused) => *refused,
            other => self.silent(node, &other.to_string()),
        }
    }

    /// Another node gives no answer.
    pub fn silent(&self, node: NodeId, why: &str) -> ApiError {
        let name = self.view(&self.cluster()).node_name(node);
        ApiError::new(Code::Unavailable, format!("{name} doesn't answer"))
            .because(why)
            .hint("only that node has this information; `mill nodes` shows whether it is up")
    }
}
