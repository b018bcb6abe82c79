//! Decides whether a service is ready. Every command that waits for health uses this verdict.

use std::sync::Arc;

use mill_api::services::Readiness;
pub(crate) use mill_control::health::has_succeeded;
use mill_fsm::Alloc;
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

pub(crate) fn counts_as_healthy(view: &View<'_>, alloc: &Alloc) -> bool {
    mill_control::health::counts_as_healthy(view.cluster, alloc, view.now)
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
