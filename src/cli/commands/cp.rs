//! Implements the `mill cp` command.

use clap::Args;

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::interactive::copy::{CopyPaths, Replicas, copy};
use crate::source::name_args::ProjectOption;
use crate::ui::Ui;

/// Copy files between a container and this machine
///
/// One argument is `SERVICE:PATH` or `ALLOC:PATH`; the path may be inside a volume. The other is a local path, or `-`
/// for a tar archive on stdin or stdout. If the destination is an existing directory, the source is copied into it. End
/// the source with `/.` to copy only its contents. No tools are required in the image.
/// Files can also be copied from a Compose service that has exited or was stopped.
#[derive(Debug, Args)]
pub(crate) struct CpArgs {
    #[command(flatten)]
    paths: CopyPaths,

    #[command(flatten)]
    project: ProjectOption,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn run(ui: &mut Ui<'_>, invocation: &Invocation, args: &CpArgs) -> Result<(), CliError> {
    let api = &invocation.api()?;
    let find = async |name: &str| {
        Ok(Replicas { first: args.project.qualify(api, invocation, name).await?, others: vec![] })
    };
    copy(ui, api, &args.paths, find).await
}
