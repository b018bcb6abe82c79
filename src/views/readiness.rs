//! Decides whether a service is ready. Every command that waits for health uses this verdict.

use std::sync::Arc;

use mill_api::services::Readiness;
use mill_fsm::{Alloc, Runnable};
use mill_model::spec::defaults::HEALTH_START_PERIOD;
use mill_model::{AllocStatus, Phase};

use crate::{View, count};

/// Judges a service by its replicas that haven't ended.
pub(crate) fn of(view: &View<'_>, wanted: u32, live: &[&Arc<Alloc>]) -> Readiness {
    let ready = live.iter().filter(|alloc| counts_as_healthy(view, alloc) || has_succeeded(alloc));
    if count(ready.count()) >= wanted {
        return Readiness::Ready;
    }
    live.iter().map(|alloc| of_replica(&alloc.status)).max().unwrap_or(Readiness::Unplaced)
}

/// With Docker's lifecycle, a replica without a check needn't open a port: workers often inherit `expose` from their web service.
pub(crate) fn counts_as_healthy(view: &View<'_>, alloc: &Alloc) -> bool {
    let has_no_check = || {
        let runnable = view.cluster.runnables.get(&alloc.version.hash);
        matches!(runnable, Some(Runnable::Service(spec)) if spec.health.is_none() && spec.container.follows_docker())
    };
    match alloc.status.phase {
        Phase::Running => view.now.since(alloc.status.since) >= HEALTH_START_PERIOD && has_no_check(),
        phase => phase == Phase::Healthy,
    }
}

pub(crate) fn has_succeeded(alloc: &Alloc) -> bool {
    alloc.status.phase == Phase::Completed && !alloc.status.is_out_of_restarts()
}

fn of_replica(status: &AllocStatus) -> Readiness {
    if status.is_out_of_restarts() {
        Readiness::Crashed
    } else if status.phase == Phase::Unhealthy {
        Readiness::Unhealthy
    } else if status.phase > Phase::Healthy || status.last_end.is_some() {
        Readiness::Restarting
    } else if status.ailment.is_some() {
        Readiness::Delayed
    } else {
        Readiness::Starting
    }
}
