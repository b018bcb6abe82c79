//! Decides whether a replica counts for those who wait until its service is healthy.

use mill_fsm::{Alloc, Cluster, Runnable};
use mill_model::spec::defaults::HEALTH_START_PERIOD;
use mill_model::{Phase, Timestamp};

/// With Docker's lifecycle, a replica without a check needn't open a port: workers often inherit `expose` from their web service.
pub fn counts_as_healthy(cluster: &Cluster, alloc: &Alloc, now: Timestamp) -> bool {
    let has_no_check = || {
        let runnable = cluster.runnables.get(&alloc.version.hash);
        matches!(runnable, Some(Runnable::Service(spec)) if spec.health.is_none() && spec.container.follows_docker())
    };
    match alloc.status.phase {
        Phase::Running => now.since(alloc.status.since) >= HEALTH_START_PERIOD && has_no_check(),
        phase => phase == Phase::Healthy,
    }
}

pub fn has_succeeded(alloc: &Alloc) -> bool {
    alloc.status.phase == Phase::Completed && !alloc.status.is_out_of_restarts()
}
