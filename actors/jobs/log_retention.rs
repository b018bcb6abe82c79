//! Holds this node's container logs to the age and the size of the cluster's settings.

use std::collections::BTreeSet;
use std::sync::Arc;

use mill_drivers_telemetry::logs::Retention;
use mill_fsm::Cluster;
use mill_model::{ClusterSettings, ProjectName, Timestamp};
use tokio::time::timeout;

use crate::kit::{Job, JobError, JobResult};
use crate::member::JobContext;

pub(super) struct LogRetention {
    context: JobContext,
    /// The settings and the projects of the last run. `None` until the node has caught up with the leader.
    applied: Option<(ClusterSettings, BTreeSet<ProjectName>)>,
    /// True if the last run found a project removed. The logs of its last containers may be retired only afterwards.
    has_lost_project: bool,
}

impl LogRetention {
    pub(super) const fn new(context: JobContext) -> Self {
        Self { context, applied: None, has_lost_project: false }
    }
}

impl Job for LogRetention {
    type Work = ();

    async fn next(&mut self) {
        let node = &self.context.node;
        let Some((settings, projects)) = &self.applied else {
            return node.until(|cluster| cluster.nodes.contains_key(&node.identity.node)).await;
        };
        let is_due = |cluster: &Arc<Cluster>| {
            cluster.settings != *settings || !projects.iter().all(|name| cluster.projects.contains_key(name))
        };
        let pause = match self.has_lost_project {
            true => node.timings.log_drain_deadline,
            false => node.timings.collect_every,
        };
        let _ = timeout(pause, node.until(is_due)).await;
    }

    async fn run(&mut self, (): ()) -> JobResult {
        let JobContext { node, log } = &self.context;
        if self.applied.is_none() {
            // An earlier state may lack projects, or have smaller limits.
            log.catch_up()
                .await
                .map_err(|error| JobError::because("no leader confirms the settings", &error).expected())?;
        }
        let cluster = node.cluster();
        let settings = &cluster.settings;
        let allocs = cluster.allocs_on(node.identity.node);
        let retention = Retention {
            since: Timestamp(node.now().0.saturating_sub(u64::from(settings.log_retention_seconds) * 1000)),
            bytes: settings.log_bytes.0,
            allocs: allocs.map(|alloc| (alloc.id.clone(), alloc.workload.clone())).collect(),
            projects: cluster.projects.keys().cloned().collect(),
        };
        let earlier = self.applied.replace((settings.clone(), retention.projects.clone()));
        self.has_lost_project = earlier.is_some_and(|(_, projects)| !projects.is_subset(&retention.projects));
        let pruned = node.outside.logs.prune(retention).await;
        pruned.map_err(|error| JobError::because("old logs can't be removed", &error))?;
        Ok("the logs are within their limits".to_owned())
    }
}
