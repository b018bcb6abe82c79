//! Starts exited containers again, as `docker compose up` does.

use mill_api::Api;
use mill_api::allocs::{Alloc, AllocQuery};
use mill_api::plan::Change;
use mill_model::{Phase, RunAction};

use super::run_state::{Batch, RunOptions};
use crate::config_file::Deployment;
use crate::error::CliError;
use crate::ui::Ui;
use crate::workload;

/// Restarts the services whose replicas all match `has_exited`. It leaves out those that the deploy replaces anyway.
pub(super) async fn restart(
    ui: &mut Ui<'_>,
    api: &Api,
    deployment: &Deployment,
    has_exited: fn(&Alloc) -> bool,
) -> Result<(), CliError> {
    let spec = &deployment.spec;
    if !api.projects().await?.iter().any(|it| it.name == spec.name && it.deploying.is_none()) {
        return Ok(());
    }
    let allocs =
        api.allocs(&AllocQuery { project: Some(spec.name.clone()), ..AllocQuery::default() }).await?;
    let mut exited = workload::in_start_order(spec);
    exited.retain(|service| {
        let mut replicas = allocs.iter().filter(|alloc| alloc.workload == *service).peekable();
        spec.service(&service.name).is_some_and(|it| it.container.follows_docker())
            && replicas.peek().is_some()
            && replicas.all(has_exited)
    });
    if exited.is_empty() {
        return Ok(());
    }
    let plan = api.plan(&deployment.request).await.map_err(|error| deployment.refused(error))?;
    exited.retain(|service| {
        plan.services.iter().any(|it| it.name == service.name && it.change == Change::Unchanged)
    });
    let mut services = api.services().await?;
    services.retain(|service| exited.contains(&service.workload));
    services.sort_by_key(|service| exited.iter().position(|workload| *workload == service.workload));

    let options = RunOptions::default();
    Batch {
        action: RunAction::Restart,
        services: services.iter().collect(),
        options: &options,
        detach: false,
    }
    .run(ui, api)
    .await?;
    Ok(())
}

/// Returns true if a replica's program has failed, and isn't restarted.
pub(super) fn has_crashed(alloc: &Alloc) -> bool {
    alloc.phase == Phase::Completed && alloc.last_end.as_ref().is_some_and(|end| end.failure.is_some())
}
