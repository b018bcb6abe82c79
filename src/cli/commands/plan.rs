//! Implements the `mill plan` command.

use clap::Args;

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::deploy::UpOptions;
use crate::deploy::intent::{Goal, Intent};
use crate::deploy::planner::Planner;
use crate::deploy::policy::Audience;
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
        intent: Intent { invocation, goal: Goal::Up, audience: Audience::of(ui, false), options: &options },
        file: &args.file,
        format: args.file.source.format(invocation)?,
        watch: None,
    };
    let mut deployment = planner.read().await?;
    deployment.draw_warnings(ui)?;
    deployment.require_state()?;
    planner.plan(&invocation.api()?, deployment).await?.print(ui)
}
