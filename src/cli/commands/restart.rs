//! Implements the `mill restart` command.

use clap::Args;

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::deploy::restart;
use crate::deploy::run_state::RunOptions;
use crate::error::CliError;
use crate::source::SourceArgs;
use crate::source::name_args::ProjectOption;
use crate::ui::Ui;

/// Restart services, one replica of each at a time
///
/// Replaces each replica with a new one of the same version. As in a deploy, the old replica stops when the new one is
/// healthy. For a Compose service, the old replica stops first, and the new one inherits its writable layer and
/// anonymous volumes. In the directory that it was deployed from, edits of its mounted files are uploaded.
#[derive(Debug, Args)]
pub(crate) struct RestartArgs {
    /// Service names: `web` or `shop/web` (default: all services in the current directory's config file)
    #[arg(value_name = "SERVICE")]
    names: Vec<String>,

    /// Return when the last restart has started. Follow it with `mill deploy --attach N`
    #[arg(short, long)]
    detach: bool,

    #[command(flatten)]
    project: ProjectOption,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn run(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    args: &RestartArgs,
) -> Result<(), CliError> {
    let api = &invocation.api()?;
    let services = args.project.services(api, invocation, &args.names).await?;
    // A service that was scaled to 0 stays so.
    let file_replicas = services.iter().map(|service| (service.workload.clone(), 0)).collect();
    let options = RunOptions { services, file_replicas, grace: None, detach: args.detach };
    let files = SourceArgs::default().compose_files(invocation).ok();
    restart::run(ui, invocation, files.as_ref(), &options).await
}
