//! Keeps results that are costly to get, so that any number of viewers costs as much as one.

use std::sync::{Arc, Weak};

use mill_actors::monitor::Recent;
use mill_api::rebalance::ReplicaMove;
use mill_control::leader::DownNodes;
use mill_fsm::Cluster;
use mill_views::RemoteAllocs;
use tokio::sync::Mutex;

#[derive(Default)]
pub(super) struct Caches {
    pub(super) remote_allocs: Recent<Arc<RemoteAllocs>>,
    /// For a thousand services they take a part of a second to compute, so one request at a time does it.
    pub(super) moves: Mutex<Option<KnownMoves>>,
    /// Each listing of the backup store is a process, so one request at a time makes it.
    pub(super) store_turn: Arc<Mutex<()>>,
    /// Compiling a log search's pattern can take a core for some time, so one request at a time does it.
    pub(super) pattern_turn: Arc<Mutex<()>>,
    /// Held while a project-scoped token begins a transfer, so that concurrent requests can't exceed its quota.
    pub(super) transfer_quota: Mutex<()>,
}

/// The moves that would balance the nodes in one state.
pub(super) struct KnownMoves {
    pub(super) cluster: Weak<Cluster>,
    pub(super) down: DownNodes,
    pub(super) moves: Arc<[ReplicaMove]>,
}
