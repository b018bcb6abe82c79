//! Implements the `mill restart` command.

use clap::Args;

use super::compose::reload;
use super::config_file::SourceArgs;
use super::connection::ConnectionArgs;
use super::error::CliError;
use super::invocation::Invocation;
use super::names::ProjectOption;
use super::ui::Ui;
use super::{follow, workload};

/// Restart services, one replica at a time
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
    let workloads = match args.project.prefix_all(api, invocation, &args.names).await?.as_slice() {
        [] => workload::services(api, invocation, &[])
            .await?
            .into_iter()
            .map(|service| service.workload)
            .collect(),
        names => workload::find_all(api, invocation, names).await?,
    };
    for (index, workload) in workloads.iter().enumerate() {
        crate::target_line::announce(ui, Some(&workload.project))?;
        let files = SourceArgs::default().compose_files(invocation).ok();
        let deploy = match reload::begin(ui, invocation, files, workload, None).await? {
            Some(deploy) => deploy,
            None => api.restart(workload).await?,
        };
        follow::begun(ui, api, &deploy, args.detach && index + 1 == workloads.len()).await?;
    }
    Ok(())
}
