//! Resumes containers that stay paused, because the daemon has died or stalled during a backup or a sync.
//!
//! A daemon that continues afterwards finds them running, and discards its copy.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mill_drivers_system::cgroups::Freezer;
use mill_model::ContainerName;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::Tables;
use crate::kit::{Job, JobError, JobResult};

/// Time between two checks, which read one file for each container. A working daemon gets this long to end a pause itself.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub(super) struct PauseLimit {
    tables: watch::Receiver<Arc<Tables>>,
    freezer: Arc<dyn Freezer>,
    limit: Duration,
    /// The time since which every check has found a container paused.
    paused_since: BTreeMap<ContainerName, Instant>,
}

impl PauseLimit {
    pub(super) fn new(
        tables: watch::Receiver<Arc<Tables>>,
        freezer: Arc<dyn Freezer>,
        limit: Duration,
    ) -> Self {
        Self { tables, freezer, limit, paused_since: BTreeMap::new() }
    }
}

impl Job for PauseLimit {
    /// The parent cgroup of the containers.
    type Work = String;

    async fn next(&mut self) -> String {
        loop {
            sleep(CHECK_INTERVAL).await;
            if let Some(table) =
                self.tables.borrow().probes.as_ref().filter(|it| !it.cgroup_parent.is_empty())
            {
                return table.cgroup_parent.clone();
            }
        }
    }

    async fn run(&mut self, parent: String) -> JobResult {
        let paused = self.freezer.paused(&parent);
        let paused = paused.map_err(|error| JobError::because("failed to list paused containers", &error))?;
        self.paused_since.retain(|name, _| paused.contains(name));

        for name in paused {
            let pause = self.paused_since.entry(name.clone()).or_insert_with(Instant::now).elapsed();
            if pause >= self.limit + CHECK_INTERVAL {
                let thawed = self.freezer.thaw(&parent, &name);
                thawed.map_err(|error| JobError::because(format_args!("failed to resume {name}"), &error))?;
                warn!(container = %name, ?pause, "resumed a container that the daemon had left paused");
                self.paused_since.remove(&name);
            }
        }
        Ok(format!("paused containers: {}", self.paused_since.len()))
    }
}
