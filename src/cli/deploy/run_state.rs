//! Stops, starts and restarts services. The cluster decides on their order and their numbers of replicas.

use std::collections::BTreeMap;
use std::time::Duration;

use mill_api::deploys::{DeployRequest, RELOAD, RUN_STATE, RunStateRequest, ServiceOutcome};
use mill_api::services::Service;
use mill_api::{Api, ClientError};
use mill_model::{ProjectName, RunAction, Workload};

use super::{follow, reload, scaling};
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::source::ComposeFiles;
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
    pub(super) fn replicas_of(&self, service: &Service) -> u32 {
        self.file_replicas.get(&service.workload).copied().unwrap_or(1)
    }

    /// Returns the services that a start or a restart acts on.
    fn startable(&self) -> impl Iterator<Item = &Service> {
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

/// A service that mounts some of `files` gets their current contents, in a deploy of its own.
pub(crate) async fn restart(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    files: Option<&ComposeFiles>,
    options: &RunOptions,
) -> Result<(), CliError> {
    let api = &invocation.api()?;
    let mut batch = Batch { action: RunAction::Restart, services: vec![], options, detach: false };
    let mut services = options.startable().peekable();
    while let Some(service) = services.next() {
        let workload = &service.workload;
        ui::target_line::announce(ui, Some(&workload.project))?;
        let Some(request) = Box::pin(reload::prepare(ui, invocation, files.cloned(), workload)).await? else {
            batch.services.push(service);
            continue;
        };

        // Its dependencies come first.
        batch.run(ui, api).await.map_err(in_sequence(false))?;
        batch.services.clear();
        match api.call(RELOAD, workload, &DeployRequest { grace: options.grace, ..request }).await {
            Err(ClientError::Refused(error)) => {
                reload::warn(ui, workload, &error.message)?;
                batch.services.push(service);
            }
            result => {
                let is_last = services.peek().is_none();
                let followed = follow::begun(ui, api, &result?, options.detach && is_last).await;
                followed.map_err(in_sequence(is_last))?;
            }
        }
    }
    Batch { detach: options.detach, ..batch }.run(ui, api).await?;
    Ok(())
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
                scaling::run(ui, api, &own).await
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
