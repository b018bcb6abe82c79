//! Limits the rate of each client's requests to a route, by the generic cell rate algorithm.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use mill_model::limits::RATE_LIMITED_CLIENTS_MAX;
use mill_model::route::RateLimit;

use super::places::network;

/// Shortest time between two searches for clients that can be forgotten. One takes a millisecond.
const SWEPT_EVERY: Duration = Duration::from_secs(1);

/// The clients of all threads.
#[derive(Debug, Default)]
pub(super) struct Rates {
    hasher: RandomState,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// For each route and client, the time at which it has its whole allowance again.
    rested_at: HashMap<u64, Instant>,
    swept_at: Option<Instant>,
}

impl Rates {
    /// Counts a request. Returns the time to wait if it is one too many.
    pub(super) fn take(
        &self,
        route: &str,
        limit: RateLimit,
        client: IpAddr,
        now: Instant,
    ) -> Result<(), Duration> {
        let key = self.hasher.hash_one((route, limit.requests, limit.per, network(client)));
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if state.swept_at.is_none_or(|at| now >= at + SWEPT_EVERY) {
            state.rested_at.retain(|_, at| *at > now);
            state.swept_at = Some(now);
        }
        let known = state.rested_at.get(&key).copied();
        let rested_at = known.unwrap_or(now).max(now) + limit.per / limit.requests.get();
        if rested_at > now + limit.per {
            return Err(rested_at.duration_since(now + limit.per));
        }
        if known.is_some() || state.rested_at.len() < RATE_LIMITED_CLIENTS_MAX {
            state.rested_at.insert(key, rested_at);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_gets_its_allowance_at_once_and_then_at_the_rate() {
        let (rates, start) = (Rates::default(), Instant::now());
        let limit = RateLimit { requests: 3.try_into().unwrap(), per: Duration::from_secs(60) };
        let take = |route, client: &str, second| {
            let taken =
                rates.take(route, limit, client.parse().unwrap(), start + Duration::from_secs(second));
            taken.map_err(|wait| wait.as_secs())
        };
        for client in ["2001:db8::1", "2001:db8::2", "2001:db8::3"] {
            assert_eq!(take("a/", client, 0), Ok(()));
        }
        assert_eq!(take("a/", "2001:db8::4", 5), Err(15), "one network is one client");
        assert_eq!((take("b/", "2001:db8::1", 5), take("a/", "192.0.2.1", 5)), (Ok(()), Ok(())));
        assert_eq!((take("a/", "2001:db8::1", 20), take("a/", "2001:db8::1", 20)), (Ok(()), Err(20)));
        take("a/", "192.0.2.1", 200).unwrap();
        assert_eq!(rates.state.lock().unwrap().rested_at.len(), 1, "clients that have paused are forgotten");
    }
}
