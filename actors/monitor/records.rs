//! Holds what the monitor has measured. The API reads it, and it outlives a restart of either.

use std::collections::BTreeMap;
use std::net::SocketAddrV4;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mill_drivers_runtime::containers::Usage;
use mill_model::ContainerName;
use mill_model::traffic::Traffic;
use mill_views::warnings::Warning;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

use super::load_history::LoadHistory;
use super::shipping_tallies::ShippingTallies;
use crate::backend::DiskUse;

#[derive(Default)]
pub struct Records {
    pub(super) usage: Recent<TimedUsage>,
    /// The time of the first reading of the usage, from which the later ones count.
    pub(super) first_usage: OnceLock<Instant>,
    pub(super) load: LoadHistory,
    /// The result of the last check of the node's network.
    pub(super) network: watch::Sender<Vec<Warning>>,
    /// The result of the last check of the backup directory.
    pub(super) store: watch::Sender<Option<Warning>>,
    /// The result of the last check of the node's Docker Engine.
    pub(super) docker: watch::Sender<Vec<Warning>>,
    /// The result of the last check of the node's resources.
    pub(super) resources: watch::Sender<Vec<Warning>>,
    pub shipped: ShippingTallies,
}

impl Records {
    /// Returns the results of the checks that this node runs in the background.
    pub fn check_warnings(&self) -> Vec<Warning> {
        let mut warnings = self.network.borrow().clone();
        warnings.extend(self.store.borrow().clone());
        warnings.extend(self.docker.borrow().clone());
        warnings.extend(self.resources.borrow().clone());
        warnings
    }
}

/// A value with the time at which it was read.
pub struct Recent<T>(Mutex<Option<(Instant, T)>>);

impl<T> Default for Recent<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<T: Clone> Recent<T> {
    /// Returns the last value, or reads a new one if that is too old. A request that comes during a reading waits for it.
    pub async fn get(&self, age_max: Duration, read: impl Future<Output = T>) -> T {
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
