//! Sessions of the leader with the nodes: one for each node of the state.
//!
//! - owns: which nodes have a session
//! - messages from: the published state; the leader (who is down)
//! - fails when: a session can't be made, or gives up
//! - restarted by: the leader, at once; sessions then open anew, from inventories

mod session;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mill_control::leader::DownNodes;
use mill_control::prefetch::{PrefetchPlan, PrefetchReport};
use mill_model::{NodeId, Term};
use serde_json::json;
use strum::IntoStaticStr;
use tokio::sync::watch;

use crate::agent;
use crate::kit::{Actor, ActorContext, Address, Crash, Restart};
use crate::raft::{self, PublishedState};
use crate::recipient::Recipient;
use crate::remote_agent::{AgentHandle, RemoteAgent};
use crate::rpc::Peers;

/// Addresses of the nodes' agents.
#[derive(Clone)]
pub struct AgentDirectory {
    pub here: NodeId,
    pub agent: Address<agent::Msg>,
    /// The ways to all others'.
    pub peers: Peers,
}

/// Images that each node shall prefetch.
pub type PrefetchPlans = Arc<BTreeMap<NodeId, PrefetchPlan>>;

#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Msg {
    /// The state has changed, or who is down.
    Changed,
}

#[derive(Clone)]
pub struct Args {
    /// The leader's term.
    pub term: Term,
    pub published: PublishedState,
    pub raft: Address<raft::Msg>,
    /// Addresses of the nodes' agents.
    pub agents: AgentDirectory,
    /// Nodes that are considered down. When one is back, a new session begins with its inventory.
    pub down: watch::Receiver<Arc<DownNodes>>,
    /// Images that the leader wants prefetched.
    pub fetches: watch::Receiver<PrefetchPlans>,
    /// Nodes that have a session now.
    pub open: watch::Sender<BTreeSet<NodeId>>,
    /// Recipient of the nodes' prefetch reports. It gets an empty report when a session begins.
    pub fetched: Recipient<(NodeId, PrefetchReport)>,
}

/// Keeps a session with each node.
pub struct Dispatch {
    args: Args,
    nodes: BTreeSet<NodeId>,
}

impl Actor for Dispatch {
    type Msg = Msg;
    type Args = Args;

    async fn start(ctx: &ActorContext<Self>, args: Args) -> Result<Self, Crash> {
        ctx.watch(args.published.cluster.subscribe(), || Msg::Changed);
        ctx.watch(args.down.clone(), || Msg::Changed);
        let mut state = Self { args, nodes: BTreeSet::new() };
        state.sync_sessions(ctx)?;
        Ok(state)
    }

    async fn handle(&mut self, ctx: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        match msg {
            Msg::Changed => self.sync_sessions(ctx),
        }
    }

    fn observe(&self) -> serde_json::Value {
        json!({ "term": self.args.term, "nodes": self.nodes })
    }
}

impl Dispatch {
    /// Opens a session with each node that may run something, and ends those with nodes that aren't any more.
    fn sync_sessions(&mut self, ctx: &ActorContext<Self>) -> Result<(), Crash> {
        let cluster = Arc::clone(&self.args.published.cluster.borrow());
        let down = Arc::clone(&self.args.down.borrow());
        let runs = |id: &NodeId| {
            let known = cluster.nodes.get(id).filter(|_| !down.contains(id));
            known.is_some_and(|node| node.is_member && node.facts.roles.is_worker())
        };
        for gone in self.nodes.extract_if(.., |node| !runs(node)) {
            ctx.stop_child(&format!("session-{gone}"));
        }
        for node in cluster.nodes.keys().copied().filter(runs) {
            if !self.nodes.insert(node) {
                continue;
            }
            let args = session::Args {
                node,
                term: self.args.term,
                here: self.args.agents.here,
                published: self.args.published.clone(),
                raft: self.args.raft.clone(),
                agent: self.agent(ctx, node),
                fetches: self.args.fetches.clone(),
                fetched: self.args.fetched.clone(),
                open: self.args.open.clone(),
            };
            ctx.spawn_child::<session::NodeSession>(format!("session-{node}"), args, Restart::Forever)?;
        }
        Ok(())
    }

    fn agent(&self, ctx: &ActorContext<Self>, node: NodeId) -> AgentHandle {
        let AgentDirectory { here, agent, peers } = &self.args.agents;
        let timings = Arc::clone(ctx.timings());
        if node == *here {
            return AgentHandle::Local { agent: agent.clone(), timings };
        }
        let (peers, published) = (peers.clone(), self.args.published.clone());
        AgentHandle::Remote(RemoteAgent { node, peers, published, timings })
    }
}
