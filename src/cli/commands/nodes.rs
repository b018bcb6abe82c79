//! Implements the `mill nodes` command.

use clap::Args;

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::ui::Ui;
use crate::ui::render::nodes::render;

/// List nodes with their capacity, reservations and usage
#[derive(Debug, Args)]
pub(crate) struct NodesArgs {
    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn run(ui: &mut Ui<'_>, invocation: &Invocation) -> Result<(), CliError> {
    let api = &invocation.api()?;
    let nodes = api.nodes().await?;
    invocation.connection().learn(&nodes);
    ui.answer(&nodes, |nodes, terminal| render(nodes, terminal))
}
