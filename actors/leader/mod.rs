//! The leader's decisions, made where this node leads and for as long as it does.
//!
//! - owns: nothing that lasts; `control::leader` decides anew from the state each time. What nodes said of images that
//!   they shall fetch, for this reign
//! - messages from: the log, through its published state; gossip (who is down); its sessions (images); its own clock
//! - fails when: it can't draw random bytes
//! - restarted by: the node's root, at once; a new term starts a new one
//!
//! # Why
//! One actor for all deploys: a deploy is replicated state and its next step a function of that, so there is
//! nothing that an actor for each could hold. Proposals are answered before the next decision is made, so that
//! nothing is decided twice.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mill_control::leader::{Decision, DecisionTurn, DownNodes, LeaderInput, LostReplicas, decide};
use mill_control::prefetch::{PrefetchReport, PrefetchTracker};
use mill_drivers_system::clock::Clock;
use mill_drivers_system::random::Random;
use mill_fsm::level::REBALANCE;
use mill_fsm::{Cluster, Command};
use mill_model::outage::Reachability;
use mill_model::{NodeId, Term, Timestamp};
use serde_json::json;
use strum::IntoStaticStr;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{debug, warn};

use crate::dispatch::{self, PrefetchPlans};
use crate::kit::{Actor, ActorContext, Address, Crash, Restart, TaskHandle, TimerHandle};
use crate::raft::{self, ProposeError};
use crate::recipient::Recipient;

/// Messages to the leader actor.
#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Msg {
    /// The state has changed, or who is down.
    Changed,
    /// A node says how images are that it shall fetch.
    Fetched {
        node: NodeId,
        /// All of them.
        images: PrefetchReport,
    },
    /// A moment has come that was waited for.
    Due,
    /// Everything of the last decision was answered.
    Written {
        /// Number of commands that were applied.
        applied: usize,
    },
}

#[derive(Clone)]
pub struct Args {
    pub term: Term,
    /// Data that the log publishes: the state, and the log's interpretation of wall time.
    pub published: raft::PublishedState,
    pub raft: Address<raft::Msg>,
    /// The agents of the nodes that it gives orders to.
    pub agents: dispatch::AgentDirectory,
    pub clock: Arc<dyn Clock>,
    /// Random parts of new ids.
    pub random: Arc<dyn Random>,
}

/// Decides and has it written.
pub struct Leader {
    args: Args,
    decided: u64,
    refused: u64,
    turn: DecisionTurn,
    /// The task that proposes.
    proposing: Option<TaskHandle>,
    due: Option<TimerHandle>,
    fetching: PrefetchTracker,
    /// Images that the sessions shall have prefetched.
    fetches: watch::Sender<PrefetchPlans>,
    /// Nodes that are considered down. No session is kept with them.
    down: watch::Sender<Arc<DownNodes>>,
    /// Nodes that have a session now.
    open: watch::Sender<BTreeSet<NodeId>>,
    with_session: NodesSince,
    without_session: NodesSince,
    without_runtime: NodesSince,
    without_daemon: NodesSince,
    /// Nodes whose replicas moved because their container runtime was silent.
    given_up: DownNodes,
    lost_replicas: LostReplicas,
    started: Instant,
}

impl Actor for Leader {
    type Msg = Msg;
    type Args = Args;

    async fn start(ctx: &ActorContext<Self>, args: Self::Args) -> Result<Self, Crash> {
        let (fetches, down) = (watch::Sender::new(PrefetchPlans::default()), watch::Sender::default());
        let (here, open) = (ctx.address(), watch::Sender::default());
        let dispatch = dispatch::Args {
            term: args.term,
            published: args.published.clone(),
            raft: args.raft.clone(),
            agents: args.agents.clone(),
            fetches: fetches.subscribe(),
            down: down.subscribe(),
            open: open.clone(),
            fetched: Recipient::new(move |(node, images)| here.tell(Msg::Fetched { node, images })),
        };
        ctx.spawn_child::<dispatch::Dispatch>("dispatch", dispatch, Restart::OnCrash)?;
        ctx.watch(args.published.cluster.subscribe(), || Msg::Changed);
        ctx.watch(args.published.down.subscribe(), || Msg::Changed);
        ctx.watch(args.published.outages.subscribe(), || Msg::Changed);
        ctx.watch(open.subscribe(), || Msg::Changed);
        ctx.watch(args.published.is_runtime_silent.subscribe(), || Msg::Changed);
        ctx.watch(args.published.silent_runtimes.subscribe(), || Msg::Changed);
        let mut state = Self {
            args,
            decided: 0,
            refused: 0,
            turn: DecisionTurn::default(),
            proposing: None,
            due: None,
            fetching: PrefetchTracker::default(),
            fetches,
            down,
            open,
            with_session: NodesSince::default(),
            without_session: NodesSince::default(),
            without_runtime: NodesSince::default(),
            without_daemon: NodesSince::default(),
            given_up: DownNodes::new(),
            lost_replicas: LostReplicas::default(),
            started: Instant::now(),
        };
        state.decide(ctx)?;
        Ok(state)
    }

    async fn handle(&mut self, ctx: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        match msg {
            Msg::Changed => self.decide(ctx),
            Msg::Fetched { node, images } => self.fetched(ctx, node, images),
            Msg::Due => self.decide(ctx),
            Msg::Written { applied } => self.written(ctx, applied),
        }
    }

    fn observe(&self) -> serde_json::Value {
        json!({
            "summary": format!("scheduler: {} decisions, {} commands refused", self.decided, self.refused),
            "term": self.args.term,
            "decided": self.decided,
            "refused": self.refused,
            "writing": self.turn.is_proposing(),
            "fetches": self.fetching.asked.values().map(BTreeMap::len).sum::<usize>(),
        })
    }
}

impl Leader {
    fn fetched(
        &mut self,
        ctx: &ActorContext<Self>,
        node: NodeId,
        images: PrefetchReport,
    ) -> Result<(), Crash> {
        self.fetching.said.insert(node, images);
        self.decide(ctx)
    }

    fn decide(&mut self, ctx: &ActorContext<Self>) -> Result<(), Crash> {
        if !self.turn.begins() {
            return Ok(());
        }
        let cluster = Arc::clone(&self.args.published.cluster.borrow());
        let now = self.args.published.stamps.now(&*self.args.clock, ctx.timings(), &cluster);
        let down = self.args.published.down_nodes(ctx.timings());
        self.down.send_if_modified(|known| {
            let differs = **known != down;
            *known = Arc::new(down.clone());
            differs
        });
        self.look_for_absences(&cluster);
        let outages = self.args.published.outages.borrow().clone();
        let is_up =
            |node: &&NodeId| outages.get(node).is_some_and(|it| it.machine != Reachability::Unreachable);
        self.without_daemon.update(down.iter().filter(is_up).copied());
        let grace = ctx.timings().session_grace.max(*self.args.published.node_timeout.borrow());
        let without_session = self.without_session.longer_than(grace);
        // Nothing tells when a node has been without a session for long.
        let round = match self.without_session.0.len() > without_session.len() {
            true => ctx.timings().session_grace.min(ctx.timings().leader_round),
            false => ctx.timings().leader_round,
        };
        let unreached = &without_session | &self.without_runtime.longer_than(Duration::ZERO);
        let mut without_runtime = self.without_runtime.longer_than(ctx.timings().runtime_given_up_after);
        without_runtime.extend(self.without_daemon.longer_than(ctx.timings().unsupervised_deadline));
        let facts = LeaderInput {
            cluster: &cluster,
            down: &down,
            outages: &outages,
            unreached: &unreached,
            without_runtime: &without_runtime,
            session_ages: &cluster.nodes.keys().map(|node| (*node, self.with_session.age(*node))).collect(),
            fetching: &self.fetching,
            now,
            timings: ctx.timings(),
        };
        let mut broken = None;
        let mut draw = || {
            self.args.random.number().unwrap_or_else(|error| {
                broken = Some(error);
                0
            })
        };
        let begun = Instant::now();
        let mut decision = decide(&facts, &mut draw);
        self.lost_replicas.advance(&facts, &without_session, self.started.elapsed(), &mut decision);
        metrics::histogram!("mill_scheduler_round_duration_seconds").record(begun.elapsed());
        if let Some(error) = broken {
            return Err(error.into());
        }
        let given_up = std::mem::replace(&mut self.given_up, without_runtime);
        if !given_up.is_subset(&self.given_up) && cluster.level >= REBALANCE {
            decision.commands.push(Command::BeginRebalance { after_return: true });
        }
        self.due = Some(ctx.send_after(until(decision.wake, now, round), Msg::Due));
        self.carry_out(ctx, decision);
        Ok(())
    }

    fn carry_out(&mut self, ctx: &ActorContext<Self>, Decision { commands, fetches, .. }: Decision) {
        if fetches != self.fetching.asked {
            self.fetches.send_replace(Arc::new(fetches.clone()));
            self.fetching.asked = fetches;
        }
        if !commands.is_empty() {
            self.decided += 1;
            self.write(ctx, commands);
        }
    }

    /// Finds the nodes that run containers and have no session or no container runtime.
    fn look_for_absences(&mut self, cluster: &Cluster) {
        let runs = |node: &NodeId| {
            let known = cluster.nodes.get(node);
            known.is_some_and(|node| node.is_member && node.facts.roles.is_worker())
        };
        let open = self.open.borrow().clone();
        self.with_session.update(open.iter().copied());
        let is_open = |node: &NodeId| open.contains(node);
        self.without_session
            .update(cluster.nodes.keys().copied().filter(|node| runs(node) && !is_open(node)));
        let silent = self.args.published.nodes_without_runtime(self.args.agents.here);
        self.without_runtime.update(silent.into_iter().filter(runs));
    }

    fn write(&mut self, ctx: &ActorContext<Self>, commands: Vec<Command>) {
        debug!(count = commands.len(), "proposing what was decided");
        let (raft, deadline) = (self.args.raft.clone(), ctx.timings().write_deadline);
        let propose = async move {
            let answers = commands.into_iter().map(|command| propose(&raft, deadline, command));
            futures::future::join_all(answers).await.into_iter().filter(|applied| *applied).count()
        };
        let done = |applied: Result<usize, _>| Msg::Written { applied: applied.unwrap_or_default() };
        self.proposing = Some(ctx.spawn_task("propose", propose, done));
        self.turn.proposed();
    }

    fn written(&mut self, ctx: &ActorContext<Self>, applied: usize) -> Result<(), Crash> {
        self.proposing = None;
        if applied == 0 {
            self.refused += 1;
        }
        match self.turn.answered(applied > 0) {
            true => self.decide(ctx),
            false => Ok(()),
        }
    }
}

/// Nodes in some condition, with the time at which that began.
#[derive(Debug, Default)]
struct NodesSince(BTreeMap<NodeId, Instant>);

impl NodesSince {
    fn update(&mut self, nodes: impl Iterator<Item = NodeId>) {
        let known = std::mem::take(&mut self.0);
        let since = |node| (node, known.get(&node).copied().unwrap_or_else(Instant::now));
        self.0 = nodes.map(since).collect();
    }

    fn age(&self, node: NodeId) -> Duration {
        self.0.get(&node).map_or(Duration::ZERO, Instant::elapsed)
    }

    fn longer_than(&self, grace: Duration) -> DownNodes {
        self.0.iter().filter(|(_, since)| since.elapsed() >= grace).map(|(node, _)| *node).collect()
    }
}

async fn propose(raft: &Address<raft::Msg>, deadline: Duration, command: Command) -> bool {
    let answer = raft.ask(deadline, |reply| raft::Msg::Propose { command, reply }).await;
    match answer {
        Ok(Ok(_)) => return true,
        Ok(Err(ProposeError::Rejected(rejected))) => {
            warn!(reason = %rejected, "a decision was rejected");
        }
        Ok(Err(error)) => debug!(%error, "a decision was not written"),
        Err(error) => debug!(%error, "a decision was not answered"),
    }
    false
}

fn until(wake: Option<Timestamp>, now: Timestamp, round: Duration) -> Duration {
    wake.map_or(round, |wake| wake.since(now).min(round))
}
