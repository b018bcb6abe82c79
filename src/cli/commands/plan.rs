//! Implements the `mill plan` command.

use clap::Args;

use crate::config_file::FileArgs;
use crate::connection::ConnectionArgs;
use crate::error::CliError;
use crate::image::{BuildArgs, PendingBuilds};
use crate::invocation::Invocation;
use crate::project::dry_run::show;
use crate::project::{changes, choices, links, mounts};
use crate::ui::Ui;

/// Preview a deploy without changing anything
///
/// Shows the changes, the placement of replicas, and any problems that would block the deploy.
#[derive(Debug, Args)]
pub(crate) struct PlanArgs {
    #[command(flatten)]
    file: FileArgs,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn run(ui: &mut Ui<'_>, invocation: &Invocation, args: &PlanArgs) -> Result<(), CliError> {
    args.file.note_choice(ui, invocation)?;
    let mut deployment = args.file.read_for(&[], invocation).await?;
    deployment.draw_warnings(ui)?;
    deployment.require_state()?;
    let api = invocation.api()?;
    choices::remind(ui, &deployment)?;
    crate::project::twin::warn(ui, &api, &deployment).await?;
    links::warn(ui, &api, &deployment).await?;
    mounts::warn_of_undeployed(ui, &deployment)?;
    changes::warn_of_removed_passwords(ui, &deployment)?;
    let builds =
        PendingBuilds::find(ui, &api, invocation.shell(), &mut deployment, &BuildArgs::default()).await?;
    show(ui, &api, &deployment, &builds).await
}
