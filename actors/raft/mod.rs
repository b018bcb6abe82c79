//! Maintains the replicated log and the state that follows from it.
//!
//! - owns: this node's replica of the log, its directory, the state
//! - messages from: any actor that needs a write; other nodes' logs; its clock; the disk
//! - fails when: the disk fails, or the log on it can't be trusted
//! - restarted by: the node's root; it recovers from disk, which is also how it starts
//!
//! # Why
//! - A blocking task writes the disk. It takes the directory along and brings it back: one batch at a time, and the
//!   actor never waits. If the actor crashes meanwhile, the directory's lock keeps the next life out until the write
//!   has ended.
//! - A disk that is full, read-only or broken isn't given up. The log is opened again and again, the published state
//!   stays, and writes are refused with the disk's error meanwhile. A log that can't be trusted is given up.
//! - A snapshot is begun only when there is enough free space for it. A snapshot that fails midway would also stop
//!   the log, which may have reserved space of its own.
//! - The state is published after each batch and before its proposers are answered, so that a client reads its own
//!   writes. No published state is older than the last one. At the start, no state is published that lacks earlier
//!   confirmed writes: a new life begins with the entries that its log knows to be committed, and receives the rest
//!   from the leader.

mod audit;
mod client;
mod disk;
mod forward;
mod log_clock;
mod members;
mod msg;
mod pending_writes;
mod publish;
mod reads;
mod service;
mod state;
mod takeover;
mod transport;

pub use client::{CatchUp, CommitError, LogClient};
pub use log_clock::LogClock;
pub use msg::{LogEnd, Msg, ProposeError, PublishedState, Unreachable, UnreachableNodes};
pub use service::Service;
pub use state::Raft;
pub use takeover::Takeover;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use mill_drivers_storage::disk::{Directory, Disk, DiskError};
use mill_drivers_system::clock::Clock;
use mill_model::NodeId;

use crate::kit::{Actor, ActorContext, Crash, TaskPanicked};
use crate::rpc::Peers;

#[derive(Clone)]
pub struct Args {
    pub disk: Arc<dyn Disk>,
    pub directory: PathBuf,
    /// Wall time, for the stamps.
    pub clock: Arc<dyn Clock>,
    pub node: NodeId,
    /// Tells this cluster's log from others.
    pub log: u64,
    /// True if this node had state before. An empty directory is then a loss, not a beginning.
    pub had_state: bool,
    /// True if this node is the first of its cluster. An empty directory is then the beginning of the log. Otherwise
    /// the node waits for a log.
    pub founds: bool,
    /// The ways to the others.
    pub peers: Peers,
    /// Seed of the random election timeouts.
    pub seed: u64,
    /// Channels on which the state and the role are published.
    pub published: PublishedState,
}

/// Result of writing a batch: its number, and the directory handed back.
pub struct BatchResult {
    pub(super) number: u64,
    pub(super) result: Result<Box<dyn Directory>, WriteError>,
}

impl fmt::Debug for BatchResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Written({})", self.number)
    }
}

/// Error of writing a batch to disk.
#[derive(Debug, thiserror::Error)]
pub(super) enum WriteError {
    #[error("failed to write the log")]
    Disk(#[from] DiskError),
    #[error("the task that writes the log has ended")]
    Task(#[from] TaskPanicked),
    #[error("the thread that writes the log has ended")]
    Join(#[from] tokio::task::JoinError),
}

/// Error of creating a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The task was ended by a panic.
    #[error("the snapshot task has ended")]
    Task(#[from] TaskPanicked),
    /// Its thread was.
    #[error("the snapshot thread has ended")]
    Join(#[from] tokio::task::JoinError),
    /// It wouldn't fit on the disk.
    #[error("the state takes {bytes} bytes, and {} has {free} left", directory.display())]
    NoRoom { bytes: u64, free: u64, directory: PathBuf },
    /// The disk doesn't say what there is.
    #[error("failed to check the free space for the Raft log")]
    Disk(#[from] DiskError),
}

impl WriteError {
    /// The crash that it means.
    pub(super) fn into_crash(self) -> Crash {
        match self {
            Self::Disk(_) => Crash::external(self),
            Self::Task(_) | Self::Join(_) => self.into(),
        }
    }
}

impl Actor for Raft {
    type Msg = Msg;
    type Args = Args;
    /// Writes that may wait: more than a whole cluster's nodes and clients send while one sync lasts.
    const MAILBOX_MAX: usize = 4096;

    async fn start(ctx: &ActorContext<Self>, args: Args) -> Result<Self, Crash> {
        let trouble = args.published.trouble.clone();
        Self::open(ctx, args, None).await.inspect_err(|crash| {
            trouble.send_replace(Some(crash.to_string()));
        })
    }

    async fn handle(&mut self, ctx: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        match msg {
            Msg::Propose { command, reply } => self.propose(command, ctx.timings(), reply),
            Msg::Write { command, reply } => self.write(ctx, command, reply),
            Msg::Take { entry, term, reply } => {
                reply.send(self.accept_forwarded(&entry, term, ctx.timings()));
            }
            Msg::Sent { request, answer } => self.sent(request, answer),
            Msg::Read(reply) => self.read(reply),
            Msg::HandOver => self.hand_over(),
            Msg::Heard { from, message } => self.step(from, &message),
            Msg::HeardState { message, state: whole, reply } => {
                self.step_with_snapshot(&message, whole, reply);
            }
            Msg::Away(node) => self.away(node),
            Msg::StateSent { node, arrived } => self.state_sent(node, arrived),
            Msg::Removed => self.removed(),
            Msg::TakeOver(request) => self.takeover = Some(request),
            Msg::Members => self.members_due = true,
            Msg::Tick => self.tick(ctx),
            Msg::Written(written) => self.written(ctx, written)?,
            Msg::GiveUp => self.give_up()?,
            Msg::SnapshotMade { index, data } => self.snapshot_made(ctx, index, data)?,
            Msg::Snapshot => self.make_snapshot(ctx),
        }
        self.take_over_if_asked(ctx).await?;
        self.process_ready(ctx)
    }

    fn observe(&self) -> serde_json::Value {
        self.overview()
    }
}
