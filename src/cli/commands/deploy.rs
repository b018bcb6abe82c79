//! Implements the `mill deploy` command.

use std::time::Duration;

use clap::Args;
use mill_api::Api;
use mill_model::DeployId;
use mill_project::Goal;

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::deploy::apply::BegunDeploy;
use crate::deploy::planner::{DeployCommand, Planner};
use crate::deploy::readiness::{self, Patience};
use crate::deploy::report::{addresses, dns_records};
use crate::deploy::{BuildArgs, UpOptions, follow};
use crate::error::CliError;
use crate::exit::Exit;
use crate::source::FileArgs;
use crate::ui::signals::interrupted;
use crate::ui::{self, Ui};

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

    /// Monitor the new replicas after the rollout, and roll back if one fails or their error rate rises (2m if no duration is
    /// given). Other services that write to a volume keep their new version
    #[arg(long, value_name = "DURATION", num_args = 0..=1, default_missing_value = "2m", value_parser = humantime::parse_duration, conflicts_with_all = ["attach", "cancel"])]
    watch: Option<Duration>,

    /// Don't wait for the deploy. Follow it later with `--attach N`
    #[arg(short, long)]
    detach: bool,

    /// Show the progress of deploy N from the start, and follow it
    #[arg(long, value_name = "N", value_parser = crate::source::names::parse_deploy, conflicts_with_all = ["replace", "detach", "images", "cancel"])]
    attach: Option<DeployId>,

    /// Cancel deploy N, or the project's running deploy, and roll back its changes
    #[arg(
        long,
        value_name = "N",
        num_args = 0..=1,
        value_parser = crate::source::names::parse_deploy,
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
        return follow::follow(ui, &api, &deploy, interrupted()).await;
    }
    if let Some(cancel) = args.cancel {
        let api = invocation.api()?;
        return call_off(ui, &api, invocation, args, cancel).await;
    }
    args.file.note_choice(ui, invocation)?;
    let options = UpOptions::of(vec![], None, args.build);
    let goal = Goal::Deploy { replace: args.replace };
    let planner = Planner {
        command: DeployCommand { invocation, goal, audience: ui.audience(args.yes), options: &options },
        file: &args.file,
        format: args.file.source.format(invocation)?,
        watch: args.watch,
    };
    let draft = planner.read().await?;
    ui::target_line::announce(ui, Some(&draft.deployment.spec.name))?;
    ui.draw_warnings(&draft.deployment.warnings)?;
    let api = invocation.api()?;
    let BegunDeploy { deployment, deploy, .. } = planner.deploy(ui, &api, draft).await?;
    follow::begun(ui, &api, &deploy, args.detach).await?;
    let started =
        readiness::services_of(&deployment.spec, |it| it.container.follows_docker() && !args.detach);
    readiness::wait(ui, &api, &started, Patience::default()).await?;
    if !args.detach {
        crate::deploy::report::mirrors::wait(ui, &api, &deployment.spec, &deploy).await?;
    }
    addresses::recorded_preview(&api, &deployment).await?;
    crate::deploy::report::maintenance::remind(ui, &api, &deployment.spec.name).await?;
    dns_records::check(ui, &api, invocation, &deployment).await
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
            ui::target_line::announce(ui, Some(&api.deploy_status(id).await?.project))?;
            id
        }
        None => {
            let project = crate::source::workload::project_of(api, invocation, &args.file.source).await?;
            ui::target_line::announce(ui, Some(&project.name))?;
            project.deploying.ok_or_else(|| {
                CliError::new(Exit::Refused, format!("no deploy of {} is in progress", project.name))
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
