//! Finds secrets in the state and decrypts them for one container, just before it starts.
//!
//! This isn't an actor. The code that starts the container decrypts a value, hands it to the runtime, and drops it.
//! No copy is kept.
//!
//! # Why
//! A node has the whole state, including the encrypted secrets. So a container that restarts while the leader is away
//! starts with the secrets that it had (docs/reference/guarantees.md P12), and no secret travels over the network for that.

mod redactor;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use mill_drivers_pki::seal::Seal;
use mill_drivers_system::error_chain;
use mill_fsm::Cluster;
use mill_model::{AllocId, DecryptedSecrets, Failure, Pin, SecretBox};
use tokio::sync::watch;

pub use redactor::Redactor;

/// The sealed secrets that this node knows.
#[derive(Clone)]
pub struct SealedSecrets(watch::Receiver<Arc<Cluster>>);

impl fmt::Debug for SealedSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sealed")
    }
}

impl SealedSecrets {
    /// Those of the state as it is published.
    pub const fn of(cluster: watch::Receiver<Arc<Cluster>>) -> Self {
        Self(cluster)
    }

    /// Opens these versions. A daemon that has just started may not have read its log to the end: it waits for what
    /// it doesn't know yet, but no longer than `patience`.
    ///
    /// # Errors
    /// One isn't known, or can't be opened: a failure of the start, which names it and says nothing of its value.
    pub async fn open(
        &self,
        seal: &dyn Seal,
        pins: &[Pin],
        patience: Duration,
    ) -> Result<DecryptedSecrets, Failure> {
        let cluster = self.state_with(pins, patience).await;
        pins.iter().map(|pin| Ok((pin.clone(), open_one(&cluster, seal, pin)?))).collect()
    }

    /// Returns the redactor for a container with these secrets. Waits like [`Self::open`].
    pub async fn redactor(&self, seal: &dyn Seal, pins: &[Pin], patience: Duration) -> Redactor {
        let cluster = self.state_with(pins, patience).await;
        Redactor { values: open_all(&cluster, seal, pins) }
    }

    async fn state_with(&self, pins: &[Pin], patience: Duration) -> Arc<Cluster> {
        let mut state = self.0.clone();
        let known = |cluster: &Arc<Cluster>| pins.iter().all(|pin| cluster.sealed(pin).is_some());
        // If the publisher is gone, the last published state counts.
        let _ = tokio::time::timeout(patience, state.wait_for(known)).await;
        Arc::clone(&self.0.borrow())
    }
}

/// Returns the redactor for the containers of an alloc.
pub fn redactor_of(cluster: &Cluster, seal: &dyn Seal, alloc: &AllocId) -> Redactor {
    let runnable = cluster.allocs.get(alloc).and_then(|alloc| cluster.runnables.get(&alloc.version.hash));
    Redactor { values: runnable.and_then(|runnable| open_all(cluster, seal, &runnable.container().pins)) }
}

fn open_all(cluster: &Cluster, seal: &dyn Seal, pins: &[Pin]) -> Option<Vec<SecretBox<Vec<u8>>>> {
    pins.iter().map(|pin| open_one(cluster, seal, pin).ok()).collect()
}

fn open_one(cluster: &Cluster, seal: &dyn Seal, pin: &Pin) -> Result<SecretBox<Vec<u8>>, Failure> {
    let failed = |detail: String| Failure::SecretUnavailable { secret: Box::new(pin.clone()), detail };
    let version =
        cluster.sealed(pin).ok_or_else(|| failed("this node doesn't have that version".to_owned()))?;
    seal.open(&pin.secret.to_string(), &version.sealed).map_err(|error| failed(error_chain(&error)))
}

#[cfg(test)]
mod tests;
