//! Withdraws a replica before the replica is ordered to stop. By then no node routes new connections to it, and visitors have the
//! answers that they were waiting for.
//!
//! # Why
//! - **Nodes are asked by the log's index.** The order to stop comes after the entry that withdraws the replica. A
//!   node whose tables are as new as that entry has removed the replica.
//! - **The leader asks on behalf of all nodes.** It has a connection to each one anyway, and can merge the questions.
//!   Otherwise an update on 50 nodes opens 2,450 connections.
//! - **A question ends after [`Timings::withdrawal_deadline`]**, or a multiple of it under load, so that a node that
//!   hangs doesn't hold up deploys.
//! - **Answers come before the stop signal.** Many programs end at once on SIGTERM. Only the ingresses know which requests are
//!   open: a connection between two containers may be in use or not.

mod batches;

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use mill_control::ingress::draining;
use mill_model::{AllocId, NodeId, Timings};
use mill_rpc::v1;
use mill_rpc::v1::agent_client::AgentClient;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Request, Status};
use tracing::{info, warn};

pub use batches::Batches;
use batches::{Progress, Query};

use crate::plane_link::OpenRequests;
use crate::raft::PublishedState;
use crate::rpc::Peers;

/// Waits until a replica is withdrawn that the present state has stopped.
pub type Withdraw = Arc<dyn Fn(AllocId) -> BoxFuture<'static, ()> + Send + Sync>;

/// The nodes whose tables a replica has to leave.
#[derive(Clone)]
pub struct Withdrawal {
    pub node: NodeId,
    pub peers: Peers,
    pub published: PublishedState,
    /// The index of the log up to which this node's own tables are written.
    pub installed: watch::Receiver<u64>,
    /// This node's own ingress.
    pub open_requests: OpenRequests,
    pub batches: Batches,
    pub timings: Arc<Timings>,
}

impl Withdrawal {
    pub fn into_function(self) -> Withdraw {
        Arc::new(move |alloc| Box::pin(self.clone().wait(alloc)))
    }

    async fn wait(self, alloc: AllocId) {
        let index = self.published.index();
        if !self.delegate(&alloc, index).await {
            self.coordinate(&alloc, index).await;
        }
    }

    /// Has the leader withdraw a replica. Returns false if this node has to do it.
    async fn delegate(&self, alloc: &AllocId, index: u64) -> bool {
        let begun = Instant::now();
        while begun.elapsed() < self.deadline() {
            let leader = self.published.role.borrow().leader;
            if leader == Some(self.node) {
                return false;
            }
            if let Some(channel) = leader.and_then(|leader| self.peers.to(leader).ok()) {
                let request = v1::WithdrawRequest { alloc: alloc.to_string(), index };
                match AgentClient::new(channel).withdraw(request).await {
                    Ok(_) => return true,
                    // The leader runs Mill 0.1.
                    Err(status) if status.code() == Code::Unimplemented => return false,
                    Err(_) => {}
                }
            }
            sleep(self.timings.peer_rest).await;
        }
        false
    }

    /// Waits until all nodes have withdrawn a replica that is stopped as of `index`.
    pub(crate) async fn coordinate(&self, alloc: &AllocId, index: u64) {
        let cluster = Arc::clone(&self.published.cluster.borrow());
        let down = self.published.down_nodes(&self.timings);
        let replica = draining(&cluster, alloc).filter(|replica| !replica.timeout.is_zero());
        let addresses = replica.iter().flat_map(|replica| &replica.addresses).map(ToString::to_string);
        let query = &Query { index, addresses: addresses.collect() };
        let nodes = cluster.nodes.keys().copied().filter(|node| !down.contains(node));
        let ask = |node| async move {
            (node, self.batches.ask(node, query, |query| self.check(node, query)).await)
        };
        let results = join_all(nodes.map(ask)).await;
        if results.iter().any(|(_, progress)| *progress == Progress::Unconfirmed) {
            warn!(%alloc, "stopping a replica that some nodes may still route connections to");
        }
        let Some(replica) = replica else { return };
        let nodes = results.into_iter().filter(|(_, progress)| *progress == Progress::Draining);
        let answered = join_all(nodes.map(|(node, _)| self.drain(node, &query.addresses)));
        if timeout(replica.timeout, answered).await.is_err() {
            info!(%alloc, "stopping a replica that hasn't finished all requests within its `drain`");
        }
    }

    fn deadline(&self) -> Duration {
        self.published.extend_timeout(self.timings.withdrawal_deadline)
    }

    async fn check(&self, node: NodeId, query: Query) -> Progress {
        if !self.confirm(node, query.index).await {
            return Progress::Unconfirmed;
        }
        if query.addresses.is_empty()
            || matches!(self.count_open_requests(node, &query.addresses).await, Ok(0))
        {
            Progress::Drained
        } else {
            Progress::Draining
        }
    }

    /// Waits until a node's tables are as new as an index of the log. Returns false if that takes too long.
    async fn confirm(&self, node: NodeId, index: u64) -> bool {
        let confirmed = async {
            if node == self.node {
                let mut installed = self.installed.clone();
                // A borrowed value can't be held across tasks.
                return installed.wait_for(|installed| *installed >= index).await.map(drop).is_ok();
            }
            self.ask(node, index).await;
            true
        };
        timeout(self.deadline(), confirmed).await.unwrap_or(false)
    }

    /// Waits until the ingress of a node has no open requests with a replica. Gives up a node that is silent for too long.
    async fn drain(&self, node: NodeId, replica: &[String]) {
        let mut heard = Instant::now();
        loop {
            match self.count_open_requests(node, replica).await {
                Ok(0) => return,
                Ok(_) => heard = Instant::now(),
                // Nodes of earlier versions don't report it.
                Err(status) if status.code() == Code::Unimplemented => return,
                Err(_) if heard.elapsed() > self.deadline() => return,
                Err(_) => sleep(self.timings.withdrawal_deadline / 20).await,
            }
        }
    }

    async fn count_open_requests(&self, node: NodeId, replica: &[String]) -> Result<u64, Status> {
        if node == self.node {
            return self.open_requests.count(replica.to_vec()).await;
        }
        let channel = self.peers.to(node).map_err(|error| Status::unavailable(error.to_string()))?;
        let mut request = Request::new(v1::OpenRequestsRequest { replicas: replica.to_vec() });
        request.set_timeout(self.timings.open_requests_answer + self.deadline());
        Ok(AgentClient::new(channel).open_requests(request).await?.into_inner().open)
    }

    /// Asks until the node answers: its daemon may just be starting.
    async fn ask(&self, node: NodeId, index: u64) {
        loop {
            if let Ok(channel) = self.peers.to(node) {
                let mut request = Request::new(v1::InstalledRequest { index });
                request.set_timeout(self.deadline());
                match AgentClient::new(channel).installed(request).await {
                    Ok(_) => return,
                    // Nodes of earlier versions have tables as well, but don't report how new those are.
                    Err(status) if status.code() == Code::Unimplemented => return,
                    Err(_) => {}
                }
            }
            sleep(self.timings.withdrawal_deadline / 20).await;
        }
    }
}
