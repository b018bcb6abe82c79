//! One node's session: orders there, reports back.
//!
//! - owns: what the node is known to have in this reign
//! - messages from: the published state; the leader (images to fetch); the node's agent
//! - fails when: the agent is away, refuses the term, ends the session (as its own crash does) or leaves an order
//!   unanswered, or a report isn't written
//! - restarted by: dispatch, however often; the session then opens anew, from the node's inventory

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _};
use mill_control::dispatch::{Ack, Batch, Inventory, NodeEvent, Order};
use mill_control::leader::session::{Session, SessionRound};
use mill_control::prefetch::{PrefetchPlan, PrefetchReport};
use mill_fsm::Command;
use mill_model::{AllocId, NodeId, Term};
use serde_json::json;
use strum::IntoStaticStr;
use tokio::sync::watch;
use tracing::debug;

use super::{PrefetchPlans, raft};
use crate::kit::{Actor, ActorContext, Address, AskError, Crash, TaskHandle, TaskPanicked};
use crate::raft::{ProposeError, PublishedState};
use crate::recipient::Recipient;
use crate::remote_agent::{AgentError, AgentHandle};

/// Orders that may be on their way to a node at once: enough that a deploy of hundreds of allocs costs few round trips, and
/// few enough to leave room in the agent's mailbox.
const ORDERS_AT_ONCE: usize = 64;

/// Messages to a session.
#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub(super) enum Msg {
    /// The state has changed.
    Changed,
    /// The node has answered all orders, or hasn't.
    Answered(Result<Result<Vec<Ack>, AgentError>, TaskPanicked>),
    /// The node has news.
    Said(NodeEvent),
    /// The node's end of the session is gone.
    Closed,
    /// A report is written, or isn't.
    Written {
        sequence: Option<u64>,
        result: Result<Result<Result<mill_fsm::CommandOutput, ProposeError>, AskError>, TaskPanicked>,
    },
    /// The node's agent knows that a report is written.
    Acknowledged(Result<(), TaskPanicked>),
}

#[derive(Clone)]
pub(super) struct Args {
    pub(super) node: NodeId,
    pub(super) term: Term,
    /// The leader's own node.
    pub(super) here: NodeId,
    pub(super) published: PublishedState,
    pub(super) raft: Address<raft::Msg>,
    pub(super) agent: AgentHandle,
    pub(super) fetches: watch::Receiver<PrefetchPlans>,
    pub(super) fetched: Recipient<(NodeId, PrefetchReport)>,
    pub(super) open: watch::Sender<BTreeSet<NodeId>>,
}

/// Shows a node among those that have a session, for as long as this lives.
struct OpenSession {
    node: NodeId,
    open: watch::Sender<BTreeSet<NodeId>>,
}

impl OpenSession {
    fn show(args: &Args) -> Self {
        args.open.send_modify(|open| {
            open.insert(args.node);
        });
        Self { node: args.node, open: args.open.clone() }
    }
}

impl Drop for OpenSession {
    fn drop(&mut self) {
        self.open.send_modify(|open| {
            open.remove(&self.node);
        });
    }
}

/// Talks with one node.
pub(super) struct NodeSession {
    args: Args,
    session: Session,
    /// The task that gives the orders of a round.
    ordering: Option<TaskHandle>,
    writing: Vec<TaskHandle>,
    orders: u64,
    reports: u64,
    _listening: TaskHandle,
    _open: OpenSession,
}

impl Actor for NodeSession {
    type Msg = Msg;
    type Args = Args;

    async fn start(ctx: &ActorContext<Self>, args: Args) -> Result<Self, Crash> {
        let (inventory, _listening) = open(ctx, &args).await?;
        // What it said in an earlier session may not be so any more.
        args.fetched.tell((args.node, PrefetchReport::new()))?;
        debug!(node = %args.node, held = inventory.allocs.len(), "session open");
        let session = Session::open(args.node, args.term, &inventory);
        ctx.watch(args.published.cluster.subscribe(), || Msg::Changed);
        ctx.watch(args.published.silent_runtimes.subscribe(), || Msg::Changed);
        ctx.watch(args.published.is_runtime_silent.subscribe(), || Msg::Changed);
        ctx.watch(args.fetches.clone(), || Msg::Changed);
        let _open = OpenSession::show(&args);
        let (ordering, writing) = (None, vec![]);
        let mut state = Self { args, session, ordering, writing, orders: 0, reports: 0, _listening, _open };
        state.send_orders(ctx);
        Ok(state)
    }

    async fn handle(&mut self, ctx: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        match msg {
            Msg::Changed => self.send_orders(ctx),
            Msg::Answered(answers) => self.answered(ctx, answers?).await?,
            Msg::Said(NodeEvent::Statuses(batch)) => self.reported(ctx, &batch),
            Msg::Said(NodeEvent::Images(images)) => self.args.fetched.tell((self.args.node, images))?,
            Msg::Closed => return Err(Crash::because("the node's agent has ended the session")),
            Msg::Written { sequence, result } => self.written(ctx, sequence, result?)?,
            Msg::Acknowledged(done) => done?,
        }
        Ok(())
    }

    fn observe(&self) -> serde_json::Value {
        json!({
            "node": self.args.node,
            "term": self.args.term,
            "caught_up": self.session.is_caught_up(),
            "orders": self.orders,
            "reports": self.reports,
        })
    }
}

/// Opens the session; the node says what it has. When its events end, its agent has begun a new run or can't be reached any
/// more, so the session ends too.
async fn open(ctx: &ActorContext<NodeSession>, args: &Args) -> Result<(Inventory, TaskHandle), Crash> {
    let (inventory, mut events) = args.agent.open(args.term).await?;
    let here = ctx.address();
    let listen = async move {
        while let Some(event) = events.next().await {
            if here.tell(Msg::Said(event)).is_err() {
                break;
            }
        }
    };
    Ok((inventory?, ctx.spawn_task("listen", listen, |_| Msg::Closed)))
}

impl NodeSession {
    fn send_orders(&mut self, ctx: &ActorContext<Self>) {
        let cluster = Arc::clone(&self.args.published.cluster.borrow());
        let wanted = Arc::clone(&self.args.fetches.borrow());
        let none = PrefetchPlan::new();
        let fetches = wanted.get(&self.args.node).unwrap_or(&none);
        let silent = self.args.published.nodes_without_runtime(self.args.here);
        self.session.set_runtime_silent(silent.contains(&self.args.node));
        let SessionRound { orders, command } = self.session.next_round(&cluster, fetches);
        if let Some(command) = command {
            self.write(ctx, None, command);
        }
        if let Some(orders) = orders {
            self.orders += orders.len() as u64;
            let give = give(self.args.agent.clone(), orders);
            self.ordering = Some(ctx.spawn_task("orders", give, Msg::Answered));
        }
    }

    async fn answered(
        &mut self,
        ctx: &ActorContext<Self>,
        acks: Result<Vec<Ack>, AgentError>,
    ) -> Result<(), Crash> {
        self.ordering = None;
        if self.session.answered(&acks?) {
            self.args.agent.caught_up(self.args.term).await??;
            self.session.caught_up();
        }
        self.send_orders(ctx);
        Ok(())
    }

    fn reported(&mut self, ctx: &ActorContext<Self>, batch: &Batch) {
        self.reports += 1;
        let command = self.session.reported(batch);
        self.write(ctx, Some(batch.sequence), command);
        self.send_orders(ctx);
    }

    fn write(&mut self, ctx: &ActorContext<Self>, sequence: Option<u64>, command: Command) {
        let (raft, deadline) = (self.args.raft.clone(), ctx.timings().write_deadline);
        let propose = async move { raft.ask(deadline, |reply| raft::Msg::Propose { command, reply }).await };
        self.writing.push(ctx.spawn_task("report", propose, move |result| Msg::Written { sequence, result }));
    }

    fn written(
        &mut self,
        ctx: &ActorContext<Self>,
        sequence: Option<u64>,
        result: Result<Result<mill_fsm::CommandOutput, ProposeError>, AskError>,
    ) -> Result<(), Crash> {
        self.writing.retain(|task| !task.is_finished());
        result??;
        if let Some(sequence) = sequence {
            let agent = self.args.agent.clone();
            let acknowledge = async move { agent.acknowledge(sequence).await };
            self.writing.push(ctx.spawn_task("acknowledge", acknowledge, Msg::Acknowledged));
        }
        Ok(())
    }
}

/// Gives orders for different allocs at once, and those for one alloc one after the other.
async fn give(agent: AgentHandle, orders: Vec<Order>) -> Result<Vec<Ack>, AgentError> {
    let mut by_alloc: BTreeMap<Option<AllocId>, Vec<Order>> = BTreeMap::new();
    for order in orders {
        by_alloc.entry(order.alloc().cloned()).or_default().push(order);
    }
    let give = |orders: Vec<Order>| {
        let agent = agent.clone();
        async move {
            let mut acks = Vec::with_capacity(orders.len());
            for order in orders {
                acks.push(agent.order(order).await?);
            }
            Ok(acks)
        }
    };
    futures::stream::iter(by_alloc.into_values().map(give))
        .buffer_unordered(ORDERS_AT_ONCE)
        .try_concat()
        .await
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use mill_control::dispatch::Outcome;
    use mill_model::Timings;

    use super::*;
    use crate::agent;
    use crate::probe::probe;

    #[tokio::test(start_paused = true)]
    async fn orders_for_different_allocs_travel_at_once_and_those_for_one_in_turn() {
        let (tree, mut orders) = probe::<agent::Msg>("agent").await;
        let handle = AgentHandle::Local { agent: tree.root(), timings: Arc::new(Timings::default()) };
        let alloc = |name: &str| -> AllocId { name.parse().unwrap() };
        let stop = |name| Order::Stop { term: Term(1), alloc: alloc(name), grace: None };
        let forget = Order::Forget { term: Term(1), alloc: alloc("web-2222") };
        let given = tokio::spawn(give(handle, vec![stop("web-2222"), forget.clone(), stop("web-3333")]));
        let mut next = async || match orders.recv().await {
            Some(agent::Msg::Order { order, reply }) => (order, reply),
            other => panic!("{other:?}"),
        };
        let ((first, answer), (second, other)) = (next().await, next().await);
        assert_eq!([first, second], [stop("web-2222"), stop("web-3333")], "neither is answered yet");
        assert!(tokio::time::timeout(Duration::from_secs(1), next()).await.is_err(), "it waits its turn");
        let ack = |name| Ack { alloc: Some(alloc(name)), outcome: Outcome::Accepted };
        answer.send(ack("web-2222"));
        other.send(ack("web-3333"));
        let (third, answer) = next().await;
        assert_eq!(third, forget);
        answer.send(ack("web-2222"));
        assert_eq!(given.await.unwrap().unwrap().len(), 3);
    }
}
