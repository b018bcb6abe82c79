//! Chooses the next replica for a request or connection, and holds it while no replica is reachable.

use std::collections::BTreeSet;
use std::net::SocketAddrV4;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mill_model::Workload;
use mill_model::ingress::{IngressPath, IngressPort, IngressTable};
use mill_model::limits::INGRESS_ATTEMPTS_MAX;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::sleep;

use super::replicas::Replica;
use super::workers::Worker;

/// Interval at which a held request looks for a new replica. It is small beside the start of a container.
const HOLD_POLL: Duration = Duration::from_millis(50);

/// A route or a published port.
pub(super) trait Upstream {
    fn service(&self) -> &Workload;

    fn replicas(&self) -> &BTreeSet<SocketAddrV4>;

    /// Finds the same upstream in a newer table. `None` if it is gone, or if the rules that admitted the client differ.
    fn find_in<'a>(&self, table: &'a IngressTable) -> Option<&'a Arc<Self>>;
}

/// The failed attempts of one request or connection.
#[derive(Default)]
pub(super) struct Attempts {
    tried: Vec<SocketAddrV4>,
    /// Those of them that accepted no connection. They can safely be tried again.
    unreachable: Vec<SocketAddrV4>,
    /// Rounds over the replicas that are complete.
    rounds: u32,
}

impl Attempts {
    pub(super) fn tried(&self) -> &[SocketAddrV4] {
        &self.tried
    }

    pub(super) fn failed_to_connect(&mut self, replica: SocketAddrV4) {
        self.tried.push(replica);
        self.unreachable.push(replica);
    }

    pub(super) fn failed_to_respond(&mut self, replica: SocketAddrV4) {
        self.tried.push(replica);
    }

    /// Returns a replica that wasn't tried in this round.
    pub(super) fn next(&self, worker: &Worker, upstream: &impl Upstream) -> Option<Arc<Replica>> {
        if self.tried.len() >= INGRESS_ATTEMPTS_MAX {
            return None;
        }
        worker.replicas.choose(upstream.replicas(), &self.tried)
    }

    /// Waits for a new replica or for the next round, until `limit` after `begun`. Keeps `upstream` current.
    pub(super) async fn hold<U: Upstream>(
        &mut self,
        worker: &Worker,
        upstream: &mut Arc<U>,
        begun: Instant,
        limit: Duration,
    ) -> Option<Arc<Replica>> {
        let mut slot: Option<OwnedSemaphorePermit> = None;
        while begun.elapsed() < limit {
            let site = worker.site.load_full();
            *upstream = Arc::clone(upstream.find_in(&site.table)?);
            if begun.elapsed() >= worker.timings.replica_avoided * (self.rounds + 1) {
                self.rounds += 1;
                let unreachable = std::mem::take(&mut self.unreachable);
                self.tried.retain(|replica| !unreachable.contains(replica));
            }
            if let Some(replica) = self.next(worker, &**upstream) {
                return Some(replica);
            }
            // A replica is reachable but fails this request, so waiting won't help.
            if self.tried.len() > self.unreachable.len() || worker.places.are_scarce() {
                return None;
            }
            if slot.is_none() {
                slot = Some(site.holds.acquire(upstream.service(), worker.timings.request_hold)?);
            }
            sleep(HOLD_POLL).await;
        }
        None
    }
}

impl Upstream for IngressPath {
    fn service(&self) -> &Workload {
        &self.service
    }

    fn replicas(&self) -> &BTreeSet<SocketAddrV4> {
        &self.replicas
    }

    fn find_in<'a>(&self, table: &'a IngressTable) -> Option<&'a Arc<Self>> {
        let path = table.hosts.get(&self.route.host)?.paths.get(&self.route.path)?;
        (path.service == self.service && path.route.rules == self.route.rules).then_some(path)
    }
}

impl Upstream for IngressPort {
    fn service(&self) -> &Workload {
        &self.service
    }

    fn replicas(&self) -> &BTreeSet<SocketAddrV4> {
        &self.replicas
    }

    fn find_in<'a>(&self, table: &'a IngressTable) -> Option<&'a Arc<Self>> {
        let port = table.ports.get(&self.published.at)?;
        (port.service == self.service && port.published == self.published).then_some(port)
    }
}
