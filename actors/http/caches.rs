//! Keeps results that are costly to get, so that any number of viewers costs as much as one.

use std::collections::BTreeMap;
use std::net::SocketAddrV4;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use mill_api::rebalance::ReplicaMove;
use mill_control::leader::DownNodes;
use mill_drivers::containers::Usage;
use mill_fsm::Cluster;
use mill_model::ContainerName;
use mill_model::traffic::Traffic;
use mill_views::RemoteAllocs;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::background::{LoadHistory, ShippingTallies};
use crate::backend::DiskUse;

#[derive(Default)]
pub(super) struct Caches {
    pub(super) usage: Recent<TimedUsage>,
    /// The time of the first reading of the usage, from which the later ones count.
    pub(super) first_usage: OnceLock<Instant>,
    pub(super) load: LoadHistory,
    pub(super) shipped: ShippingTallies,
    pub(super) remote_allocs: Recent<Arc<RemoteAllocs>>,
    /// For a thousand services they take a part of a second to compute, so one request at a time does it.
    pub(super) moves: Mutex<Option<KnownMoves>>,
    /// Each listing of the backup store is a process, so one request at a time makes it.
    pub(super) store_turn: Arc<Mutex<()>>,
    /// Held while a project-scoped token begins a transfer, so that concurrent requests can't exceed its quota.
    pub(super) transfer_quota: Mutex<()>,
}

/// A value with the time at which it was read.
pub(super) struct Recent<T>(Mutex<Option<(Instant, T)>>);

impl<T> Default for Recent<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<T: Clone> Recent<T> {
    /// Returns the last value, or reads a new one if that is too old. A request that comes during a reading waits for it.
    pub(super) async fn get(&self, age_max: Duration, read: impl Future<Output = T>) -> T {
        let mut last = self.0.lock().await;
        match last.as_ref().filter(|(at, _)| at.elapsed() < age_max) {
            Some((_, value)) => value.clone(),
            None => {
                let value = read.await;
                last.insert((Instant::now(), value)).1.clone()
            }
        }
    }
}

/// Resource use of the containers at one moment.
#[derive(Debug, Clone)]
pub(super) struct TimedUsage {
    pub(super) at: Instant,
    /// `Err` holds the reason if it isn't known.
    pub(super) used: Result<Arc<BTreeMap<ContainerName, Usage>>, String>,
    pub(super) disk: Arc<DiskUse>,
    /// Requests by the address of their replica. `None`: the plane didn't answer.
    pub(super) requests: Option<Arc<BTreeMap<SocketAddrV4, Traffic>>>,
}

/// The moves that would balance the nodes in one state.
pub(super) struct KnownMoves {
    pub(super) cluster: Weak<Cluster>,
    pub(super) down: DownNodes,
    pub(super) moves: Arc<[ReplicaMove]>,
}
