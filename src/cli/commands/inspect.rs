//! Implements the `mill inspect` command.

use clap::Args;

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::source::name_args::ProjectOption;
use crate::ui::Ui;
use crate::ui::render::inspect::render;

/// Show detailed information about an object
///
/// Accepts the name or name prefix of a service or task (`web`, `shop/web`), an alloc or task run (`web-7k2f`), a
/// project, a deploy (`#14`), a node, a secret, a token, a registry or an actor (`daemon/http`). Secret values aren't
/// shown. If a name is ambiguous, add the object's kind: `secret:web`.
#[derive(Debug, Args)]
pub(crate) struct InspectArgs {
    /// Name of the object
    name: String,

    #[command(flatten)]
    project: ProjectOption,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn run(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    args: &InspectArgs,
) -> Result<(), CliError> {
    let api = &invocation.api()?;
    let inspected = api.inspect(&args.project.qualify(api, invocation, &args.name).await?).await?;
    ui.answer(&inspected, render)
}
