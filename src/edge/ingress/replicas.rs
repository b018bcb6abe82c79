//! The choice among a service's replicas, and what each of them has to answer. Each thread has its own.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddrV4;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// The replicas that requests of this thread went to.
#[derive(Default)]
pub(super) struct Replicas {
    known: Mutex<HashMap<SocketAddrV4, Arc<Replica>>>,
    turn: AtomicUsize,
}

pub(super) struct Replica {
    pub(super) address: SocketAddrV4,
    open_requests: AtomicUsize,
    /// Those of them that a stopping replica still has to answer. A stream ends when its program does.
    unanswered: AtomicUsize,
    avoided_until: Mutex<Option<Instant>>,
}

/// Open requests, and those of them that are no streams.
pub(super) struct Load {
    pub(super) open: usize,
    pub(super) unanswered: usize,
}

impl Replicas {
    /// The replica with the fewest open requests, and in turn among equals. Replicas that refused a connection lately come last.
    pub(super) fn choose(
        &self,
        addresses: &BTreeSet<SocketAddrV4>,
        tried: &[SocketAddrV4],
    ) -> Option<Arc<Replica>> {
        let (turn, now) = (self.turn.fetch_add(1, Ordering::Relaxed), Instant::now());
        let mut known = self.known();
        let candidates = addresses.iter().enumerate().filter(|(_, address)| !tried.contains(address));
        let ranked = candidates.map(|(index, address)| {
            let replica = known.entry(*address).or_insert_with(|| Arc::new(Replica::new(*address)));
            let open = replica.open_requests.load(Ordering::Relaxed);
            let rank = (replica.is_avoided(now), open, (index + turn) % addresses.len());
            (rank, Arc::clone(replica))
        });
        ranked.min_by_key(|(rank, _)| *rank).map(|(_, replica)| replica)
    }

    /// Number of requests that some replicas have yet to answer.
    pub(super) fn unanswered(&self, addresses: &BTreeSet<SocketAddrV4>) -> usize {
        let known = self.known();
        let replicas = addresses.iter().filter_map(|address| known.get(address));
        replicas.map(|replica| replica.unanswered.load(Ordering::Relaxed)).sum()
    }

    /// The load of all replicas together.
    pub(super) fn load(&self) -> Load {
        let known = self.known();
        let sum =
            |of: fn(&Replica) -> &AtomicUsize| known.values().map(|it| of(it).load(Ordering::Relaxed)).sum();
        Load { open: sum(|replica| &replica.open_requests), unanswered: sum(|replica| &replica.unanswered) }
    }

    /// Forgets other replicas that have answered everything.
    pub(super) fn keep(&self, addresses: &BTreeSet<SocketAddrV4>) {
        self.known().retain(|address, replica| {
            addresses.contains(address) || replica.open_requests.load(Ordering::Relaxed) > 0
        });
    }

    fn known(&self) -> MutexGuard<'_, HashMap<SocketAddrV4, Arc<Replica>>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Replica {
    fn new(address: SocketAddrV4) -> Self {
        let (open_requests, unanswered) = (AtomicUsize::new(0), AtomicUsize::new(0));
        Self { address, open_requests, unanswered, avoided_until: Mutex::default() }
    }

    fn is_avoided(&self, now: Instant) -> bool {
        let until = self.avoided_until.lock().unwrap_or_else(PoisonError::into_inner);
        until.is_some_and(|until| until > now)
    }

    /// Prefers other replicas for a while.
    pub(super) fn avoid(&self, time: Duration) {
        let mut until = self.avoided_until.lock().unwrap_or_else(PoisonError::into_inner);
        *until = Some(Instant::now() + time);
    }
}

/// A request that a replica has to answer.
pub(super) struct Lease {
    pub(super) replica: Arc<Replica>,
    is_stream: bool,
}

impl Lease {
    pub(super) fn new(replica: Arc<Replica>) -> Self {
        replica.open_requests.fetch_add(1, Ordering::Relaxed);
        replica.unanswered.fetch_add(1, Ordering::Relaxed);
        Self { replica, is_stream: false }
    }

    /// Marks the answer as a stream without an end of its own.
    pub(super) fn mark_as_stream(&mut self) {
        if !std::mem::replace(&mut self.is_stream, true) {
            self.replica.unanswered.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.replica.open_requests.fetch_sub(1, Ordering::Relaxed);
        self.replica.unanswered.fetch_sub(usize::from(!self.is_stream), Ordering::Relaxed);
    }
}
