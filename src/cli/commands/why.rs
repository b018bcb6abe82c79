//! Implements the `mill why` command.

use clap::Args;

use crate::connection::ConnectionArgs;
use crate::error::CliError;
use crate::invocation::Invocation;
use crate::name_args::ProjectOption;
use crate::render::why::render;
use crate::ui::Ui;

/// Diagnose a service or task and suggest a fix
#[derive(Debug, Args)]
pub(crate) struct WhyArgs {
    /// The service or task: `web` or `shop/web`
    #[arg(value_name = "SERVICE")]
    name: String,

    #[command(flatten)]
    project: ProjectOption,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn run(ui: &mut Ui<'_>, invocation: &Invocation, args: &WhyArgs) -> Result<(), CliError> {
    let api = &invocation.api()?;
    let workload =
        crate::workload::find(api, invocation, &args.project.prefix(invocation, &args.name)?).await?;
    let why = api.why(&workload).await?;
    ui.answer_with_hints(&why, render)
}
