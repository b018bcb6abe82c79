//! Implements the commands `mill compose start`, `stop`, `restart` and `kill`.

use std::time::Duration;

use clap::Args;
use mill_api::Api;
use mill_api::allocs::SIGNAL;
use mill_api::services::Service;
use mill_api::tasks::SignalRequest;

use super::containers::{Containers, state};
use super::{Target, on_stderr, reload};
use crate::error::CliError;
use crate::exit::Exit;
use crate::follow;
use crate::readiness::{self, Patience};
use crate::stop::{GraceOption, stop_all};
use crate::ui::Ui;

/// Start stopped and exited containers
#[derive(Debug, Args)]
pub(super) struct StartArgs {
    /// Services to start, with their dependencies (default: all)
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

/// Stop containers, and keep their files
#[derive(Debug, Args)]
pub(super) struct StopArgs {
    /// Services to stop (default: all)
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,

    #[command(flatten)]
    grace: GraceOption,
}

/// Restart containers
#[derive(Debug, Args)]
pub(super) struct RestartArgs {
    /// Services to restart (default: all)
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,

    #[command(flatten)]
    grace: GraceOption,

    /// Ignored: only the named services are restarted
    #[arg(long, hide = true)]
    no_deps: bool,
}

/// Kill containers, or send them a signal
#[derive(Debug, Args)]
pub(super) struct KillArgs {
    /// Services to kill (default: all)
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,

    /// Signal to send. After SIGKILL the services stay stopped
    #[arg(short, long, default_value = "SIGKILL")]
    signal: String,
}

pub(super) async fn start(ui: &mut Ui<'_>, target: &Target<'_>, args: &StartArgs) -> Result<(), CliError> {
    let api = target.invocation.api()?;
    let mut names = args.services.clone();
    // Dependencies come first in the list, so one pass from its end finds them all.
    for service in target.services.iter().rev() {
        if names.iter().any(|name| *name == service.key || name == service.name.as_str()) {
            names.extend(service.dependencies.iter().map(|needed| needed.key.clone()));
        }
    }
    let services = target.deployed_services(&api, &names).await?;
    if services.is_empty() {
        let error = CliError::new(Exit::Failed, format!("{} has no container to start", target.project));
        return Err(error.hint("`mill compose up -d` creates them"));
    }
    let containers = Containers::of(&api, &target.project).await?.current;
    for service in &services {
        if containers.iter().all(|it| it.workload != service.workload || state(it) == "exited") {
            wait_for_dependencies(ui, &api, target, service.workload.name.as_str()).await?;
            start_again(ui, &api, target, service).await?;
        }
    }
    Ok(())
}

/// Waits for the dependencies of a service that have `condition: service_healthy`.
pub(super) async fn wait_for_dependencies(
    ui: &mut Ui<'_>,
    api: &Api,
    target: &Target<'_>,
    service: &str,
) -> Result<(), CliError> {
    let dependencies =
        target.summary(&target.workload(service)?.name).into_iter().flat_map(|it| &it.dependencies);
    let healthy: Vec<_> =
        dependencies.filter(|it| it.must_be_healthy).filter_map(|it| target.workload(&it.key).ok()).collect();
    readiness::wait(ui, api, &healthy, Patience { timeout: None, fails_if_unhealthy: true }).await
}

/// Restarts a service. A stopped one gets the number of replicas that its file gives.
async fn start_again(
    ui: &mut Ui<'_>,
    api: &Api,
    target: &Target<'_>,
    service: &Service,
) -> Result<(), CliError> {
    let deploy = match (service.wanted, target.summary(&service.workload.name).map_or(1, |it| it.replicas)) {
        (0, 0) => return Ok(()),
        (0, replicas) => api.scale(&service.workload, replicas).await?,
        _ => api.restart(&service.workload).await?,
    };
    on_stderr(ui, async |ui| follow::begun(ui, api, &deploy, false).await).await
}

pub(super) async fn stop(ui: &mut Ui<'_>, target: &Target<'_>, args: &StopArgs) -> Result<(), CliError> {
    stop_named(ui, target, &args.services, args.grace.get()).await
}

pub(super) async fn stop_named(
    ui: &mut Ui<'_>,
    target: &Target<'_>,
    names: &[String],
    grace: Option<Duration>,
) -> Result<(), CliError> {
    let api = target.invocation.api()?;
    let services = target.deployed_services(&api, names).await?;
    on_stderr(ui, async |ui| stop_all(ui, &api, &services, grace).await).await
}

pub(super) async fn restart(
    ui: &mut Ui<'_>,
    target: &Target<'_>,
    args: &RestartArgs,
) -> Result<(), CliError> {
    let api = target.invocation.api()?;
    for service in target.deployed_services(&api, &args.services).await? {
        let files = target.files().ok().filter(|_| service.wanted > 0);
        if let Some(deploy) =
            reload::begin(ui, target.invocation, files, &service.workload, args.grace.get()).await?
        {
            on_stderr(ui, async |ui| follow::begun(ui, &api, &deploy, false).await).await?;
            continue;
        }
        let Some(grace) = args.grace.get().filter(|_| service.wanted > 0) else {
            start_again(ui, &api, target, &service).await?;
            continue;
        };
        let stop_and_start = async |ui: &mut Ui<'_>| {
            stop_all(ui, &api, std::slice::from_ref(&service), Some(grace)).await?;
            follow::begun(ui, &api, &api.scale(&service.workload, service.wanted).await?, false).await
        };
        on_stderr(ui, stop_and_start).await?;
    }
    Ok(())
}

pub(super) async fn kill(ui: &mut Ui<'_>, target: &Target<'_>, args: &KillArgs) -> Result<(), CliError> {
    if matches!(args.signal.to_uppercase().as_str(), "SIGKILL" | "KILL" | "9") {
        return stop_named(ui, target, &args.services, Some(Duration::ZERO)).await;
    }
    let api = target.invocation.api()?;
    let services = target.deployed(&api, &args.services).await?;
    for alloc in Containers::of(&api, &target.project).await?.current {
        if state(&alloc) == "running" && services.iter().any(|service| service.workload == alloc.workload) {
            api.call(SIGNAL, &alloc.id.to_string(), &SignalRequest { signal: args.signal.clone() }).await?;
            ui.say(&format!("{} was sent {}", alloc.id, args.signal))?;
        }
    }
    Ok(())
}
