//! Implements the `mill restart` command.

use clap::Args;
use mill_api::Api;

use super::connection::ConnectionArgs;
use super::error::CliError;
use super::ui::Ui;
use super::{follow, workload};

/// Replace a service's replicas by new ones of the same version
///
/// As a deploy does it: one after the other, the new one healthy before the old one stops. A replica of a Compose service stops
/// first, and its successor gets its writable layer and anonymous volumes.
#[derive(Debug, Args)]
pub(crate) struct RestartArgs {
    /// The services, `web` or `shop/web`; by default all of the file here
    #[arg(value_name = "SERVICE")]
    names: Vec<String>,

    /// Return once the last has begun; `mill deploy --attach N` follows it
    #[arg(short, long)]
    detach: bool,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn run(ui: &mut Ui<'_>, api: &Api, args: &RestartArgs) -> Result<(), CliError> {
    let workloads = match args.names.as_slice() {
        [] => workload::services(api, &[]).await?.into_iter().map(|service| service.workload).collect(),
        names => workload::find_all(api, names).await?,
    };
    for (index, workload) in workloads.iter().enumerate() {
        let deploy = api.restart(workload).await?;
        follow::begun(ui, api, &deploy, args.detach && index + 1 == workloads.len()).await?;
    }
    Ok(())
}
