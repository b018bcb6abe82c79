//! Defines the messages between a leader and a node about allocs, and about images that the allocs will need
//! ([`crate::prefetch`]).
//!
//! # Course of a session
//! 1. The leader opens it with its term. The node answers with its [`Inventory`], or refuses an older term.
//! 2. The leader compares, sends an [`Order`] for each difference, and then reports that this was all: the node has
//!    caught up. Only from then on does the node remove containers that belong to nothing.
//! 3. Further orders follow as they arise. Each is answered with an [`Ack`]. The node sends a [`Batch`] whenever
//!    something changed, one at a time. The leader acknowledges it once it is committed.
//!
//! # Why
//! Orders are imperative and idempotent (docs/architecture.md). An order may arrive twice, or after its effect. A lost one
//! is found by the next inventory. A status replaces the earlier one completely, so that a batch can be sent again.
//!
//! Between machines all messages are encoded by serde: a field that is added later needs a default.

use std::sync::Arc;
use std::time::Duration;

use mill_alloc::{Assignment, LastReported};
use mill_model::{AllocId, AllocStatus, DeployId, SpecHash, Term, Workload};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::prefetch::{PrefetchPlan, PrefetchReport};

/// Order from a leader to a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// Run this alloc.
    Run {
        /// Of the leader.
        term: Term,
        assignment: Arc<Assignment>,
        /// Last report that the leader received about the alloc; empty for a new one.
        heard: LastReported,
    },
    /// Stop it, remove its container, keep its logs.
    Stop {
        /// Of the leader.
        term: Term,
        alloc: AllocId,
        /// Time from the stop signal to SIGKILL. `None`: that of its spec.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        grace: Option<Duration>,
    },
    /// End its restart delay, because its dependencies have become healthy. From level 29 on.
    Retry {
        /// Of the leader.
        term: Term,
        alloc: AllocId,
    },
    /// It is over and no longer listed: remove its logs and all that is known of it.
    Forget {
        /// Of the leader.
        term: Term,
        alloc: AllocId,
    },
    /// Get these images before allocs need them, and let go of all others.
    Fetch {
        /// Of the leader.
        term: Term,
        /// All that are wanted now.
        images: PrefetchPlan,
    },
}

impl Order {
    /// Of the leader that gave it.
    pub const fn term(&self) -> Term {
        match self {
            Self::Run { term, .. }
            | Self::Stop { term, .. }
            | Self::Retry { term, .. }
            | Self::Forget { term, .. }
            | Self::Fetch { term, .. } => *term,
        }
    }

    /// The alloc that it is about; `None`: it is about images.
    pub fn alloc(&self) -> Option<&AllocId> {
        match self {
            Self::Run { assignment, .. } => Some(&assignment.alloc),
            Self::Stop { alloc, .. } | Self::Retry { alloc, .. } | Self::Forget { alloc, .. } => Some(alloc),
            Self::Fetch { .. } => None,
        }
    }
}

/// A node's answer to an [`Order`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ack {
    /// Alloc that the order was about. `None` if it was about images.
    pub alloc: Option<AllocId>,
    pub outcome: Outcome,
}

/// Result of an order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// It is under way; reports follow.
    Accepted,
    /// It was so, or under way, already.
    Already,
    /// The node has no such alloc: for `Stop` and `Forget` as good as done.
    Unknown,
    /// It isn't done.
    Refused(Refusal),
}

/// Reason for which a node refuses an order.
#[derive(Debug, Clone, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum Refusal {
    /// Another leader was elected since.
    #[error("the order is of term {given}, this node has seen term {seen}")]
    StaleTerm {
        given: Term,
        /// The latest that the node has seen.
        seen: Term,
    },
    /// The id stands for something else here.
    #[error("alloc runs spec {} here", runs.short())]
    OtherSpec {
        /// The hash of what it runs.
        runs: SpecHash,
    },
    /// The pool of mapped ports is empty.
    #[error("the node has no mapped port left")]
    NoPorts(#[source] mill_alloc::ports::PortPoolExhausted),
    /// It can't be forgotten while it lives.
    #[error("the alloc hasn't ended")]
    NotEnded,
}

/// All allocs of a node, including ended ones until they are forgotten.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    pub allocs: Vec<InventoryEntry>,
    /// Images that it was told to get.
    pub fetches: PrefetchPlan,
}

/// One alloc in an [`Inventory`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InventoryEntry {
    pub workload: Workload,
    /// The spec that it runs.
    pub hash: SpecHash,
    /// The deploy that placed it.
    pub deploy: DeployId,
    /// Its latest status.
    pub status: AllocStatus,
    /// True if the alloc was ordered to stop.
    pub stopping: bool,
}

/// Message that a node sends unprompted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeEvent {
    /// Statuses of allocs. The leader must acknowledge them.
    Statuses(Batch),
    /// States of the images that the node was ordered to fetch. They replace its previous report.
    Images(PrefetchReport),
}

/// Statuses that changed since they were last acknowledged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// To be named in the acknowledgement.
    pub sequence: u64,
    /// The latest of each alloc that changed.
    pub statuses: Vec<AllocStatus>,
}
