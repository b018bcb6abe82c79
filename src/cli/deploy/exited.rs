//! Starts exited containers again, as `docker compose up` does.

use mill_api::Api;
use mill_api::allocs::Alloc;
use mill_api::plan::{Change, Plan as Forecast};
use mill_model::{Phase, RunAction, WorkloadName};

use super::facts::Facts;
use super::intent::Goal;
use super::run_state::{Batch, RunOptions};
use crate::error::CliError;
use crate::source::{Deployment, workload};
use crate::ui::Ui;

/// Lists the services whose replicas have all exited, and that the deploy may leave as they are, in the order of their starts.
pub(super) fn to_restart(facts: &Facts, goal: Goal, forecast: &Forecast) -> Vec<WorkloadName> {
    let has_exited: fn(&Alloc) -> bool = match goal {
        _ if facts.is_deploying => return vec![],
        Goal::Up => has_crashed,
        // Otherwise the deploy itself starts them.
        Goal::Compose(_) if !facts.deployment.has_run_actions() => |alloc| alloc.phase == Phase::Completed,
        _ => return vec![],
    };
    let spec = &facts.deployment.spec;
    let mut exited = workload::in_start_order(spec);
    exited.retain(|service| {
        let mut replicas = facts.allocs.iter().filter(|alloc| alloc.workload == *service).peekable();
        // A build may turn out to give the same image.
        let may_stay = is_unchanged(forecast, &service.name) || !facts.builds.is_empty();
        spec.service(&service.name).is_some_and(|it| it.container.follows_docker())
            && may_stay
            && replicas.peek().is_some()
            && replicas.all(has_exited)
    });
    exited.into_iter().map(|service| service.name).collect()
}

/// Restarts these services, except those that the deploy replaces anyway.
pub(super) async fn restart(
    ui: &mut Ui<'_>,
    api: &Api,
    deployment: &Deployment,
    names: &[WorkloadName],
) -> Result<(), CliError> {
    let forecast = deployment.forecast(api).await?;
    let all = api.services().await?;
    let find = |name: &WorkloadName| {
        all.iter().find(|it| it.workload.project == deployment.spec.name && it.workload.name == *name)
    };
    let services = names.iter().filter(|name| is_unchanged(&forecast, name)).filter_map(find).collect();

    let options = RunOptions::default();
    Batch { action: RunAction::Restart, services, options: &options, detach: false }.run(ui, api).await?;
    Ok(())
}

fn is_unchanged(forecast: &Forecast, name: &WorkloadName) -> bool {
    forecast.services.iter().any(|service| service.name == *name && service.change == Change::Unchanged)
}

/// Returns true if a replica's program has failed, and isn't restarted.
fn has_crashed(alloc: &Alloc) -> bool {
    alloc.phase == Phase::Completed && alloc.last_end.as_ref().is_some_and(|end| end.failure.is_some())
}
