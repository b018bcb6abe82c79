//! Implements the `mill plan` command.

use clap::Args;
use mill_project::Goal;

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::deploy::planner::{DeployCommand, Planner};
use crate::deploy::{UpOptions, dry_run};
use crate::error::CliError;
use crate::source::FileArgs;
use crate::ui::Ui;

/// Preview a deploy without changing anything
///
/// Shows the plan of `mill up`: the changes, the placement of replicas, its warnings, and any problems that would block it.
#[derive(Debug, Args)]
pub(crate) struct PlanArgs {
    #[command(flatten)]
    file: FileArgs,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn run(ui: &mut Ui<'_>, invocation: &Invocation, args: &PlanArgs) -> Result<(), CliError> {
    args.file.note_choice(ui, invocation)?;
    let options = UpOptions::default();
    let planner = Planner {
        command: DeployCommand {
            invocation,
            goal: Goal::Up,
            audience: ui.audience(false),
            options: &options,
        },
        file: &args.file,
        format: args.file.source.format(invocation)?,
        watch: None,
    };
    let draft = planner.read().await?;
    ui.draw_warnings(&draft.deployment.warnings)?;
    let deployment = draft.require_state()?;
    dry_run::print(ui, planner.plan(&invocation.api()?, deployment).await?)
}
