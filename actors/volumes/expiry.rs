//! Removes replaced and deleted data once it has expired, and deleted data also when the disk is nearly full.

use std::sync::Arc;
use std::time::Duration;

use mill_drivers_storage::volumes::ReplacedCopy;
use tokio::time::{Instant, sleep_until};
use tracing::info;

use crate::kit::{Job, JobError, JobResult};
use crate::member::{JobContext, MemberContext};

/// Interval for removing expired copies. It is short beside the day for which they are kept, and rarely wakes an idle node.
const EXPIRE_EVERY: Duration = Duration::from_secs(10 * 60);

pub(super) struct Expiry {
    node: Arc<MemberContext>,
    due: Instant,
}

impl Expiry {
    pub(super) fn new(context: JobContext) -> Self {
        Self { node: context.node, due: Instant::now() }
    }

    /// The copy of a rehearsal is deleted before anyone's data.
    async fn next_to_reclaim(&self) -> Option<ReplacedCopy> {
        let copy = self.node.outside.drivers.volumes.next_to_reclaim().await?;
        (!self.node.cluster().has_copy_on(self.node.identity.node)).then_some(copy)
    }
}

impl Job for Expiry {
    type Work = ();

    async fn next(&mut self) {
        // The node measures its containers every few seconds, so this needs no timer of its own.
        let mut measured = self.node.channels.used.subscribe();
        loop {
            tokio::select! {
                () = sleep_until(self.due) => break,
                Ok(()) = measured.changed() => {}
            }
            if self.next_to_reclaim().await.is_some() {
                return;
            }
        }
        self.due = Instant::now() + EXPIRE_EVERY;
    }

    async fn run(&mut self, (): ()) -> JobResult {
        let volumes = &*self.node.outside.drivers.volumes;
        let copies = volumes
            .replaced()
            .await
            .map_err(|error| JobError::because("replaced data can't be listed", &error))?;
        let (expired, kept): (Vec<_>, Vec<_>) =
            copies.iter().partition(|copy| copy.expires_at() <= self.node.now());
        let mut result = Ok(format!("replaced copies on this node: {}", kept.len()));
        for copy in expired {
            match volumes.remove_replaced(copy).await {
                Ok(()) => info!(volume = %copy.volume, "removed replaced data that has expired"),
                Err(error) => {
                    result = Err(JobError::because(
                        format_args!("expired data of {} can't be removed", copy.volume),
                        &error,
                    ));
                }
            }
        }

        while let Some(copy) = self.next_to_reclaim().await {
            volumes.remove_replaced(&copy).await.map_err(|error| {
                JobError::because(format_args!("deleted data of {} can't be removed", copy.volume), &error)
            })?;
            info!(volume = %copy.volume, "removed deleted data early, because the disk is nearly full");
        }
        result
    }
}
