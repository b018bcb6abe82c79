//! Decides what `mill compose up` does with the containers that exist.

use std::collections::{BTreeMap, BTreeSet};

use mill_api::Api;
use mill_api::plan::Change;
use mill_api::services::Service;
use mill_compose::hook_owner;
use mill_model::names::VolumeName;
use mill_model::{Pin, ProjectSpec, RunAction, TaskSpec, WorkloadName};

use super::sidecars;
use crate::deployment::Deployment;
use crate::error::ProjectError;
use crate::intent::{ComposeOptions, DeployOptions, Orphans};

impl ComposeOptions {
    /// Fails if the cluster can't carry them out.
    pub(crate) async fn check(
        self,
        api: &Api,
        deployment: &Deployment,
        options: &DeployOptions,
    ) -> Result<(), ProjectError> {
        if !deployment.has_run_actions() {
            if self.no_start || self.no_recreate {
                return Err(ProjectError::RunActionsUnsupported);
            }
            return Ok(());
        }

        if options.no_deps && !self.no_start {
            sidecars::require_owners(api, &deployment.spec, |name| options.names(name)).await?;
        }
        Ok(())
    }

    /// Lists the deployed services that the file doesn't define, and that stay, as under Docker.
    pub(crate) fn orphans(
        self,
        deployment: &Deployment,
        deployed: Option<&ProjectSpec>,
    ) -> BTreeSet<WorkloadName> {
        let Some(project) = deployment.compose.as_ref().filter(|_| self.orphans != Orphans::Remove) else {
            return BTreeSet::new();
        };
        let mut names = project.model.deployed().deploying.clone();
        names.extend(deployed.into_iter().flat_map(ProjectSpec::workloads).map(|(name, ..)| name.clone()));

        let defined = project.model.summaries();
        let is_deployed = |owner: &str| deployment.spec.workloads().any(|(name, ..)| name.as_str() == owner);
        names.retain(|name| {
            defined.iter().all(|it| it.name != *name) && !hook_owner(name.as_str()).is_some_and(is_deployed)
        });
        names
    }
}

/// Returns true if a selected service runs with an older version of a secret than a new config would give it.
///
/// The newest version may be one that was rolled back, or isn't rolled out yet.
pub(crate) async fn has_outdated_secrets(
    api: &Api,
    deployment: &Deployment,
    deployed: &ProjectSpec,
) -> Result<bool, ProjectError> {
    let is_selected = |name: &WorkloadName| deployment.spec.workloads().any(|(own, ..)| own == name);
    let selected = deployed.workloads().filter(|(name, ..)| is_selected(name));
    let pins: Vec<&Pin> = selected.flat_map(|(_, container, _)| &container.pins).collect();
    if pins.is_empty() || !deployment.has_run_actions() {
        return Ok(false);
    }

    let newest = api.secrets().await?;
    Ok(pins.iter().any(|pin| newest.iter().any(|it| it.secret == pin.secret && it.version != pin.version)))
}

/// Returns true if a command that doesn't name a task runs it again. Updates repeat such a task anyway, so that is safe. A hook runs
/// only if its service doesn't.
pub fn runs_again(spec: &ProjectSpec, task: &TaskSpec, deployed: &[Service]) -> bool {
    if let Some(owner) = hook_owner(task.name.as_str()) {
        return deployed.iter().all(|it| it.workload.name.as_str() != owner || it.running == 0);
    }
    task.container.follows_docker()
        && spec.workloads().any(|(name, ..)| spec.depends_on(name).contains(&task.name))
}

/// Lists the services and tasks that the deploy starts.
pub(crate) fn starts(
    deployment: &Deployment,
    deployed: &[Service],
    options: &DeployOptions,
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
pub(crate) async fn stops(
    api: &Api,
    deployment: &Deployment,
    deployed: &[Service],
) -> Result<BTreeMap<WorkloadName, RunAction>, ProjectError> {
    let plan = deployment.forecast(api).await?;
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

/// Returns false while the cluster has nodes before Mill 0.4. The client then deletes the volumes before the deploy.
pub(crate) fn renews_in_deploy(deployment: &Deployment) -> bool {
    deployment.compose.as_ref().is_some_and(|project| !project.model.deployed().lacks_renewals)
}

/// Lists the anonymous volumes of the selected services, each with its service.
pub(crate) fn anonymous_volumes(
    deployment: &Deployment,
    options: &DeployOptions,
) -> BTreeMap<VolumeName, WorkloadName> {
    let state = deployment.compose.as_ref().map(|project| project.model.deployed());
    let mut anonymous = state.map(|state| state.anonymous_volumes.clone()).unwrap_or_default();
    anonymous.retain(|_, service| {
        deployment.spec.service(service).is_some() && (options.services.is_empty() || options.names(service))
    });
    anonymous
}
