//! Finds the exited containers that a deploy starts again, as `docker compose up` does.

use mill_api::allocs::Alloc;
use mill_api::plan::{Change, Plan as Forecast};
use mill_model::{Phase, WorkloadName};

use crate::deployment::{Deployment, in_start_order};
use crate::images::builds::PendingBuilds;
use crate::intent::Goal;

/// Lists the services whose replicas have all exited, and that the deploy may leave as they are, in the order of their starts.
pub(crate) fn to_restart(
    deployment: &Deployment,
    allocs: &[Alloc],
    builds: &PendingBuilds,
    goal: Goal,
    forecast: &Forecast,
) -> Vec<WorkloadName> {
    let has_exited: fn(&Alloc) -> bool = match goal {
        Goal::Up => has_crashed,
        // Otherwise the deploy itself starts them.
        Goal::Compose(_) if !deployment.has_run_actions() => |alloc| alloc.phase == Phase::Completed,
        _ => return vec![],
    };
    let spec = &deployment.spec;
    let mut exited = in_start_order(spec);
    exited.retain(|service| {
        let mut replicas = allocs.iter().filter(|alloc| alloc.workload == *service).peekable();
        // A build may turn out to give the same image.
        let may_stay = is_unchanged(forecast, &service.name) || !builds.is_empty();
        spec.service(&service.name).is_some_and(|it| it.container.follows_docker())
            && may_stay
            && replicas.peek().is_some()
            && replicas.all(has_exited)
    });
    exited.into_iter().map(|service| service.name).collect()
}

pub fn is_unchanged(forecast: &Forecast, name: &WorkloadName) -> bool {
    forecast.services.iter().any(|service| service.name == *name && service.change == Change::Unchanged)
}

/// Returns true if a replica's program has failed, and isn't restarted.
fn has_crashed(alloc: &Alloc) -> bool {
    alloc.phase == Phase::Completed && alloc.last_end.as_ref().is_some_and(|end| end.failure.is_some())
}
