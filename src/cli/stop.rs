//! Implements the `mill stop` and `mill start` commands.

use std::time::Duration;

use clap::Args;
use mill_api::Api;
use mill_api::deploys::{SCALE, ScaleRequest};
use mill_api::services::Service;

use super::config_file::spec_here;
use super::connection::ConnectionArgs;
use super::error::CliError;
use super::invocation::Invocation;
use super::names::ProjectOption;
use super::readiness::{self, Patience};
use super::ui::Ui;
use super::{follow, workload};

/// Stop services, keeping their config and volumes
///
/// Scales the services to 0 in reverse dependency order. `mill start` or the next deploy starts them again.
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

/// The option of commands that stop containers.
#[derive(Debug, Default, Clone, Copy, Args)]
pub(crate) struct GraceOption {
    /// Seconds from the stop signal to SIGKILL (default: the service's grace period)
    #[arg(short, long, value_name = "SECONDS")]
    timeout: Option<u32>,
}

impl GraceOption {
    pub(super) fn get(self) -> Option<Duration> {
        self.timeout.map(|seconds| Duration::from_secs(seconds.into()))
    }
}

/// Start stopped services
///
/// Uses the replica count from the current directory's config file, or 1 without one. Other changes in the file aren't
/// deployed.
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
    let services =
        workload::services(api, invocation, &args.project.prefix_all(api, invocation, &args.names).await?)
            .await?;
    stop_all(ui, api, &services, args.grace.get()).await
}

/// Stops services, the last one first.
pub(super) async fn stop_all(
    ui: &mut Ui<'_>,
    api: &Api,
    services: &[Service],
    grace: Option<Duration>,
) -> Result<(), CliError> {
    for Service { workload, wanted, .. } in services.iter().rev() {
        crate::target_line::announce(ui, Some(&workload.project))?;
        if *wanted == 0 {
            ui.say(&format!("{workload} is stopped already"))?;
            continue;
        }
        let deploy = api.call(SCALE, workload, &ScaleRequest { replicas: 0, grace }).await?;
        follow::begun(ui, api, &deploy, false).await?;
    }
    Ok(())
}

pub(crate) async fn start(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    args: &StartArgs,
) -> Result<(), CliError> {
    let api = &invocation.api()?;
    let file = spec_here(invocation).ok();
    for service in
        workload::services(api, invocation, &args.project.prefix_all(api, invocation, &args.names).await?)
            .await?
    {
        let workload = &service.workload;
        crate::target_line::announce(ui, Some(&workload.project))?;
        let in_file = file
            .iter()
            .filter(|file| file.name == workload.project)
            .flat_map(|file| &file.services)
            .find(|spec| spec.name == workload.name);
        let least = u32::from(!args.names.is_empty());
        match (service.wanted, in_file.map_or(1, |spec| spec.replicas).max(least)) {
            (0, 0) => {}
            (0, replicas) => {
                follow::begun(ui, api, &api.scale(workload, replicas).await?, false).await?;
                readiness::wait(ui, api, std::slice::from_ref(workload), Patience::default()).await?;
            }
            _ => ui.say(&format!("{workload} isn't stopped"))?,
        }
    }
    Ok(())
}
