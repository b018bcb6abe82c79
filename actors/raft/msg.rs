//! Defines the messages that other actors may send to the log, and the data that the log publishes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use mill_consensus::Revert;
use mill_fsm::{Cluster, Command, CommandOutput, Halt, Rejected};
use mill_model::outage::Outages;
use mill_model::{Leadership, NodeId, Term, Timestamp, Timings};
use strum::IntoStaticStr;
use thiserror::Error;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{LogClock, Takeover};
use crate::kit::Reply;

/// Messages to the log's actor.
#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Msg {
    /// Write a decision of this node as the leader, and answer when it is applied here. The command is never sent to
    /// another node: a leader that was voted out may not decide any more.
    Propose { command: Command, reply: Reply<Result<CommandOutput, ProposeError>> },
    /// Write a command through the current leader, and answer when it is applied here.
    Write { command: Command, reply: Reply<Result<CommandOutput, ProposeError>> },
    /// Put another node's entry into the log, if this one leads in that term. Answered at once.
    Take {
        entry: Bytes,
        /// The term in which it is to be taken.
        term: Term,
        reply: Reply<Result<(), ProposeError>>,
    },
    /// Result of sending an entry of this node to the leader: accepted or refused. `None` if the outcome is unknown.
    Sent {
        /// The number in it.
        request: u64,
        /// The leader's word.
        answer: Option<Result<(), ProposeError>>,
    },
    /// Answer when the state published here has everything that any client was told before.
    Read(Reply<()>),
    /// Hand over leadership, if this node has it and another node can take it.
    HandOver,
    /// Another node's log says something to this one's.
    Heard { from: NodeId, message: Bytes },
    /// The same, with the state that it announces.
    HeardState {
        message: Bytes,
        state: Vec<u8>,
        /// Told when the log has it.
        reply: Reply<()>,
    },
    /// A node can't be reached at the moment.
    Away(NodeId),
    /// The state was sent to a node, or couldn't be.
    StateSent { node: NodeId, arrived: bool },
    /// This node is told that the cluster has removed it.
    Removed,
    /// Lead alone: the cluster has lost its majority for good. Answered with false if there is a leader.
    TakeOver(Takeover),
    /// Time to look who should vote.
    Members,
    /// A tick of Raft's clock.
    Tick,
    /// The disk has carried out what it was given, or couldn't.
    Written(super::BatchResult),
    /// No other node has taken leadership from this one, which can't write any more.
    GiveUp,
    /// The state was written down.
    SnapshotMade {
        /// As of this index.
        index: u64,
        data: Result<Vec<u8>, super::SnapshotError>,
    },
    /// Time to try a snapshot again that found no room.
    Snapshot,
}

/// Error of a command that wasn't carried out, or whose outcome is unknown.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ProposeError {
    /// The state machine refused it.
    #[error("the command was refused")]
    Rejected(#[source] Rejected),
    /// No leader has accepted the command, so it has no effect.
    #[error("this node is not the leader")]
    NotLeader {
        /// Current leader, if known.
        leader: Option<NodeId>,
    },
    /// Its leader was voted out before it was committed: nothing comes of it.
    #[error("the write was lost in a leader change")]
    Lost,
    /// More commands wait than may.
    #[error("too many writes are waiting")]
    Overloaded,
    /// Longer than an entry of the log may be.
    #[error("the write has {length} bytes, more than the limit of {limit}")]
    TooLong { length: usize, limit: usize },
    /// Not every node would understand it.
    #[error("this change requires Mill {} with log format {needs} on every node", env!("CARGO_PKG_VERSION"))]
    Level { needs: u32, level: u32 },
    #[error("the outcome of the write is unknown")]
    Uncertain,
    /// A node that votes can't be removed yet: no majority of the voters would be left.
    #[error("its vote is needed for quorum: of {voters} voters, only {left} would still be up")]
    Needed {
        voters: usize,
        /// Number of voters that would be left and are up.
        left: usize,
        /// True if the shortage of voters is about to end.
        is_passing: bool,
    },
    /// Entries above this binary's level: nothing is applied any more.
    #[error("this node no longer applies the log: it needs a newer version of mill")]
    Halted,
}

impl ProposeError {
    /// Returns true if the write had no effect and another attempt may succeed.
    pub const fn is_transient(&self) -> bool {
        matches!(self, Self::NotLeader { .. } | Self::Lost | Self::Needed { is_passing: true, .. })
    }
}

/// Position of a log's last entry. Of the logs of a cluster that has lost its majority, the greatest has most.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogEnd {
    pub term: Term,
    pub index: u64,
}

/// Nodes that don't answer.
pub type UnreachableNodes = Arc<BTreeMap<NodeId, Unreachable>>;

/// A node that doesn't answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unreachable {
    pub since: Instant,
    /// True if there was any contact with the node since this node's daemon began.
    pub was_heard: bool,
}

/// Channels on which the log publishes its data. They outlive a crash of the log's actor.
#[derive(Debug, Clone)]
pub struct PublishedState {
    /// The state after the last applied batch.
    pub cluster: watch::Sender<Arc<Cluster>>,
    /// State as far as this node has it. It is available from the start, though the last confirmed writes may be
    /// missing then. It serves to find the other nodes, from which the rest is received.
    pub known: watch::Sender<Arc<Cluster>>,
    /// The log's index as of which that is.
    pub(super) index: Arc<AtomicU64>,
    /// This node's role.
    pub role: watch::Sender<Leadership>,
    /// The nodes whose votes elect a leader.
    pub voters: watch::Sender<BTreeSet<NodeId>>,
    /// End of this node's log, committed or not.
    pub log_end: watch::Sender<LogEnd>,
    /// Reason that this node applies no more entries. `None` if it still applies them.
    pub halted: watch::Sender<Option<Halt>>,
    /// Reason that the log can't be read or written at the moment, such as a full disk. `None` if it can.
    pub trouble: watch::Sender<Option<String>>,
    /// Set while a reverted disk keeps this node from voting, following or leading.
    pub revert: watch::Sender<Option<Revert>>,
    /// The state's time before the first entry of the last term in which this node has led.
    pub previous_term_end: watch::Sender<Timestamp>,
    /// True if other nodes report that this node was removed from the cluster.
    pub removed: watch::Sender<bool>,
    /// The log doesn't publish this one but goes by it: who should vote follows from it.
    pub down: watch::Sender<UnreachableNodes>,
    /// Status of the machines whose daemon is silent. Published by gossip.
    pub outages: watch::Sender<Outages>,
    /// Time after which gossip would now declare a silent node down. It grows with packet loss and load.
    pub node_timeout: watch::Sender<Duration>,
    /// Factor by which timeouts between nodes allow for packet loss and load. It is 1 on a good network.
    pub congestion_factor: watch::Sender<u32>,
    /// True if this node's container runtime doesn't answer. The log publishes neither this nor the next.
    pub is_runtime_silent: watch::Sender<bool>,
    /// Other nodes that say so of theirs.
    pub silent_runtimes: watch::Sender<Arc<BTreeSet<NodeId>>>,
    /// Has a receiver for each pause of containers, until they are resumed. A daemon that stops waits for that.
    pub pauses: watch::Sender<()>,
    /// The time of commands and deadlines.
    pub stamps: LogClock,
}

impl Default for PublishedState {
    fn default() -> Self {
        Self {
            cluster: watch::Sender::new(Arc::default()),
            known: watch::Sender::new(Arc::default()),
            index: Arc::default(),
            role: watch::Sender::new(Leadership::default()),
            voters: watch::Sender::default(),
            log_end: watch::Sender::default(),
            halted: watch::Sender::new(None),
            trouble: watch::Sender::new(None),
            revert: watch::Sender::default(),
            previous_term_end: watch::Sender::default(),
            removed: watch::Sender::new(false),
            down: watch::Sender::new(Arc::default()),
            outages: watch::Sender::default(),
            node_timeout: watch::Sender::default(),
            congestion_factor: watch::Sender::new(1),
            is_runtime_silent: watch::Sender::new(false),
            silent_runtimes: watch::Sender::new(Arc::default()),
            pauses: watch::Sender::default(),
            stamps: LogClock::default(),
        }
    }
}

impl PublishedState {
    /// The log's index as of which the published state is, at least.
    pub fn index(&self) -> u64 {
        self.index.load(std::sync::atomic::Ordering::Acquire)
    }

    /// Returns the nodes whose container runtime doesn't answer. `here` is this node.
    pub fn nodes_without_runtime(&self, here: NodeId) -> BTreeSet<NodeId> {
        let mut silent = BTreeSet::clone(&self.silent_runtimes.borrow());
        silent.extend(self.is_runtime_silent.borrow().then_some(here));
        silent
    }

    /// Extends a timeout between nodes, to allow for the current packet loss and load.
    pub fn extend_timeout(&self, timeout: Duration) -> Duration {
        timeout * *self.congestion_factor.borrow()
    }

    /// The node belongs to no cluster any more: what was published of it is forgotten.
    pub fn forget(&self) {
        self.index.store(0, std::sync::atomic::Ordering::Release);
        self.cluster.send_replace(Arc::default());
        self.known.send_replace(Arc::default());
        self.role.send_replace(Leadership::default());
        self.voters.send_replace(BTreeSet::new());
        self.log_end.send_replace(LogEnd::default());
        self.removed.send_replace(false);
        self.halted.send_replace(None);
        self.revert.send_replace(None);
        self.trouble.send_replace(None);
        self.down.send_replace(Arc::default());
        self.outages.send_replace(Outages::new());
        self.silent_runtimes.send_replace(Arc::default());
    }

    /// Nodes that are waited for no more.
    pub fn down_nodes(&self, timings: &Timings) -> BTreeSet<NodeId> {
        let is_given_up = |away: &Unreachable| away.was_heard || away.since.elapsed() >= timings.boot_grace;
        let down = Arc::clone(&self.down.borrow());
        down.iter().filter(|(_, away)| is_given_up(away)).map(|(node, _)| *node).collect()
    }
}
