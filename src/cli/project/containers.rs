//! Decides what `mill compose up` does with the containers that exist.

use std::collections::{BTreeMap, BTreeSet};

use mill_api::Api;
use mill_api::plan::Change;
use mill_api::services::Service;
use mill_compose::hook_owner;
use mill_model::names::VolumeName;
use mill_model::{Phase, ProjectSpec, RunAction, TaskSpec, VolumeId, WorkloadName};

use super::down::Down;
use super::{UpOptions, exited, sidecars};
use crate::config_file::Deployment;
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::Ui;

/// The options of `mill compose up` that `mill up` lacks.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ComposeOptions {
    pub(crate) orphans: Orphans,
    pub(crate) no_start: bool,
    pub(crate) no_recreate: bool,
    pub(crate) renews_anonymous_volumes: bool,
}

/// The treatment of the services that the file doesn't define.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Orphans {
    #[default]
    Warn,
    Ignore,
    Remove,
}

impl ComposeOptions {
    /// Adds them to a request.
    pub(super) async fn apply(
        self,
        api: &Api,
        deployment: &mut Deployment,
        options: &UpOptions,
    ) -> Result<(), CliError> {
        if !deployment.has_run_actions() {
            if self.no_start || self.no_recreate {
                return Err(CliError::new(
                    Exit::Refused,
                    "`create`, `--no-start` and `--no-recreate` need Mill 0.3 on all nodes",
                )
                .hint("run `mill upgrade`"));
            }
            return Ok(());
        }

        if options.no_deps && !self.no_start {
            sidecars::require_owners(api, &deployment.spec, |name| options.names(name)).await?;
        }
        deployment.request.no_recreate = self.no_recreate;
        deployment.request.actions.clear();
        let mut deployed = api.services().await?;
        deployed.retain(|service| service.workload.project == deployment.spec.name);
        deployment.request.actions = if self.no_start {
            stops(api, deployment, &deployed).await?
        } else {
            starts(deployment, &deployed, options)
        };
        Ok(())
    }

    /// Prints the deletions of [`Self::prepare`], which no plan has.
    pub(super) async fn show_deletions(
        self,
        ui: &mut Ui<'_>,
        api: &Api,
        deployment: &Deployment,
        options: &UpOptions,
    ) -> Result<(), CliError> {
        if self.renews_anonymous_volumes {
            for (volume, service) in anonymous_volumes(api, deployment, options).await? {
                ui.say(&format!(
                    "warning: `-V` would recreate {service}, and delete the volume {}/{volume}",
                    deployment.spec.name
                ))?;
            }
        }
        Ok(())
    }

    /// Makes the changes that the deploy can't make itself.
    pub(super) async fn prepare(
        self,
        ui: &mut Ui<'_>,
        api: &Api,
        deployment: &Deployment,
        options: &UpOptions,
    ) -> Result<(), CliError> {
        if self.renews_anonymous_volumes {
            delete_anonymous_volumes(ui, api, deployment, options).await?;
        }
        if !deployment.has_run_actions() {
            exited::restart(ui, api, deployment, |alloc| alloc.phase == Phase::Completed).await?;
        }
        Ok(())
    }
}

/// Returns true if a command that doesn't name a task runs it again. Updates repeat such a task anyway, so that is safe. A hook runs
/// only if its service doesn't.
pub(crate) fn runs_again(spec: &ProjectSpec, task: &TaskSpec, deployed: &[Service]) -> bool {
    if let Some(owner) = hook_owner(task.name.as_str()) {
        return deployed.iter().all(|it| it.workload.name.as_str() != owner || it.running == 0);
    }
    task.container.follows_docker()
        && spec.workloads().any(|(name, ..)| spec.depends_on(name).contains(&task.name))
}

fn starts(
    deployment: &Deployment,
    deployed: &[Service],
    options: &UpOptions,
) -> BTreeMap<WorkloadName, RunAction> {
    let spec = &deployment.spec;
    let clean_task =
        deployment.environment().and_then(|it| it.clean_task.as_deref()).map(mill_api::names::in_mill);
    let runs = |task: &&TaskSpec| {
        let is_repeated =
            runs_again(spec, task, deployed) && clean_task.as_deref() != Some(task.name.as_str());
        task.schedule.is_none() && task.on_deploy != Some(false) && (options.names(&task.name) || is_repeated)
    };
    let services = spec
        .services
        .iter()
        .filter(|service| service.container.follows_docker() || deployment.request.no_recreate)
        .map(|it| &it.name);
    services
        .chain(spec.tasks.iter().filter(runs).map(|task| &task.name))
        .map(|name| (name.clone(), RunAction::Start))
        .collect()
}

/// Only the containers that run and haven't changed are left running.
async fn stops(
    api: &Api,
    deployment: &Deployment,
    deployed: &[Service],
) -> Result<BTreeMap<WorkloadName, RunAction>, CliError> {
    let plan = api.plan(&deployment.request).await.map_err(|error| deployment.refused(error))?;
    let keeps_running = |name: &WorkloadName| {
        deployment.spec.service(name).is_some()
            && deployed.iter().any(|it| it.workload.name == *name && it.wanted > 0)
            && plan.services.iter().any(|it| {
                it.name == *name && !matches!(it.change, Change::Create { .. } | Change::Change { .. })
            })
    };
    let stopped = deployment.spec.workloads().filter(|(name, ..)| !keeps_running(name));
    Ok(stopped.map(|(name, ..)| (name.clone(), RunAction::Stop)).collect())
}

/// Removes the selected services that have anonymous volumes, and deletes those. The deploy is then planned again.
async fn delete_anonymous_volumes(
    ui: &mut Ui<'_>,
    api: &Api,
    deployment: &Deployment,
    options: &UpOptions,
) -> Result<(), CliError> {
    let project = &deployment.spec.name;
    let anonymous = anonymous_volumes(api, deployment, options).await?;
    if anonymous.is_empty() {
        return Ok(());
    }

    // A deploy that would be refused deletes nothing.
    if api.plan(&deployment.request).await.map_err(|error| deployment.refused(error))?.is_refused() {
        return Err(CliError::new(Exit::Refused, format!("{project} can't be deployed right now"))
            .hint("`mill plan` shows why; nothing was changed"));
    }
    let spec = crate::workload::deployed_spec(api, project).await?;
    let services: BTreeSet<_> = anonymous
        .values()
        .filter(|name| spec.as_ref().is_some_and(|it| it.service(name).is_some()))
        .cloned()
        .collect();
    let volumes = anonymous.keys().map(|name| VolumeId::new(project, name)).collect();
    Down { project, services: Some(services), volumes, grace: deployment.request.grace }.run(ui, api).await
}

/// Lists the anonymous volumes of the selected services, each with its service.
async fn anonymous_volumes(
    api: &Api,
    deployment: &Deployment,
    options: &UpOptions,
) -> Result<BTreeMap<VolumeName, WorkloadName>, CliError> {
    let mut anonymous = api.project_state(&deployment.spec.name).await?.unwrap_or_default().anonymous_volumes;
    anonymous.retain(|_, service| {
        deployment.spec.service(service).is_some() && (options.services.is_empty() || options.names(service))
    });
    Ok(anonymous)
}
