//! Requests that the ingress has answered for a service.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddrV4};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::names::Workload;

/// Upper ends of the classes by which requests are counted, in milliseconds: the usual ones of Prometheus.
pub const DURATIONS_MS: [u32; 11] = [5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10_000];

/// The counts of a node's ingress.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IngressTraffic {
    /// Since its start, by service.
    pub services: BTreeMap<Workload, Traffic>,
    /// Within the last minute, by the host and path of a route.
    pub routes: BTreeMap<String, Traffic>,
    /// By the address of a replica, since it is in the table. A request that the replica drops is an error here, even if another
    /// replica answers it.
    pub replicas: BTreeMap<SocketAddrV4, Traffic>,
}

/// The ingress' part in a traced request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestSpan {
    pub trace: [u8; 16],
    pub id: [u8; 8],
    /// The visitor's span, if the trace began there.
    pub parent: Option<[u8; 8]>,
    /// Beginning and end, since 1970.
    pub times: (Duration, Duration),
    pub service: Workload,
    /// The path prefix of the route.
    pub route: String,
    pub method: String,
    pub scheme: String,
    pub host: String,
    /// Without the query, which may hold secrets.
    pub path: String,
    pub client: IpAddr,
    /// `None`: the visitor left before the response.
    pub status: Option<u16>,
    pub request_id: String,
}

/// Counts of responses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Responses by the first digit of their status, from 1 to 5.
    pub responses: [u64; 5],
    /// Responses by the time to their head: one number for each of [`DURATIONS_MS`], and one for those that took longer.
    pub durations: [u64; DURATIONS_MS.len() + 1],
    pub total: Duration,
}

impl Traffic {
    /// Counts a response.
    pub fn count(&mut self, status: u16, took: Duration) {
        let class = usize::from(status / 100).saturating_sub(1);
        if let Some(count) = self.responses.get_mut(class) {
            *count += 1;
        }
        let slower = |end: &u32| took > Duration::from_millis(u64::from(*end));
        if let Some(count) = self.durations.get_mut(DURATIONS_MS.iter().filter(|end| slower(end)).count()) {
            *count += 1;
        }
        self.total += took;
    }

    /// Adds what another thread has counted.
    pub fn add(&mut self, other: &Self) {
        self.responses.iter_mut().zip(other.responses).for_each(|(count, more)| *count += more);
        self.durations.iter_mut().zip(other.durations).for_each(|(count, more)| *count += more);
        self.total += other.total;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_are_counted_by_status_and_time() {
        let mut traffic = Traffic::default();
        for (status, ms) in [(200, 0), (204, 5), (503, 6), (101, 20_000), (999, 1)] {
            traffic.count(status, Duration::from_millis(ms));
        }
        let mut both = traffic;
        both.add(&traffic);
        assert_eq!(both.responses, [2, 4, 0, 0, 2]);
        assert_eq!((both.durations[0], both.durations[1], both.durations[11]), (6, 2, 2));
        assert_eq!(both.total, Duration::from_millis(40_024));
    }
}
