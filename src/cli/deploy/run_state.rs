//! Stops, starts and restarts services. The cluster decides on their order and their numbers of replicas.

use std::collections::BTreeMap;
use std::time::Duration;

use mill_api::Api;
use mill_api::deploys::{RUN_STATE, RunStateRequest, SCALE, ScaleRequest, ServiceOutcome};
use mill_api::services::{Service, ServiceState};
use mill_model::{ProjectName, RunAction, Workload};

use super::follow;
use crate::error::CliError;
use crate::ui::{self, Ui};

#[derive(Default)]
pub(crate) struct RunOptions {
    /// Each follows its dependencies, if those are known.
    pub(crate) services: Vec<Service>,
    /// The number of replicas that the local file gives a service. With 0, a service that has no replicas isn't started.
    pub(crate) file_replicas: BTreeMap<Workload, u32>,
    pub(crate) grace: Option<Duration>,
    /// True if the last deploy isn't followed.
    pub(crate) detach: bool,
}

impl RunOptions {
    fn replicas_of(&self, service: &Service) -> u32 {
        self.file_replicas.get(&service.workload).copied().unwrap_or(1)
    }

    /// Returns the services that a start or a restart acts on.
    pub(super) fn startable(&self) -> impl Iterator<Item = &Service> {
        self.services
            .iter()
            .filter(|service| service.wanted > 0 || service.stopped || self.replicas_of(service) > 0)
    }
}

pub(crate) async fn stop(ui: &mut Ui<'_>, api: &Api, options: &RunOptions) -> Result<(), CliError> {
    let (running, stopped): (Vec<&Service>, _) =
        options.services.iter().partition(|service| service.wanted > 0);
    for Service { workload, schedule, .. } in stopped {
        ui::target_line::announce(ui, Some(&workload.project))?;
        ui.say(&match schedule {
            Some(_) => format!("warning: {workload} keeps its schedule; to end that, deploy it without one"),
            None => format!("{workload} is stopped already"),
        })?;
    }
    Batch { action: RunAction::Stop, services: running, options, detach: false }.run(ui, api).await?;
    Ok(())
}

/// Returns the services that it has started.
pub(crate) async fn start(
    ui: &mut Ui<'_>,
    api: &Api,
    options: &RunOptions,
) -> Result<Vec<Workload>, CliError> {
    Batch { action: RunAction::Start, services: options.startable().collect(), options, detach: false }
        .run(ui, api)
        .await
}

/// One action on several services. Those of one project share a deploy.
pub(super) struct Batch<'a> {
    pub(super) action: RunAction,
    pub(super) services: Vec<&'a Service>,
    pub(super) options: &'a RunOptions,
    pub(super) detach: bool,
}

impl Batch<'_> {
    /// Returns the services that have changed.
    pub(super) async fn run(&self, ui: &mut Ui<'_>, api: &Api) -> Result<Vec<Workload>, CliError> {
        let mut projects: Vec<&ProjectName> = vec![];
        for Service { workload, .. } in &self.services {
            if !projects.contains(&&workload.project) {
                projects.push(&workload.project);
            }
        }

        let mut changed = vec![];
        for project in &projects {
            ui::target_line::announce(ui, Some(project))?;
            let is_last = projects.last() == Some(project);
            let own = Batch {
                services: self
                    .services
                    .iter()
                    .copied()
                    .filter(|it| it.workload.project == **project)
                    .collect(),
                detach: self.detach && is_last,
                ..*self
            };
            let has_run_states =
                api.project_state(project).await?.is_some_and(|state| state.revision.is_some());
            let result = if has_run_states {
                own.send(ui, api, project).await
            } else {
                scale_each(ui, api, &own).await
            };
            changed.extend(result.map_err(in_sequence(is_last))?);
        }
        Ok(changed)
    }

    async fn send(
        &self,
        ui: &mut Ui<'_>,
        api: &Api,
        project: &ProjectName,
    ) -> Result<Vec<Workload>, CliError> {
        let services = self.services.iter().map(|service| service.workload.name.clone()).collect();
        let request = RunStateRequest { action: self.action, services, grace: self.options.grace };
        let deploy = api.call(RUN_STATE, project, &request).await?;
        follow::begun(ui, api, &deploy, self.detach).await?;

        let changed =
            deploy.services.into_iter().filter(|service| service.outcome != ServiceOutcome::Unchanged);
        Ok(changed.map(|service| Workload { project: project.clone(), name: service.name }).collect())
    }
}

/// Returns a function that completes the error of one deploy among several.
pub(super) fn in_sequence(is_last: bool) -> impl FnOnce(CliError) -> CliError {
    move |error| if is_last { error } else { error.if_interrupted("the remaining services weren't changed") }
}

/// Stops and starts services by scaling one at a time, in a cluster that has nodes before Mill 0.3. Returns those that have
/// changed.
async fn scale_each(ui: &mut Ui<'_>, api: &Api, batch: &Batch<'_>) -> Result<Vec<Workload>, CliError> {
    let grace = batch.options.grace;
    let mut services = batch.services.clone();
    if batch.action == RunAction::Stop {
        services.reverse();
    }

    let mut changed = vec![];
    for (index, service) in services.iter().enumerate() {
        let Service { workload, wanted, .. } = service;
        let stop = async || api.call(SCALE, workload, &ScaleRequest { replicas: 0, grace }).await;
        let deploy = match batch.action {
            RunAction::Stop => stop().await?,
            _ if *wanted == 0 => api.scale(workload, batch.options.replicas_of(service)).await?,
            RunAction::Start if service.running > 0 || service.state == ServiceState::Deploying => continue,
            // Only a scale has a grace period there.
            RunAction::Restart if grace.is_some() => {
                let stopped = follow::begun(ui, api, &stop().await?, false).await;
                stopped.map_err(|error| error.if_interrupted(format!("{workload} wasn't started again")))?;
                api.scale(workload, *wanted).await?
            }
            RunAction::Start | RunAction::Restart => api.restart(workload).await?,
        };
        let is_last = index + 1 == services.len();
        follow::begun(ui, api, &deploy, batch.detach && is_last).await.map_err(in_sequence(is_last))?;
        changed.push(workload.clone());
    }
    Ok(changed)
}
