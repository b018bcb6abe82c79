//! Implements the `mill deploy` command.

use std::time::Duration;

use clap::Args;
use mill_api::Api;
use mill_api::deploys::Deploy;
use mill_api::plan::{Plan, Warning, WarningCode};
use mill_local::git;
use mill_model::spec::paths_overlap;
use mill_model::{Commit, DeployId};

use super::compose::identity;
use super::config_file::{Deployment, FileArgs};
use super::connection::ConnectionArgs;
use super::error::CliError;
use super::exit::Exit;
use super::follow;
use super::image::{BuildArgs, PendingBuilds};
use super::invocation::Invocation;
use super::readiness::{self, Patience};
use super::target_line;
use super::ui::Ui;
use super::up::{addresses, dns_records};

/// Deploy a project from a mill.kdl or Compose file
///
/// Unchanged services keep running, and services removed from the file are stopped. A failed deploy is rolled back: the
/// old version runs at its full replica count, and the command prints the cause and the last log lines and exits
/// with 1. A Compose service that had no healthy version is left running instead. Ctrl-C leaves the deploy running; use
/// `--attach` to follow it again.
#[derive(Debug, Args)]
pub(crate) struct DeployArgs {
    #[command(flatten)]
    pub(crate) file: FileArgs,

    #[command(flatten)]
    build: BuildArgs,

    /// Replace the project's running deploy instead of waiting for it
    #[arg(long)]
    replace: bool,

    /// Don't prompt before changing a secret, detaching data, or changing a project deployed from another directory
    #[arg(short, long)]
    yes: bool,

    /// Monitor the new replicas after the rollout, and roll back the whole deploy if one fails or their error rate
    /// rises (2m if no duration is given)
    #[arg(long, value_name = "DURATION", num_args = 0..=1, default_missing_value = "2m", value_parser = humantime::parse_duration, conflicts_with_all = ["attach", "cancel"])]
    watch: Option<Duration>,

    /// Don't wait for the deploy. Follow it later with `--attach N`
    #[arg(short, long)]
    detach: bool,

    /// Show the progress of deploy N from the start, and follow it
    #[arg(long, value_name = "N", value_parser = super::parse_deploy, conflicts_with_all = ["replace", "detach", "images", "cancel"])]
    attach: Option<DeployId>,

    /// Cancel deploy N, or the project's running deploy, and roll back its changes
    #[arg(
        long,
        value_name = "N",
        num_args = 0..=1,
        value_parser = super::parse_deploy,
        conflicts_with_all = ["replace", "images"]
    )]
    cancel: Option<Option<DeployId>>,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn run(ui: &mut Ui<'_>, invocation: &Invocation, args: &DeployArgs) -> Result<(), CliError> {
    if let Some(id) = args.attach {
        let api = invocation.api()?;
        let deploy = api.deploy_status(id).await?;
        return follow::follow(ui, &api, &deploy, follow::interrupted()).await;
    }
    if let Some(cancel) = args.cancel {
        let api = invocation.api()?;
        return call_off(ui, &api, invocation, args, cancel).await;
    }
    args.file.note_choice(ui, invocation)?;
    let mut deployment = args.file.read_for(&[], invocation).await?;
    target_line::announce(ui, Some(&deployment.spec.name))?;
    deployment.draw_warnings(ui)?;
    deployment.request.replace = args.replace;
    deployment.request.watch = args.watch;
    let api = invocation.api()?;
    let deploy = begin(ui, &api, &mut deployment, &args.build, args.yes).await?;
    follow::begun(ui, &api, &deploy, args.detach).await?;
    let started =
        readiness::services_of(&deployment.spec, |it| it.container.follows_docker() && !args.detach);
    readiness::wait(ui, &api, &started, Patience::default()).await?;
    addresses::recorded_preview(&api, &deployment).await?;
    super::maintenance::remind(ui, &api, &deployment.spec.name).await?;
    dns_records::check(ui, &api, invocation, &deployment).await
}

/// Builds what has to be built, and begins the deploy.
pub(super) async fn begin(
    ui: &mut Ui<'_>,
    api: &Api,
    deployment: &mut Deployment,
    args: &BuildArgs,
    yes: bool,
) -> Result<Deploy, CliError> {
    deployment.require_state()?;
    deployment.warn_of_override(ui)?;
    if let Some(project) = &deployment.compose {
        identity::confirm(ui, &deployment.spec.name, &project.model, yes)?;
    }
    deployment.request.commit = commit(api, deployment).await?;
    let builds = PendingBuilds::find(api, deployment, args).await?;
    let asks = ui.asks.is_some() && !yes;
    let mut confirmed = vec![];
    if asks || !missing_directories(deployment).is_empty() || !builds.is_empty() {
        // A refusal comes before any work, and leaves nothing behind.
        let plan = api.plan(&deployment.request).await.map_err(|error| deployment.refused(error))?;
        if asks {
            confirmed = confirm_risks(ui, plan)?;
        }
    }
    builds.run(ui, api, deployment).await?;
    prepare_mounts(ui, api, deployment).await?;
    let mut deploy = api.deploy(&deployment.request).await.map_err(|error| deployment.refused(error))?;
    deployment.locate_warnings(&mut deploy.warnings);
    deploy.warnings.retain(|warning| !confirmed.contains(warning));
    Ok(deploy)
}

/// Returns the commit of the project's directory, if the node accepts one. Nodes of earlier versions refuse unknown fields.
async fn commit(api: &Api, deployment: &Deployment) -> Result<Option<Commit>, CliError> {
    let Some(commit) = git::commit_of(&deployment.directory).await else { return Ok(None) };
    let is_accepted =
        deployment.compose.is_some() || api.project_state(&deployment.spec.name).await?.is_some();
    Ok(is_accepted.then_some(commit))
}

fn missing_directories(deployment: &Deployment) -> &[String] {
    deployment.compose.as_ref().map_or(&[], |project| &project.conversion.missing_directories)
}

/// Creates the directories of this machine that services mount, as Docker does, or the volumes that stand in for them.
pub(super) async fn prepare_mounts(
    ui: &mut Ui<'_>,
    api: &Api,
    deployment: &Deployment,
) -> Result<(), CliError> {
    let seeds = deployment.compose.as_ref().map_or(&[][..], |project| &project.conversion.seeds);
    if !seeds.is_empty() {
        let plan = api.plan(&deployment.request).await.map_err(|error| deployment.refused(error))?;
        super::volume::create::seed(ui, api, &plan, seeds).await?;
    }
    let volumes = if missing_directories(deployment).is_empty() { vec![] } else { api.volumes().await? };
    let lost: Vec<&String> = volumes.iter().filter(|it| it.missing).flat_map(|it| &it.directory).collect();
    for path in missing_directories(deployment) {
        // A new directory would be in the way of the one that has the data.
        if lost.iter().any(|directory| paths_overlap(directory, path)) {
            continue;
        }
        std::fs::create_dir_all(path).map_err(|error| {
            let failed = CliError::new(Exit::Failed, format!("the directory {path} can't be created"));
            failed.source(&error).hint("a service mounts it: create it, or correct its path")
        })?;
    }
    Ok(())
}

/// Asks before a deploy changes a secret or detaches data. Returns the warnings that the user has seen.
fn confirm_risks(ui: &mut Ui<'_>, plan: Plan) -> Result<Vec<Warning>, CliError> {
    let mut risks = plan.warnings;
    for service in plan.services {
        risks.extend(service.warnings.into_iter().map(|warning| warning.about(&service.name)));
    }
    risks.retain(|warning| matches!(warning.code, WarningCode::SecretChanged | WarningCode::DataDetached));
    if !risks.is_empty() {
        follow::say_warnings(ui, &risks)?;
        ui.confirm("Deploy anyway?", false)?;
    }
    Ok(risks)
}

async fn call_off(
    ui: &mut Ui<'_>,
    api: &Api,
    invocation: &Invocation,
    args: &DeployArgs,
    id: Option<DeployId>,
) -> Result<(), CliError> {
    let id = match id {
        Some(id) => {
            target_line::announce(ui, Some(&api.deploy_status(id).await?.project))?;
            id
        }
        None => {
            let project = super::workload::project_of(api, invocation, &args.file.source).await?;
            target_line::announce(ui, Some(&project.name))?;
            project.deploying.ok_or_else(|| {
                CliError::new(Exit::Refused, format!("no deploy of {} is under way", project.name))
                    .because("there is nothing to cancel")
                    .hint(format!("to return to the previous deploy, run `mill rollback {}`", project.name))
            })?
        }
    };
    let deploy = api.cancel(id).await?;
    match follow::begun(ui, api, &deploy, args.detach).await {
        // It was called off, as asked for: that is success here.
        Err(error) if error.cancelled => ui.say(&format!("cancelled {} #{id}", deploy.project)),
        other => other,
    }
}
