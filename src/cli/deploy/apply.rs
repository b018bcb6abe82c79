//! Carries out a plan that the user has accepted.

use std::collections::BTreeMap;

use mill_api::Api;
use mill_api::deploys::Deploy;
use mill_api::plan::Change;
use mill_model::names::VolumeName;
use mill_model::{RunAction, VolumeId, WorkloadName};
use mill_project::cluster::deployed_spec;
use mill_project::subjects::{exited, forecast};
use mill_project::{Action, Audience, Deployment, Finding, FindingKind, Intent, Plan, Step};

use super::down::Down;
use super::review::{self, Review};
use super::run_state::{Batch, RunOptions};
use super::{changes, initial_data, move_data};
use crate::error::CliError;
use crate::exit::Exit;
use crate::source::{server_files, variables};
use crate::storage::image::build::{self, Purpose};
use crate::storage::volumes::{backups, seeds};
use crate::ui::Ui;

/// A deploy that the cluster has accepted.
pub(crate) struct BegunDeploy {
    pub(crate) deployment: Deployment,
    pub(crate) deploy: Deploy,
    /// True if it creates all of its services.
    pub(crate) is_first: bool,
}

/// Builds, backs up, runs the steps, and begins the deploy.
pub(super) async fn deploy(
    ui: &mut Ui<'_>,
    api: &Api,
    intent: &Intent,
    plan: Plan,
    review: &mut Review,
) -> Result<BegunDeploy, CliError> {
    let Plan { mut deployment, builds, steps, findings, forecast, server_files, .. } = plan;
    let has_builds = !builds.is_empty();
    build::run(ui, api, builds, &mut deployment, Purpose::Deploy).await?;

    let is_confirmed = findings.iter().any(|finding| finding.kind == FindingKind::DataDetached);
    if has_builds && is_confirmed && intent.audience == Audience::Terminal {
        // The consent covers the paths that the question named, and a new image may have other volumes.
        review.accept(ui, &forecast::findings(&deployment.forecast(api).await?, &deployment))?;
    }
    if has_builds {
        mill_project::revise_after_builds(api, intent, &mut deployment).await?;
    }
    if let Some(preconditions) = &mut deployment.request.preconditions {
        preconditions.keeps_data = !is_confirmed && intent.audience != Audience::Consenting;
    }

    if let Some(forecast) = &forecast {
        back_up(ui, api, &mut deployment, &forecast.back_up_first, review).await?;
    }
    run_steps(ui, api, &deployment, &steps).await?;
    if let Some(Step::MoveData(moves)) = steps.last() {
        Box::pin(move_data::switch(ui, api, moves, &mut deployment)).await?;
    }
    let mut deploy = api.deploy(&deployment.request).await.map_err(|error| deployment.refused(error))?;
    if let Some(files) = server_files {
        server_files::save(api, &deployment.spec.name, &files).await?;
    }
    deployment.locate_warnings(&mut deploy.warnings);
    if !ui.json {
        deploy.warnings.retain(|warning| !review.has_shown(&warning.message));
    }

    let planned = forecast.iter().flat_map(|forecast| &forecast.services);
    let is_first =
        planned.into_iter().all(|it| matches!(it.change, Change::Create { .. } | Change::Run { .. }));
    if !is_first {
        changes::show(ui, api, &deploy).await?;
    }
    Ok(BegunDeploy { deployment, deploy, is_first })
}

pub(crate) async fn run_steps(
    ui: &mut Ui<'_>,
    api: &Api,
    deployment: &Deployment,
    steps: &[Step],
) -> Result<(), CliError> {
    for step in steps {
        match step {
            Step::RestoreBackups(data) => initial_data::restore(ui, api, data, deployment).await?,
            Step::CopyLocalData(all) => seeds::seed(ui, api, &deployment.forecast(api).await?, all).await?,
            Step::MoveData(moves) => Box::pin(move_data::run(ui, api, moves, &deployment.spec.name)).await?,
            Step::CreateDirectories(paths) => paths.iter().try_for_each(|path| create_directory(path))?,
            Step::DeleteAnonymousVolumes(volumes) => {
                delete_anonymous_volumes(ui, api, deployment, volumes).await?;
            }
            Step::RestartExited(names) => restart_exited(ui, api, deployment, names).await?,
            Step::StoreVariables(new) => variables::add(api, &deployment.spec.name, new).await?,
        }
    }
    Ok(())
}

/// Backs volumes up, and names them in the request.
pub(crate) async fn back_up(
    ui: &mut Ui<'_>,
    api: &Api,
    deployment: &mut Deployment,
    volumes: &[VolumeName],
    review: &mut Review,
) -> Result<(), CliError> {
    let mut failures = vec![];
    for name in volumes {
        if deployment.request.backed_up.contains(name) {
            continue;
        }
        let id = VolumeId::new(&deployment.spec.name, name);
        match backups::save(ui, api, &id).await {
            Ok((_, others)) => {
                deployment.request.backed_up.extend(others.into_iter().chain([id]).map(|id| id.name));
            }
            Err(error) if error.exit == Exit::Interrupted => {
                return Err(error.if_interrupted("nothing was deployed"));
            }
            Err(error) => {
                let message = format!("a new image gets the data of {id}, which wasn't backed up");
                let reasons = error.because.iter().map(|it| it.reason.clone());
                let reason = reasons.reduce(|all, next| format!("{all}; {next}")).unwrap_or(error.message);
                failures.push(Finding::new(FindingKind::BackupFailed, message).detail(reason));
            }
        }
    }
    review.accept(ui, &failures)
}

fn create_directory(path: &str) -> Result<(), CliError> {
    std::fs::create_dir_all(path).map_err(|error| {
        let failed = CliError::new(Exit::Failed, format!("the directory {path} can't be created"));
        failed.source(&error).hint("a service mounts it: create it, or correct its path")
    })
}

/// Removes the services that have these volumes, and deletes those. The deploy is then planned again.
async fn delete_anonymous_volumes(
    ui: &mut Ui<'_>,
    api: &Api,
    deployment: &Deployment,
    volumes: &BTreeMap<VolumeName, WorkloadName>,
) -> Result<(), CliError> {
    // A deploy that would be refused deletes nothing. The cluster may have changed during the builds.
    if let Some(finding) = forecast::unplaceable_renewal(&deployment.forecast(api).await?) {
        return Err(review::refusal(&[finding], Action::Refuse));
    }

    let project = &deployment.spec.name;
    let deployed = deployed_spec(api, project).await?;
    let is_deployed =
        |name: &&WorkloadName| deployed.as_ref().is_some_and(|spec| spec.service(name).is_some());
    let down = Down {
        project,
        services: Some(volumes.values().filter(is_deployed).cloned().collect()),
        volumes: volumes.keys().map(|name| VolumeId::new(project, name)).collect(),
        grace: deployment.request.grace,
    };
    down.run(ui, api).await
}

/// Restarts these services, except those that the deploy replaces anyway.
async fn restart_exited(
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
    let services =
        names.iter().filter(|name| exited::is_unchanged(&forecast, name)).filter_map(find).collect();

    let options = RunOptions::default();
    Batch { action: RunAction::Restart, services, options: &options, detach: false }.run(ui, api).await?;
    Ok(())
}
