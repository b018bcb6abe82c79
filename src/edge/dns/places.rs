//! A bound on work that waits for others.
//!
//! # Why
//! Containers share their node's address, so the name server can't give each a share. But a name that resolves is answered within
//! milliseconds, and a dead one waits for seconds. So the oldest work makes room, and dead names displace each other.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::oneshot;

/// A fixed number of places.
#[derive(Debug)]
pub(super) struct Places {
    count: usize,
    taken: Mutex<Occupants>,
}

#[derive(Debug, Default)]
struct Occupants {
    next: u64,
    /// By age. Work ends when its sender is dropped.
    work: BTreeMap<u64, oneshot::Sender<()>>,
}

/// Frees a place when it is dropped.
struct Place<'a>(&'a Places, u64);

impl Places {
    pub(super) fn new(count: usize) -> Self {
        Self { count, taken: Mutex::default() }
    }

    /// Runs work in a place. `None`: newer work needed the place.
    pub(super) async fn run<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let (holding, displaced) = oneshot::channel();
        let _place = self.take(holding);
        tokio::select! {
            biased;
            done = work => Some(done),
            _ = displaced => None,
        }
    }

    fn take(&self, holding: oneshot::Sender<()>) -> Place<'_> {
        let mut taken = self.taken();
        if taken.work.len() >= self.count {
            taken.work.pop_first();
        }
        let number = taken.next;
        taken.next += 1;
        taken.work.insert(number, holding);
        Place(self, number)
    }

    fn taken(&self) -> MutexGuard<'_, Occupants> {
        self.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.0.taken().work.remove(&self.1);
    }
}
