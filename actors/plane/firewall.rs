//! Keeps Mill's nftables table in place, also while the daemon is down.

use std::path::PathBuf;
use std::time::Duration;

use mill_drivers_network::datapath::TableGuard;
use tracing::info;

use crate::kit::{Job, JobError, JobResult};

/// A kernel without nftables doesn't get it soon.
const SUBSCRIBE_AGAIN_AFTER: Duration = Duration::from_secs(300);

pub(super) struct Firewall {
    state: PathBuf,
    /// `None` before the first run, and after a failure.
    guard: Option<TableGuard>,
}

impl Firewall {
    pub(super) const fn new(state: PathBuf) -> Self {
        Self { state, guard: None }
    }
}

impl Job for Firewall {
    type Work = Option<TableGuard>;

    async fn next(&mut self) -> Self::Work {
        let guard = self.guard.take()?;
        guard.changed().await.ok()?;
        Some(guard)
    }

    async fn run(&mut self, guard: Self::Work) -> JobResult {
        let guard = guard.map_or_else(|| TableGuard::new(&self.state), Ok);
        let guard = guard.map_err(|error| {
            JobError::because("failed to watch the firewall", &error).retry_after(SUBSCRIBE_AGAIN_AFTER)
        })?;
        if guard
            .restore()
            .await
            .map_err(|error| JobError::because("failed to restore the nftables table", &error))?
        {
            info!("restored the nftables rules of the container network");
        }
        self.guard = Some(guard);
        Ok("checked the nftables table".to_owned())
    }
}
