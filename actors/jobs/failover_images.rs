//! Pulls the images of the services that would fail over to this node. Unpacking one can take longer than the rest of a failover.
//!
//! They belong to their projects' recent versions, so they aren't pruned.

use std::collections::BTreeSet;
use std::time::Duration;

use mill_control::prefetch::failover_images;
use mill_model::ImageRef;
use tokio::time::timeout;

use crate::images::is_tight;
use crate::kit::{Job, JobError, JobResult};
use crate::member::JobContext;

/// Interval at which an image that is missing is pulled again. A registry may count each attempt.
const CHECK_INTERVAL: Duration = Duration::from_mins(10);

pub(super) struct FailoverImages {
    context: JobContext,
    /// The images of the last run.
    handled: BTreeSet<ImageRef>,
}

impl FailoverImages {
    pub(super) const fn new(context: JobContext) -> Self {
        Self { context, handled: BTreeSet::new() }
    }
}

impl Job for FailoverImages {
    type Work = BTreeSet<ImageRef>;

    async fn next(&mut self) -> Self::Work {
        let node = &self.context.node;
        let wanted = || failover_images(&node.cluster(), node.identity.node);
        let changed = node.until_some(|| Some(wanted()).filter(|images| *images != self.handled));
        timeout(CHECK_INTERVAL, changed).await.unwrap_or_else(|_| wanted())
    }

    async fn run(&mut self, wanted: Self::Work) -> JobResult {
        self.handled = wanted;
        let images = &self.context.node.outside.drivers.images;
        let mut result = Ok(format!("images ready for a failover: {}", self.handled.len()));
        for image in &self.handled {
            if images.disk().await.is_some_and(|disk| is_tight(&disk)) {
                return Ok("the disk is too full for further images".to_owned());
            }
            if let Err(error) = images.pull(image, &|_| {}).await {
                result = Err(JobError::because(format_args!("{image} can't be pulled"), &error));
            }
        }
        result
    }
}
