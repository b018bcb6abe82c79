//! Keeps connections between calls.
//!
//! # Why
//! Without connection sharing, as on Windows, each connection over SSH is a login. `ufw limit ssh` blocks a client at its sixth in 30 s.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::transport::Sender;

/// A node closes an idle connection after 15 s. A write that meets that moment would have an unknown outcome.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// More than the calls that a command makes at once.
const CONNECTIONS_MAX: usize = 8;

#[derive(Debug, Default)]
pub(super) struct IdleConnections(Mutex<Vec<IdleConnection>>);

#[derive(Debug)]
struct IdleConnection {
    sender: Sender,
    /// The index of its address.
    node: usize,
    since: Instant,
}

impl IdleConnections {
    /// `sender` must have read its last response to the end.
    pub(super) fn put(&self, node: usize, sender: Sender) {
        let mut all = self.lock();
        if all.len() < CONNECTIONS_MAX {
            all.push(IdleConnection { sender, node, since: Instant::now() });
        }
    }

    pub(super) async fn take(&self, node: usize) -> Option<Sender> {
        loop {
            let mut idle = self.lock().pop()?;
            if idle.node == node && idle.since.elapsed() < IDLE_MAX && idle.sender.ready().await.is_ok() {
                return Some(idle.sender);
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<IdleConnection>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
