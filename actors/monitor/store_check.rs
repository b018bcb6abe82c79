//! Checks that this node finds the backup repository, if the store is a directory.
//!
//! # Why
//! A directory on one node's disk works for as long as that node makes all backups, and is lost together with it. No backup
//! fails before that, so each node has to look for itself.

use std::sync::Arc;
use std::time::Duration;

use mill_api::status::Alarm;
use mill_drivers_storage::store::{CLIENT_RETRY_TIME, Location, StoreError};
use mill_fsm::Cluster;
use mill_views::warnings::Warning;
use tokio::time::timeout;

use super::observer::Observer;
use crate::backups::store::OpenStore;
use crate::kit::{Job, JobResult};

/// Pause after a success. A check starts a process, and a mount rarely disappears while the node runs.
const INTERVAL: Duration = Duration::from_secs(3600);

/// Pause after a failure. An admin who has mounted the directory waits for the warning to clear.
const RETRY_INTERVAL: Duration = Duration::from_secs(15);

pub(super) struct StoreCheck {
    observer: Arc<Observer>,
    /// The directory of the last check.
    checked: Option<String>,
    pause: Duration,
}

impl StoreCheck {
    pub(super) const fn new(observer: Arc<Observer>) -> Self {
        Self { observer, checked: None, pause: INTERVAL }
    }
}

impl Job for StoreCheck {
    type Work = ();

    async fn next(&mut self) {
        let mut state = self.observer.published.cluster.subscribe();
        let checked = self.checked.as_deref();
        drop(timeout(self.pause, state.wait_for(|cluster| directory(cluster) != checked)).await);
    }

    async fn run(&mut self, (): ()) -> JobResult {
        let Observer { backend, records, .. } = &*self.observer;
        let cluster = self.observer.cluster();
        self.checked = directory(&cluster).map(str::to_owned);
        self.pause = INTERVAL;
        if self.checked.is_none() {
            records.store.send_replace(None);
            return Ok("the store is no directory".to_owned());
        }

        // A sealed node has its own warning, and one that has just joined may not have the key yet.
        let Ok(mut store) = OpenStore::of(&cluster, &backend.drivers().stores, &*backend.drivers().seal)
        else {
            self.pause = RETRY_INTERVAL;
            records.store.send_replace(None);
            return Ok("waiting for the store's key".to_owned());
        };
        store.retry_time = CLIENT_RETRY_TIME;
        let failure = store.list().await.err();
        records.store.send_replace(failure.as_ref().map(|error| self.warning(error)));

        let Some(error) = failure else { return Ok("the repository is there".to_owned()) };
        self.pause = RETRY_INTERVAL;
        Ok(error.to_string())
    }
}

impl StoreCheck {
    fn warning(&self, error: &StoreError) -> Warning {
        let node = self.observer.node_name();
        Warning::new(Alarm::StoreDirectory, &node, format!(": on {node}, {error}"))
    }
}

fn directory(cluster: &Cluster) -> Option<&str> {
    let location = cluster.writable_store()?.location.as_str();
    matches!(location.parse(), Ok(Location::Directory(_))).then_some(location)
}
