//! Removes old logs when other data fills their disk. Unlike their retention, this needs no leader.

use std::time::Duration;

use tokio::time::sleep;

use crate::kit::{Job, JobError, JobResult};
use crate::member::JobContext;

/// A writer at 400 MB/s needs this long for the 2 GiB that logs leave free.
const INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct LogSpace(pub(super) JobContext);

impl Job for LogSpace {
    type Work = ();

    async fn next(&mut self) {
        sleep(INTERVAL).await;
    }

    async fn run(&mut self, (): ()) -> JobResult {
        let freed = self.0.node.outside.logs.free_space().await;
        freed.map_err(|error| JobError::because("old logs can't be removed", &error))?;
        Ok("checked the free space".to_owned())
    }
}
