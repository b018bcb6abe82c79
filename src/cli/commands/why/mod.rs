//! Implements the `mill why` command.

mod node;

use clap::Args;

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::source::name_args::ProjectOption;
use crate::ui::Ui;
use crate::ui::render::why::render;

/// Diagnose a service, a task or a node, and suggest a fix
#[derive(Debug, Args)]
pub(crate) struct WhyArgs {
    /// The service or task, such as `web` or `shop/web`, or a node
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
        match crate::source::workload::find(api, invocation, &args.project.prefix(invocation, &args.name)?)
            .await
        {
            Ok(workload) => workload,
            Err(error) => {
                let Ok(Some(why)) = node::explain(api, &args.name).await else { return Err(error) };
                return ui.answer_with_hints(&why, node::render);
            }
        };
    let why = api.why(&workload).await?;
    ui.answer_with_hints(&why, render)
}
