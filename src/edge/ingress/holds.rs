//! Limits the requests that wait for a replica.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mill_model::Workload;
use mill_model::ingress::IngressTable;
use mill_model::limits::INGRESS_HELD_PER_SERVICE_MAX;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The services of a table that have a replica, or had one in an earlier table.
#[derive(Default)]
pub(super) struct Holds(HashMap<Workload, ServiceHolds>);

struct ServiceHolds {
    slots: Arc<Semaphore>,
    empty_since: Option<Instant>,
}

impl Holds {
    pub(super) fn new(table: &IngressTable, before: &Self) -> Self {
        let paths = table.paths().map(|path| (&path.service, &path.replicas));
        let ports = table.ports.values().map(|port| (&port.service, &port.replicas));
        let mut services = HashMap::new();
        for (service, replicas) in paths.chain(ports) {
            let known = before.0.get(service);
            let slots = known.map_or_else(
                || Arc::new(Semaphore::new(INGRESS_HELD_PER_SERVICE_MAX)),
                |known| Arc::clone(&known.slots),
            );
            if !replicas.is_empty() {
                services.insert(service.clone(), ServiceHolds { slots, empty_since: None });
            } else if let Some(known) = known {
                let empty_since = known.empty_since.or_else(|| Some(Instant::now()));
                services.entry(service.clone()).or_insert(ServiceHolds { slots, empty_since });
            }
        }
        Self(services)
    }

    /// Returns a slot for a waiting request. A service that has had no replica for `limit` is stopped or broken, and gets none.
    pub(super) fn acquire(&self, service: &Workload, limit: Duration) -> Option<OwnedSemaphorePermit> {
        let holds = self.0.get(service)?;
        if holds.empty_since.is_some_and(|since| since.elapsed() >= limit) {
            return None;
        }
        Arc::clone(&holds.slots).try_acquire_owned().ok()
    }

    #[cfg(test)]
    pub(super) fn count(&self) -> usize {
        self.0.values().map(|holds| INGRESS_HELD_PER_SERVICE_MAX - holds.slots.available_permits()).sum()
    }
}
