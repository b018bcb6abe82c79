//! Detects which nodes are alive, and spreads a few facts about each: SWIM as a state machine. Its inputs are bytes
//! and time, its outputs datagrams and events.
//!
//! Every node checks one other at a time ([`Timings::gossip_round`]): it sends a ping, and after a while asks three
//! others to do so too. If none of them gets an answer, the node is suspected. The suspicion is sent to all nodes,
//! also to the suspect, which denies it by raising its incarnation. A suspect that doesn't do so in time is down. All
//! known states travel along with these datagrams in rows, one per node.
//!
//! After *SWIM* (Das, Gupta, Motivala, DSN 2002) and *Lifeguard* (Dadgar, Phillips, Currey, DSN-W 2018). From the
//! latter: a node with problems of its own gives others more time; a suspicion times out sooner the more nodes share
//! it; a suspect is informed first.
//!
//! # How to run it
//! Pass each input to [`Swim::step`] with the time since some fixed moment (monotonic), send the datagrams that it
//! returns, and call it again at [`Output::wake`]. Datagrams are plain text here: the actor encrypts them with the
//! cluster's key, without binding them to anything else, and passes in those that it could decrypt.
//!
//! # Why
//! - **An implementation of our own.** `foca` was tried: it tells a suspect that it is down even after the suspect
//!   has denied it. It supports neither facts nor Lifeguard, and with the code needed around it, more would be ours
//!   than its own.
//! - **No node is down because another one reports it.** Only suspicions travel, and each node waits for their
//!   timeout by itself. So a node that comes back from behind a partition, where all others were down, can't convince
//!   the healthy side of that. Suspicions from a node that is suspected itself, or was a moment ago, don't count
//!   either.
//! - **A replayed datagram does no harm.** Rows only grow, so merging an old one again changes nothing. A node that
//!   lost its rows in a restart may accept an old one, but is corrected by the node that the row is about, whose own
//!   row is newer. Only one thing proves that a node is alive: its answer to a random number, which the checking node
//!   sent to it as the named recipient. A received datagram triggers only a handful of others, to addresses that the
//!   cluster knows.
//! - **Changes are sent to all nodes at once.** At 100 nodes SWIM's infection alone takes a second, which is too
//!   long; a hundred small datagrams cost nothing. The rows on every datagram make up for lost ones.
//! - **Every second check is of the neighbour** in the ring of ids. With purely random checks, one node in a hundred
//!   isn't checked for five rounds. A paused node needs that time.
//! - **Timeouts adapt.** Late answers and refuted suspicions extend them, up to eight times. A probe also allows for the
//!   measured distance, which is no congestion.
//! - **An overload reduces the traffic.** Probes become rarer and have one helper, and there are no broadcasts and no
//!   probes out of turn. Otherwise false suspicions add load, which causes more of them, and the cluster never recovers.
//! - **A pause doesn't count.** Deadlines are in the time that this process has run. A process that wakes after an
//!   hour finds the answers of that time in its socket before any deadline has passed.

mod clock;
mod congestion;
mod machine;
pub mod machine_probes;
mod peer;
pub mod round_trip;
mod wire;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use mill_model::NodeId;
#[cfg(doc)]
use mill_model::Timings;
use thiserror::Error;

pub use machine::Swim;

/// Longest datagram before it is sealed. 1200 bytes pass every path that IPv6 does, tunnelled too (RFC 9000 §14); sealing
/// takes 40 of them, the nonce and tag of XChaCha20-Poly1305.
pub const DATAGRAM_BYTES_MAX: usize = 1160;

/// Longest facts of a node: a few numbers. Five fit into a datagram.
pub const FACTS_BYTES_MAX: usize = 200;

/// Facts that a node reports about itself. Opaque here; [`FACTS_BYTES_MAX`] bytes at most.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Facts(Vec<u8>);

/// These facts are too long.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{length} bytes of facts, at most {FACTS_BYTES_MAX} are gossiped")]
pub struct FactsTooLong {
    pub length: usize,
}

impl Facts {
    /// Facts of these bytes.
    pub fn new(bytes: Vec<u8>) -> Result<Self, FactsTooLong> {
        match bytes.len() {
            ..=FACTS_BYTES_MAX => Ok(Self(bytes)),
            length => Err(FactsTooLong { length }),
        }
    }

    pub fn bytes(&self) -> &[u8] {
        &self.0
    }
}

#[derive(Debug, Clone, Copy)]
pub enum Input<'a> {
    /// Nothing: the time has come that was asked for.
    Woken,
    /// A datagram came that the cluster's key opened.
    Datagram { from: SocketAddr, bytes: &'a [u8] },
    /// The cluster's nodes from the replicated state, with their gossip addresses, including this node. Datagrams
    /// from other nodes are ignored. A node that isn't in the list itself judges no other node.
    Cluster(&'a BTreeMap<NodeId, SocketAddr>),
    /// The own facts are these. Each change travels to all nodes through all nodes: once a second is often.
    Facts(&'a Facts),
}

/// Action that the runtime of the state machine has to carry out.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Output {
    /// To seal and send.
    pub datagrams: Vec<Datagram>,
    /// Changes since the last step, in order.
    pub news: Vec<PeerEvent>,
    /// Reason for dropping the datagram that was passed in.
    pub refused: Option<DatagramError>,
    /// Time of the next step if there is no input before. `None` if no step is needed until the cluster changes.
    pub wake: Option<Duration>,
}

/// A datagram to send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Datagram {
    pub to: SocketAddr,
    /// At most [`DATAGRAM_BYTES_MAX`].
    pub bytes: Vec<u8>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Liveness {
    /// It answers. So it counts from when it is listed until something else is known.
    Alive,
    /// It doesn't answer, and has yet to deny that it is gone: no new work for it.
    Suspect,
    /// It had time to deny it. If it ever does, it is alive again.
    Down,
}

/// Something about another node has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerEvent {
    Standing {
        node: NodeId,
        standing: Liveness,
        /// Counts its denials: the higher one is the later word.
        incarnation: u64,
    },
    /// A living node answers this one directly, or only through others.
    Path { node: NodeId, is_direct: bool },
    /// The time to the node and back is known, or has changed.
    RoundTrip { node: NodeId, time: Duration },
    /// Facts that the node reports about itself.
    Facts {
        node: NodeId,
        /// All of them.
        facts: Facts,
    },
}

/// Another node, as known here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Member<'a> {
    pub node: NodeId,
    pub standing: Liveness,
    /// The incarnation that this is about.
    pub incarnation: u64,
    /// Latest facts that the node reported; empty if none were received yet.
    pub facts: &'a Facts,
}

/// Reason for dropping a datagram.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum DatagramError {
    /// It is no datagram of ours.
    #[error("malformed gossip")]
    Malformed,
    /// A later Mill may write another format.
    #[error("gossip of format {found}")]
    Format { found: u32 },
    /// Its sender isn't listed, or not with this address.
    #[error("gossip from {address} in the name of node {node}, which the cluster doesn't have there")]
    Stranger {
        /// Node that the sender claims to be.
        node: NodeId,
        address: SocketAddr,
    },
    /// The message was meant for another node: it was misdirected or replayed.
    #[error("gossip for node {node}")]
    Misdirected { node: NodeId },
}
