//! Counts requests, on each thread apart.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::net::SocketAddrV4;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use mill_model::Workload;
use mill_model::ingress::{IngressPath, IngressTable};
use mill_model::limits::INGRESS_THREADS_MAX;
use mill_model::traffic::{IngressTraffic, Traffic};

/// The last minute consists of so many slots of this length. The newest one is still being filled.
const SLOTS: u32 = 30;
const SLOT: Duration = Duration::from_secs(2);

/// One place for each thread, so that none waits for another.
#[derive(Debug, Default)]
pub(super) struct Counts([Mutex<ThreadCounts>; INGRESS_THREADS_MAX]);

#[derive(Debug, Default)]
struct ThreadCounts {
    services: HashMap<Workload, Traffic>,
    /// Slots with their beginnings, oldest first.
    routes: HashMap<String, VecDeque<(Instant, Traffic)>>,
    replicas: BTreeMap<SocketAddrV4, Traffic>,
}

impl Counts {
    /// Counts the response to a request that has waited since `begun`.
    pub(super) fn count(
        &self,
        thread: usize,
        path: &IngressPath,
        status: u16,
        (begun, now): (Instant, Instant),
    ) {
        let Some(place) = self.0.get(thread) else { return };
        let (mut counts, took) = (lock(place), now.duration_since(begun));
        match counts.services.get_mut(&path.service) {
            Some(traffic) => traffic.count(status, took),
            None => counts.services.entry(path.service.clone()).or_default().count(status, took),
        }
        let newest = counts.routes.get_mut(&path.name).and_then(VecDeque::back_mut);
        if let Some((_, traffic)) = newest.filter(|(since, _)| now < *since + SLOT) {
            return traffic.count(status, took);
        }
        let (slots, mut traffic) = (counts.routes.entry(path.name.clone()).or_default(), Traffic::default());
        traffic.count(status, took);
        slots.retain(|(since, _)| is_recent(*since, now));
        slots.push_back((now, traffic));
    }

    /// Counts a replica's part in a request.
    pub(super) fn count_replica(&self, thread: usize, replica: SocketAddrV4, status: u16, took: Duration) {
        if let Some(place) = self.0.get(thread) {
            lock(place).replicas.entry(replica).or_default().count(status, took);
        }
    }

    /// Forgets routes and replicas that a table doesn't have, and services without a route.
    pub(super) fn keep(&self, table: &IngressTable) {
        let (services, routes): (BTreeSet<_>, BTreeSet<_>) =
            table.paths().map(|path| (&path.service, &path.name)).unzip();
        let replicas = table.replicas();
        for place in &self.0 {
            let mut counts = lock(place);
            counts.replicas.retain(|replica, _| replicas.contains(replica));
            counts.services.retain(|service, _| services.contains(service));
            counts.routes.retain(|route, _| routes.contains(route));
        }
    }

    pub(super) fn all(&self, now: Instant) -> IngressTraffic {
        let mut all = IngressTraffic::default();
        for place in &self.0 {
            let counts = lock(place);
            for (service, traffic) in &counts.services {
                all.services.entry(service.clone()).or_default().add(traffic);
            }
            for (replica, traffic) in &counts.replicas {
                all.replicas.entry(*replica).or_default().add(traffic);
            }
            for (route, slots) in &counts.routes {
                for (_, traffic) in slots.iter().filter(|(since, _)| is_recent(*since, now)) {
                    all.routes.entry(route.clone()).or_default().add(traffic);
                }
            }
        }
        all
    }
}

fn is_recent(since: Instant, now: Instant) -> bool {
    now < since + SLOT * SLOTS
}

fn lock(place: &Mutex<ThreadCounts>) -> MutexGuard<'_, ThreadCounts> {
    place.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use mill_model::route::Route;

    use super::*;

    #[test]
    fn route_has_the_last_minute_and_its_service_everything() {
        let service = Workload { project: "shop".parse().unwrap(), name: "web".parse().unwrap() };
        let path = IngressPath::new(service, Route::new("a", "/", 80.try_into().unwrap()), BTreeSet::new());
        let (counts, start) = (Counts::default(), Instant::now());
        let at = |second| start + Duration::from_secs(second);
        for second in 0..100 {
            counts.count(0, &path, 200, (at(second), at(second)));
            counts.count(1, &path, 503, (at(second), at(second)));
        }
        let all = counts.all(at(99));
        assert_eq!(all.services[&path.service].responses, [0, 100, 0, 0, 100]);
        assert_eq!(all.routes["a/"].responses, [0, 60, 0, 0, 60]);
        assert!(counts.all(at(160)).routes.is_empty());
    }
}
