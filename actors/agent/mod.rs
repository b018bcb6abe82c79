//! The worker role of a node: runs what the leader orders, and reports the results.
//!
//! - owns: the node's allocs (one actor each), its mapped ports, the statuses that the leader hasn't acknowledged,
//!   which images the leader wants here before allocs do
//! - messages from: the leader's session (orders), its allocs (statuses), its own timer (leftovers, unused images)
//! - fails when: the directory of alloc records can't be read
//! - restarted by: the daemon's root; it begins all allocs from their records, and their containers never notice
//!
//! What it decides is [`mill_control::node::AgentCore`]'s.

mod clean_up;
mod disk_check;
mod prefetch;
mod session;
mod shutdown;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use mill_control::dispatch::{Ack, Inventory, NodeEvent, Order, Refusal};
use mill_control::node::{AgentCore, Effect};
use mill_control::prefetch::{PrefetchReport, Shortage};
use mill_drivers_system::sockets::PortFilter;
use mill_model::limits::{DECLARED_PORTS, MAPPED_PORTS};
use mill_model::ports::MappedPort;
use mill_model::{AllocId, AllocStatus, Failure, Term};
use serde_json::{Value, json};
use strum::IntoStaticStr;
use tracing::{info, warn};

use crate::alloc::{self, Alloc, AllocContext, RecordUnavailable};
use crate::channels::PullProgress;
use crate::images::{self, Images};
use crate::kit::{
    Actor, ActorContext, Address, Crash, Reply, Restart, TaskHandle, TaskPanicked, TimerHandle,
};
use crate::plane_link::OutputEvent;
use crate::recipient::Recipient;
use crate::withdrawal::Withdraw;
use prefetch::Prefetch;

#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Msg {
    /// A leader opens its session.
    Open {
        /// Of the leader.
        term: Term,
        /// Recipient of the node's events from now on.
        news: Recipient<NodeEvent>,
        /// Told what is here.
        reply: Reply<Result<Inventory, Refusal>>,
    },
    /// The leader has given all orders that its state demands.
    CaughtUp {
        /// Of the leader.
        term: Term,
        /// Told whether that counts.
        reply: Reply<Result<(), Refusal>>,
    },
    /// The leader wants something.
    Order {
        order: Order,
        /// Told what came of it.
        reply: Reply<Ack>,
    },
    /// The leader has committed a batch.
    Acknowledged {
        sequence: u64,
    },
    /// A batch had its time to be acknowledged.
    Unacknowledged {
        sequence: u64,
    },
    /// Lists all allocs on this node, for any caller.
    List(Reply<Vec<AllocStatus>>),
    /// An alloc's actor has started.
    Woke {
        alloc: AllocId,
        /// Status in the alloc's record, if there is one.
        record: Option<AllocStatus>,
    },
    /// An alloc is about to start, and other programs hold some of its mapped ports.
    ReplacePorts {
        alloc: AllocId,
        /// Told all of its ports. `None`: they stay as they are.
        reply: Reply<Option<Vec<MappedPort>>>,
    },
    /// An alloc has changed.
    Reported(AllocStatus),
    /// Nothing will ever happen to an alloc any more.
    Over {
        alloc: AllocId,
    },
    /// An image that the leader wants is here, or isn't.
    Fetched {
        /// For which errand.
        errand: u64,
        result: Result<Result<Vec<Shortage>, Failure>, TaskPanicked>,
    },
    /// The pause after a fetch that failed is over.
    FetchAgain {
        errand: u64,
    },
    /// A standby node or an operator has confirmed a volume.
    VolumeConfirmed,
    /// The machine shuts down: stop all containers, and reply when they are gone.
    Halt(Reply<()>),
    /// Look for what nothing uses.
    Sweep,
    Swept(Result<clean_up::LocalAllocs, TaskPanicked>),
    /// A deed without an answer is done.
    Done(Result<(), TaskPanicked>),
}

#[derive(Clone)]
pub struct Args {
    /// Context shared by the agent and its allocs.
    pub home: AllocContext,
    /// Board on which pulls publish their progress.
    pub pulls: PullProgress,
    /// Waits until no node leads connections to a replica that the state has stopped, and its visitors have their answers.
    pub withdraw: Withdraw,
}

pub struct Agent {
    home: AllocContext,
    node: AgentCore,
    images: Address<images::Msg>,
    addresses: BTreeMap<AllocId, Address<alloc::Msg>>,
    pulls: PullProgress,
    /// Images that the leader wants here, by errand.
    errands: BTreeMap<u64, Prefetch>,
    leader: Option<Recipient<NodeEvent>>,
    patience: Option<TimerHandle>,
    sweep_due: Option<TimerHandle>,
    sweeping: Option<TaskHandle>,
    /// Task that removes leftovers without an owner. Each removal takes as long as the runtime needs.
    removing: Option<TaskHandle>,
    /// Sweeps in a row that couldn't see the containers.
    failed_looks: u32,
    deeds: Vec<TaskHandle>,
    withdraw: Withdraw,
    /// Present once the machine shuts down.
    shutdown: Option<TaskHandle>,
}

impl Actor for Agent {
    type Msg = Msg;
    type Args = Args;
    /// Reports of a thousand allocs at once, thrice.
    const MAILBOX_MAX: usize = 4096;

    async fn start(ctx: &ActorContext<Self>, args: Args) -> Result<Self, Crash> {
        // Nothing is wanted of it yet.
        args.pulls.tell_ahead(args.home.node.clone(), PrefetchReport::new());
        let images = images::Args {
            drivers: args.home.drivers.clone(),
            cluster: args.home.resolvers.cluster.clone(),
            pulls: args.pulls.clone(),
        };
        let images = ctx.spawn_child::<Images>("images", images, Restart::OnCrash)?;
        let mut state = Self {
            node: AgentCore::new(first_port(args.home.drivers.clock.now().0))
                .with_loopbacks(args.home.drivers.datapath.mode().is_kernel()),
            home: args.home,
            images,
            addresses: BTreeMap::new(),
            pulls: args.pulls,
            errands: BTreeMap::new(),
            leader: None,
            patience: None,
            sweep_due: None,
            sweeping: None,
            removing: None,
            failed_looks: 0,
            deeds: vec![],
            withdraw: args.withdraw,
            shutdown: None,
        };
        state.restore(ctx).await?;
        ctx.watch(state.home.confirmations.without_leader(), || Msg::VolumeConfirmed);
        state.start_confirmed(ctx)?;
        state.sweep_later(ctx);
        Ok(state)
    }

    async fn handle(&mut self, ctx: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        match msg {
            Msg::Open { term, news, reply } => self.open(ctx, term, news, reply),
            Msg::CaughtUp { term, reply } => self.caught_up(ctx, term, reply)?,
            Msg::Order { order, reply } => self.order(ctx, order, reply).await?,
            Msg::Acknowledged { sequence } => self.acknowledged(ctx, sequence),
            Msg::Unacknowledged { sequence } => self.unacknowledged(ctx, sequence),
            Msg::List(reply) => reply.send(self.node.statuses().cloned().collect()),
            Msg::Woke { alloc, record } => self.alloc_started(ctx, &alloc, record)?,
            Msg::ReplacePorts { alloc, reply } => {
                let taken = self.taken().await;
                reply.send(self.node.replace_ports(&alloc, &taken));
            }
            Msg::Reported(status) => self.reported(ctx, status),
            Msg::Over { alloc } => self.over(ctx, &alloc),
            Msg::Fetched { errand, result } => self.fetched(ctx, errand, result?)?,
            Msg::FetchAgain { errand } => self.fetch_again(ctx, errand)?,
            Msg::VolumeConfirmed => self.start_confirmed(ctx)?,
            Msg::Halt(reply) => self.halt(ctx, reply),
            Msg::Sweep => self.clean_up(ctx),
            Msg::Swept(found) => self.swept(ctx, found?),
            Msg::Done(done) => done?,
        }
        Ok(())
    }

    fn observe(&self) -> Value {
        json!({
            "term": self.node.term(),
            "allocs": self.node.statuses().count(),
            "running": self.node.statuses().filter(|status| status.phase.may_run()).count(),
            "summary": format!("port pool: {} in use", self.node.ports_held()),
            "ports_held": self.node.ports_held(),
            "fetches": self.errands.len(),
            "session": self.leader.is_some(),
        })
    }
}

/// Returns the port at which the search for mapped ports starts. The port is arbitrary, but differs from the last
/// daemon's.
fn first_port(now_ms: u64) -> u16 {
    let size = u64::try_from(DECLARED_PORTS.len()).unwrap_or(1);
    let offset = u16::try_from(now_ms % size).unwrap_or_default();
    DECLARED_PORTS.start().saturating_add(offset)
}

/// Returns the recipient that delivers an alloc's events to the agent.
fn alloc_events(agent: Address<Msg>) -> Recipient<alloc::Event> {
    Recipient::new(move |event| match event {
        alloc::Event::Started { alloc, record } => agent.tell(Msg::Woke { alloc, record }),
        alloc::Event::StatusChanged(status) => agent.tell(Msg::Reported(status)),
        alloc::Event::Ended { alloc } => agent.tell(Msg::Over { alloc }),
        alloc::Event::PortsLost { alloc, reply } => {
            // A full mailbox refuses this request like any other. The alloc sees that its reply was dropped.
            let _ = agent.try_tell(Msg::ReplacePorts { alloc, reply });
            Ok(())
        }
    })
}

impl Agent {
    /// Begins what was here before this daemon.
    async fn restore(&mut self, ctx: &ActorContext<Self>) -> Result<(), Crash> {
        let listed = self.home.drivers.records.list().await?;
        let (mut allocs, boot): (u32, String) = (0, self.home.drivers.containers.boot());
        for listed in listed {
            let alloc = listed.alloc;
            let record = match alloc::read_record(listed.kept) {
                Ok(record) => record,
                Err(RecordUnavailable::Damaged(error)) => {
                    // The leader knows what it was, and orders it again.
                    warn!(%alloc, error, "an alloc's record can't be read and is left out");
                    continue;
                }
                Err(RecordUnavailable::NotNow(crash)) => return Err(crash),
            };
            let (effect, ports) = self.node.restore(&record, &boot);
            if let Err(error) = ports {
                warn!(%alloc, %error, "mapped ports of an alloc can't be reserved");
            }
            self.carry_out(ctx, effect)?;
            allocs = allocs.saturating_add(1);
        }
        info!(allocs, "allocs of an earlier daemon taken over");
        Ok(())
    }

    fn start_confirmed(&mut self, ctx: &ActorContext<Self>) -> Result<(), Crash> {
        let effects = self.node.confirm_volumes(&self.home.confirmations.without_leader().borrow());
        self.carry_out(ctx, effects)
    }

    fn carry_out(
        &mut self,
        ctx: &ActorContext<Self>,
        effects: impl IntoIterator<Item = Effect>,
    ) -> Result<(), Crash> {
        for effect in effects {
            match effect {
                Effect::Begin(begin) => {
                    let alloc = begin.assignment.alloc.clone();
                    let (home, images) = (self.home.clone(), self.images.clone());
                    let args = alloc::Args { home, begin, parent: alloc_events(ctx.address()), images };
                    let address = ctx.spawn_child::<Alloc>(alloc.to_string(), args, Restart::Forever)?;
                    self.addresses.insert(alloc, address);
                }
                Effect::Stop { alloc } => self.stop(ctx, &alloc),
                Effect::Retry { alloc } => self.tell(&alloc, alloc::Msg::Retry),
                Effect::SetGrace { alloc, grace } => self.tell(&alloc, alloc::Msg::SetGrace(grace)),
                Effect::Heard { alloc, heard } => self.tell(&alloc, alloc::Msg::Heard(heard)),
                Effect::Forget { alloc } => self.forget(ctx, alloc),
                Effect::Fetch { errand, image } => self.fetch(ctx, errand, image),
                Effect::FetchLater { errand, failures } => self.fetch_later(ctx, errand, failures),
                Effect::LetGo { errand } => drop(self.errands.remove(&errand)),
                Effect::Collect => self.clean_up(ctx),
            }
        }
        Ok(())
    }

    /// Stops an alloc, one that serves only when no node leads connections to it any more and its visitors have their answers.
    fn stop(&mut self, ctx: &ActorContext<Self>, alloc: &AllocId) {
        let Some(address) = self.addresses.get(alloc).filter(|_| self.node.serves(alloc)).cloned() else {
            return self.tell(alloc, alloc::Msg::Stop);
        };
        let withdrawn = (self.withdraw)(alloc.clone());
        let stop = async move {
            withdrawn.await;
            // One that has ended meanwhile needs no word.
            let _ = address.tell(alloc::Msg::Stop);
        };
        self.deeds.retain(|task| !task.is_finished());
        self.deeds.push(ctx.spawn_task("stop", stop, Msg::Done));
    }

    /// Its status stays, its actor isn't needed.
    fn over(&mut self, ctx: &ActorContext<Self>, alloc: &AllocId) {
        self.addresses.remove(alloc);
        ctx.stop_child(alloc.as_str());
    }

    fn forget(&mut self, ctx: &ActorContext<Self>, alloc: AllocId) {
        self.over(ctx, &alloc);
        let _ = self.home.streams.tell(OutputEvent::Forget { alloc: alloc.clone() });
        let records = self.home.drivers.records.clone();
        let remove = async move {
            if let Err(error) = records.remove(&alloc).await {
                warn!(%alloc, %error, "an alloc's record can't be removed; the next sweep tries again");
            }
        };
        self.deeds.retain(|task| !task.is_finished());
        self.deeds.push(ctx.spawn_task("forget", remove, Msg::Done));
    }

    /// Mapped ports that programs of this machine hold.
    async fn taken(&self) -> BTreeSet<u16> {
        let pool = PortFilter::Range(*MAPPED_PORTS.start(), *MAPPED_PORTS.end());
        match self.home.drivers.sockets.taken(&pool).await {
            Ok(taken) => taken,
            Err(error) => {
                warn!(%error, "failed to find which mapped ports other programs use");
                BTreeSet::new()
            }
        }
    }
}
