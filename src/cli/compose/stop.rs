//! Implements the commands `mill compose start`, `stop`, `restart` and `kill`.

use std::time::Duration;

use clap::Args;
use mill_api::allocs::SIGNAL;
use mill_api::services::Service;
use mill_api::tasks::SignalRequest;
use mill_model::Workload;

use super::containers::{Containers, state};
use super::{Target, on_stderr};
use crate::error::CliError;
use crate::exit::Exit;
use crate::project::run_state::{self, RunOptions};
use crate::stop::GraceOption;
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
    let options = run_options(target, services, None);
    on_stderr(ui, async |ui| run_state::start(ui, &api, &options).await).await?;
    Ok(())
}

fn run_options(target: &Target<'_>, services: Vec<Service>, grace: Option<Duration>) -> RunOptions {
    let replicas = target.services.iter().map(|service| {
        (Workload { project: target.project.clone(), name: service.name.clone() }, service.replicas)
    });
    RunOptions { services, file_replicas: replicas.collect(), grace, detach: false }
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
    let options = run_options(target, target.deployed_services(&api, names).await?, grace);
    on_stderr(ui, async |ui| run_state::stop(ui, &api, &options).await).await
}

pub(super) async fn restart(
    ui: &mut Ui<'_>,
    target: &Target<'_>,
    args: &RestartArgs,
) -> Result<(), CliError> {
    let api = target.invocation.api()?;
    let options =
        run_options(target, target.deployed_services(&api, &args.services).await?, args.grace.get());
    let files = target.files().ok();
    on_stderr(ui, async |ui| run_state::restart(ui, target.invocation, files.as_ref(), &options).await).await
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
