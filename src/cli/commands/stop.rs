//! Implements the `mill stop` and `mill start` commands.

use clap::Args;
use mill_model::Workload;

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::deploy::grace::GraceOption;
use crate::deploy::readiness::{self, Patience};
use crate::deploy::run_state::{self, RunOptions};
use crate::error::CliError;
use crate::source::name_args::ProjectOption;
use crate::source::spec_here;
use crate::ui::Ui;

/// Stop services, keeping their config and volumes
///
/// Services stop before their dependencies. `mill start` or the next deploy starts them again.
#[derive(Debug, Args)]
pub(crate) struct StopArgs {
    /// Service names: `web` or `shop/web` (default: all services in the current directory's config file)
    #[arg(value_name = "SERVICE")]
    names: Vec<String>,

    #[command(flatten)]
    grace: GraceOption,

    #[command(flatten)]
    project: ProjectOption,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

/// Start stopped services
///
/// Each gets the number of replicas that it had, after its dependencies. Changes in the file aren't deployed.
#[derive(Debug, Args)]
pub(crate) struct StartArgs {
    /// Service names: `web` or `shop/web` (default: all services in the current directory's config file)
    #[arg(value_name = "SERVICE")]
    names: Vec<String>,

    #[command(flatten)]
    project: ProjectOption,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn stop(ui: &mut Ui<'_>, invocation: &Invocation, args: &StopArgs) -> Result<(), CliError> {
    let api = &invocation.api()?;
    let services = args.project.services(api, invocation, &args.names).await?;
    run_state::stop(ui, api, &RunOptions { services, grace: args.grace.get(), ..RunOptions::default() }).await
}

pub(crate) async fn start(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    args: &StartArgs,
) -> Result<(), CliError> {
    let api = &invocation.api()?;
    let mut options = RunOptions {
        services: args.project.services(api, invocation, &args.names).await?,
        ..RunOptions::default()
    };
    if let Ok(file) = spec_here(invocation).await {
        let least = u32::from(!args.names.is_empty());
        for spec in file.services {
            let workload = Workload { project: file.name.clone(), name: spec.name };
            options.file_replicas.insert(workload, spec.replicas.max(least));
        }
    }
    let started = run_state::start(ui, api, &options).await?;
    readiness::wait(ui, api, &started, Patience::default()).await
}
