//! One alloc's life on this node: its decisions are [`mill_alloc::AllocStateMachine`]'s, its deeds are here.
//!
//! - owns: the alloc's container, its record on disk, its timers
//! - messages from: the agent (orders), its own tasks and timers (what came of its deeds)
//! - fails when: a task of its own panics, or the agent is away at a report
//! - restarted by: the agent, for ever; it reads its record, asks the runtime what runs, and takes it from there,
//!   as after a restart of the daemon: there is no other recovery

mod check;
mod effects;
mod events;
mod hooks;
mod launch;
mod layer;
mod lease;
mod mounts;
mod network;
mod sidecar;
mod slow_start;
mod start_limiter;
mod streams;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use mill_alloc::{
    AllocStateMachine, ContainerState, Exit, FoundContainer, Input, LastReported, Record, RecordError,
    Timer as LifeTimer, TimerKind,
};
use mill_control::node::StartAlloc;
use mill_drivers::node_drivers::Drivers;
use mill_drivers_runtime::containers::{self, ContainerError, Oom, Signal};
use mill_drivers_runtime::images::BuildCaches;
use mill_drivers_runtime::records::{RecordsError, StoredRecord};
use mill_drivers_system::error_chain;
use mill_model::{AllocId, Failure, Incarnation, NodeName};
use serde_json::{Value, json};
use strum::IntoStaticStr;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::channels::{Confirmations, VolumeProgress};
use crate::images;
use crate::kit::{Actor, ActorContext, Address, Crash, Reply, TaskHandle, TaskPanicked, TimerHandle};
use crate::metrics::ContainerOomKills;
use crate::plane_link::OutputEvent;
use crate::raft::CatchUp;
use crate::recipient::Recipient;
use crate::secrets::SealedSecrets;
use crate::services::Resolvers;

pub use events::Event;
pub use start_limiter::StartLimiter;

/// Looks that fail before anyone is told: the runtime may just be started anew.
const LOOKS_UNTOLD: u32 = 3;

#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Msg {
    /// Stop it for good.
    Stop,
    /// See [`Input::Withdraw`]. The reply is the revision of the alloc's status.
    Withdraw(Reply<u64>),
    /// See [`Input::Halt`]. The same reply comes when the container is gone.
    Halt(Option<Reply<u64>>),
    /// Ends the restart delay, because its dependencies have become healthy.
    Retry,
    /// Replaces the time from the stop signal to SIGKILL.
    SetGrace(Duration),
    /// Status of the alloc that was reported elsewhere.
    Heard(LastReported),
    /// The runtime was asked what it has of this alloc.
    Looked(Result<Result<Vec<containers::ContainerInfo>, ContainerError>, TaskPanicked>),
    /// Ask the runtime again.
    LookAgain,
    /// Its container is made, and waits for a word to start.
    Made {
        incarnation: Incarnation,
        /// Told whether it may.
        go: Reply<Result<(), Failure>>,
    },
    /// Something came of a deed.
    Came(Result<Input, TaskPanicked>),
    /// The lease has this expiry now. `None`: it wasn't renewed.
    LeaseRenewed(Result<Option<Instant>, TaskPanicked>),
    /// A timer has run out.
    Fired(LifeTimer),
    /// A deed is done that has no answer.
    Done(Result<(), TaskPanicked>),
}

/// Context that all allocs of a node share.
#[derive(Clone)]
pub struct AllocContext {
    /// The node's hands.
    pub drivers: Drivers,
    /// The node's name.
    pub node: NodeName,
    /// Address at which mapped ports are reached.
    pub address: IpAddr,
    /// Recipient that makes the data plane read the containers' output.
    pub streams: Recipient<OutputEvent>,
    pub cluster: watch::Receiver<Arc<mill_fsm::Cluster>>,
    /// The secrets that containers run with.
    pub secrets: SealedSecrets,
    /// The name server of containers.
    pub resolvers: Resolvers,
    /// The addresses of the containers that the node's tables know.
    pub known_addresses: watch::Receiver<BTreeSet<Ipv4Addr>>,
    /// The work of the node's volume actors.
    pub volumes: Arc<VolumeProgress>,
    pub confirmations: Confirmations,
    pub catch_up: CatchUp,
    /// Paths that containers may mount.
    pub mounts: Vec<String>,
    /// Paths that restricted mounts must not expose.
    pub private_paths: Vec<std::path::PathBuf>,
    pub build_caches: BuildCaches,
    /// Limiter of simultaneous container starts.
    pub starts: StartLimiter,
    /// Processes of running containers that were killed because memory ran out.
    pub oom_kills: watch::Receiver<Arc<ContainerOomKills>>,
}

#[derive(Clone)]
pub struct Args {
    pub home: AllocContext,
    pub begin: StartAlloc,
    pub parent: Recipient<Event>,
    pub images: Address<images::Msg>,
}

pub struct Alloc {
    home: AllocContext,
    parent: Recipient<Event>,
    images: Address<images::Msg>,
    life: AllocStateMachine,
    timers: BTreeMap<TimerKind, TimerHandle>,
    /// By what they do; one of a kind at a time, a new one ends the old.
    tasks: BTreeMap<&'static str, TaskHandle>,
    /// Removals of several incarnations may be under way at once.
    removals: BTreeMap<Incarnation, TaskHandle>,
    /// Reply to the task that waits for permission to start the created container.
    go: Option<Reply<Result<(), Failure>>>,
    /// Reply to the shutdown that waits for the container's end.
    halted: Option<Reply<u64>>,
    /// Ends the wait of a start that isn't wanted any more.
    stopping: CancellationToken,
    /// True if the alloc is from an earlier daemon and wasn't found running. Its volumes may have failed over since.
    was_down: bool,
    /// The expiry of its lease, after this actor's last renewal.
    lease: watch::Sender<Option<Instant>>,
    looked: u32,
    look_again: Option<TimerHandle>,
}

impl Actor for Alloc {
    type Msg = Msg;
    type Args = Args;

    async fn start(ctx: &ActorContext<Self>, args: Args) -> Result<Self, Crash> {
        let (life, is_recorded) = revive(ctx, &args).await?;
        let Args { home, parent, images, .. } = args;
        let alloc = life.status().id.clone();
        let mut state = Self {
            home,
            parent,
            images,
            life,
            timers: BTreeMap::new(),
            tasks: BTreeMap::new(),
            removals: BTreeMap::new(),
            go: None,
            halted: None,
            stopping: CancellationToken::new(),
            was_down: is_recorded,
            lease: watch::Sender::new(None),
            looked: 0,
            look_again: None,
        };
        if is_recorded {
            state.look(ctx);
        }
        if state.holds_lease() {
            state.renew_lease(ctx, Duration::ZERO);
        }
        // What was heard of it, and orders that came while it was away.
        let record = is_recorded.then(|| state.life.status().clone());
        state.parent.tell(Event::Started { alloc, record })?;
        Ok(state)
    }

    async fn handle(&mut self, ctx: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        match msg {
            Msg::Stop => self.take(ctx, Input::Stop).await,
            Msg::Withdraw(reply) => {
                self.take(ctx, Input::Withdraw).await?;
                reply.send(self.life.status().revision);
                Ok(())
            }
            Msg::Halt(reply) => {
                self.halted = reply.or(self.halted.take());
                self.take(ctx, Input::Halt).await
            }
            Msg::Retry => self.take(ctx, Input::Retry).await,
            Msg::SetGrace(grace) => self.take(ctx, Input::SetGrace(grace)).await,
            Msg::Heard(heard) => {
                self.take(ctx, Input::Heard(heard)).await?;
                if self.looked == 0 && !self.tasks.contains_key("look") {
                    self.look(ctx);
                }
                Ok(())
            }
            Msg::Looked(found) => self.looked(ctx, found?).await,
            Msg::LookAgain => {
                self.look(ctx);
                Ok(())
            }
            Msg::Made { incarnation, go } => {
                self.go = Some(go);
                self.take(ctx, Input::Made { incarnation }).await?;
                // If the container is no longer wanted, dropping the reply tells the waiting task that no answer will
                // come.
                self.go = None;
                Ok(())
            }
            Msg::Came(input) => self.take(ctx, input?).await,
            Msg::LeaseRenewed(expiry) => {
                self.lease_renewed(ctx, expiry?);
                Ok(())
            }
            Msg::Fired(timer) => self.take(ctx, Input::Fired(timer)).await,
            Msg::Done(done) => Ok(done?),
        }
    }

    fn observe(&self) -> Value {
        let status = self.life.status();
        json!({
            "workload": self.life.assignment().workload.to_string(),
            "phase": status.phase.to_string(),
            "incarnation": status.incarnation,
            "failures": status.failures,
            "since": status.since,
            "ports": status.ports.iter().map(|port| port.mapped).collect::<Vec<_>>(),
            "doing": self.tasks.iter().filter(|(_, task)| !task.is_finished()).map(|(name, _)| *name).collect::<Vec<_>>(),
        })
    }
}

/// The life that the record tells of, else one that begins; and whether there is a record.
async fn revive(ctx: &ActorContext<Alloc>, args: &Args) -> Result<(AllocStateMachine, bool), Crash> {
    let alloc = &args.begin.assignment.alloc;
    let (timings, now) = (Arc::clone(ctx.timings()), args.home.drivers.clock.now());
    let kept = args.home.drivers.records.read(alloc).await.transpose();
    let anew = |timings| {
        let StartAlloc { assignment, ports, loopback, heard } = args.begin.clone();
        AllocStateMachine::new(assignment, ports, heard, timings, now).with_loopback(loopback)
    };
    let boot = args.home.drivers.containers.boot();
    match kept.map(read_record).transpose() {
        Ok(Some(record)) => Ok((AllocStateMachine::restore(record, timings, now).with_boot(boot), true)),
        Ok(None) => Ok((anew(timings).with_boot(boot), false)),
        Err(RecordUnavailable::Damaged(error)) => {
            warn!(%alloc, error, "the alloc's record can't be read; its container is replaced, unless it is a task");
            Ok((anew(timings).with_unread_record().with_boot(boot), false))
        }
        Err(RecordUnavailable::NotNow(crash)) => Err(crash),
    }
}

/// Reason why there is no record.
pub(crate) enum RecordUnavailable {
    /// It is lost for good; how, for people.
    Damaged(String),
    /// Another attempt may read it: by this daemon, or by the later version that wrote it.
    NotNow(Crash),
}

pub(crate) fn read_record(kept: Result<StoredRecord, RecordsError>) -> Result<Record, RecordUnavailable> {
    let StoredRecord { bytes, over } = kept.map_err(|error| match error.is_damage() {
        true => RecordUnavailable::Damaged(error_chain(&error)),
        false => RecordUnavailable::NotNow(error.into()),
    })?;
    match Record::decode(&bytes) {
        Ok(record) => Ok(match over {
            Some(phase) => record.over(phase),
            None => record,
        }),
        // The record is from a newer version. An operator who downgraded should upgrade again.
        Err(error @ RecordError::Version { .. }) => Err(RecordUnavailable::NotNow(error.into())),
        Err(error) => Err(RecordUnavailable::Damaged(error_chain(&error))),
    }
}

impl Alloc {
    fn alloc(&self) -> &AllocId {
        &self.life.status().id
    }

    fn look(&mut self, ctx: &ActorContext<Self>) {
        let (containers, alloc) = (self.home.drivers.containers.clone(), self.alloc().clone());
        let look = ctx.spawn_task("look", async move { containers.list(&alloc).await }, Msg::Looked);
        self.tasks.insert("look", look);
    }

    async fn looked(
        &mut self,
        ctx: &ActorContext<Self>,
        found: Result<Vec<containers::ContainerInfo>, ContainerError>,
    ) -> Result<(), Crash> {
        match found {
            Ok(found) => {
                self.was_down &=
                    !found.iter().any(|it| matches!(it.state, containers::State::Running { .. }));
                let known = self.life.oom_kills();
                let found = found.iter().map(|found| of_life(found, known, self.holds_lease())).collect();
                self.take(ctx, Input::Resume { found }).await
            }
            Err(error) => {
                // Nothing can be decided before it is known what runs.
                self.looked = self.looked.saturating_add(1);
                let pause = ctx.timings().runtime_delay(self.looked);
                info!(alloc = %self.alloc(), %error, ?pause, "failed to get the container state from the runtime; retrying");
                self.look_again = Some(ctx.send_after(pause, Msg::LookAgain));
                match self.looked {
                    0..=LOOKS_UNTOLD => Ok(()),
                    _ => {
                        self.take(
                            ctx,
                            Input::Unseen { failure: Failure::Runtime { detail: error_chain(&error) } },
                        )
                        .await
                    }
                }
            }
        }
    }

    /// Gives the life an input and does what follows.
    async fn take(&mut self, ctx: &ActorContext<Self>, input: Input) -> Result<(), Crash> {
        let mut input = Some(input);
        // A deed that fails at once is an input in its turn; no effect of it fails at once again.
        while let Some(next) = input.take() {
            let effects = self.life.step(self.home.drivers.clock.now(), next);
            input = self.run_effects(ctx, effects).await?;
        }
        if self.life.is_halted()
            && let Some(reply) = self.halted.take()
        {
            reply.send(self.life.status().revision);
        }
        if self.life.is_over() {
            self.parent.tell(Event::Ended { alloc: self.alloc().clone() })?;
        }
        Ok(())
    }
}

fn of_life(found: &containers::ContainerInfo, known: u64, holds_lease: bool) -> FoundContainer {
    let state = match &found.state {
        containers::State::Created => ContainerState::Created,
        containers::State::Running { .. } => ContainerState::Running,
        containers::State::Ended(exit) => {
            ContainerState::Ended { exit: exit_of(exit, known, holds_lease), at: exit.at }
        }
    };
    FoundContainer { incarnation: found.name.incarnation, state }
}

/// Tells how a container ended in which `known` processes had been killed for memory before. A program that is killed
/// by hand afterwards hasn't run out of memory. One that ends because its child was killed has.
fn exit_of(exit: &containers::Exit, known: u64, holds_lease: bool) -> Exit {
    let code = exit.code;
    if holds_lease && code == containers::LEASE_EXPIRED {
        return Exit::LeaseExpired;
    }
    let is_kill = exit.signal.is_none_or(|signal| signal == Signal::KILL.number());
    let killed = exit.oom.filter(|kills| kills.count > known && is_kill && code != 0);
    match (killed.map(|kills| kills.whose), exit.signal) {
        (Some(Oom::Ceiling), _) => Exit::OutOfMemory { code },
        (Some(Oom::Node), _) => Exit::NodeOutOfMemory { code },
        (None, Some(signal)) => Exit::Signal(signal),
        (None, None) => Exit::Code(code),
    }
}

#[cfg(test)]
mod tests {
    use mill_drivers_runtime::containers::OomKills;

    use super::*;

    #[test]
    fn only_an_end_that_a_new_kill_explains_is_for_memory() {
        let (ceiling, node) = (Exit::OutOfMemory { code: 137 }, Exit::NodeOutOfMemory { code: 137 });
        for (status, count, whose, wanted) in [
            (137, 1, Oom::Ceiling, ceiling),
            (137, 1, Oom::Node, node),
            (137, 0, Oom::Ceiling, Exit::Signal(9)),
            (1, 1, Oom::Ceiling, Exit::OutOfMemory { code: 1 }),
            (0, 1, Oom::Ceiling, Exit::Code(0)),
            (143, 1, Oom::Ceiling, Exit::Signal(15)),
        ] {
            let oom = Some(OomKills { count: 3 + count, whose });
            let exit = containers::Exit::of_status(status, oom, mill_model::Timestamp(0));
            assert_eq!(exit_of(&exit, 3, false), wanted, "{status} {count}");
        }
    }
}
