//! Implements the commands `mill compose start`, `stop`, `restart` and `kill`.

use std::time::Duration;

use clap::Args;
use mill_api::Api;
use mill_api::allocs::SIGNAL;
use mill_api::services::Service;
use mill_api::tasks::SignalRequest;
use mill_model::{Workload, WorkloadName};
use mill_project::cluster::deployed_spec;
use mill_project::subjects::containers::runs_again;

use super::Target;
use super::containers::{Containers, definition, state};
use crate::deploy::grace::GraceOption;
use crate::deploy::restart;
use crate::deploy::run_state::{self, RunOptions};
use crate::deploy::stop_hooks::StopHooks;
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::Ui;
use crate::ui::stderr::on_stderr;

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

    /// Don't restart the services that have `restart: true` for these in `depends_on`
    #[arg(long)]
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
    if names.is_empty() && !target.is_whole {
        names.extend(target.services.iter().filter(|it| it.is_selected).map(|it| it.key.clone()));
    }
    let services = startable(&api, target, &names, &args.services).await?;
    if services.is_empty() {
        let error = CliError::new(Exit::Failed, format!("{} has no container to start", target.project));
        return Err(error.hint("`mill compose up -d` creates them"));
    }
    let options = run_options(target, services, None);
    on_stderr(ui, async |ui| run_state::start(ui, &api, &options).await).await?;
    Ok(())
}

/// Lists the services among `names`, and the tasks that run again. `typed` are the names on the command line.
async fn startable(
    api: &Api,
    target: &Target<'_>,
    names: &[String],
    typed: &[String],
) -> Result<Vec<Service>, CliError> {
    let typed = target.names(typed)?;
    let meant = target.names(names)?;
    let Containers { spec, current, created, .. } = Containers::of(api, &target.project).await?;
    let Some(spec) = spec else { return Ok(vec![]) };
    let is_undeployed =
        |name: &&WorkloadName| definition(Some(&spec), name).is_none() && meant.contains(name);
    if let Some(name) = current.iter().map(|it| &it.workload.name).chain(&created).find(is_undeployed) {
        return Err(CliError::new(Exit::Failed, format!("{} can't be started", target.key(name)))
            .because("its deploy hasn't succeeded")
            .hint("run `mill compose up -d` again"));
    }

    let all = target.deployed(api, names).await?;

    let repeats_tasks =
        api.project_state(&target.project).await?.is_some_and(|state| !state.lacks_run_actions);
    let clean_task =
        target.invocation.environments().selected.as_ref().and_then(|it| it.clean_task.as_deref());
    let is_started = |service: &&Service| {
        let Some(task) = spec.tasks.iter().find(|task| task.name == service.workload.name) else {
            return true;
        };
        typed.contains(&task.name)
            || repeats_tasks && clean_task != Some(target.key(&task.name)) && runs_again(&spec, task, &all)
    };
    Ok(all.iter().filter(is_started).cloned().collect())
}

fn run_options(target: &Target<'_>, services: Vec<Service>, grace: Option<Duration>) -> RunOptions {
    let replicas = target.services.iter().map(|service| {
        (Workload { project: target.project.clone(), name: service.name.clone() }, service.replicas)
    });
    RunOptions { services, file_replicas: replicas.collect(), grace, detach: false }
}

pub(super) async fn stop(ui: &mut Ui<'_>, target: &Target<'_>, args: &StopArgs) -> Result<(), CliError> {
    let api = target.invocation.api()?;
    let hooks = StopHooks::find(&api, &target.project).await?;
    stop_named(ui, target, &args.services, args.grace.get()).await?;
    hooks.check(ui, args.grace.get()).await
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
    let mut names = args.services.clone();
    if !args.no_deps
        && let Some(spec) = deployed_spec(&api, &target.project).await?
    {
        let mut restarted = target.names(&names)?;
        while let Some(next) = spec.services.iter().find(|it| {
            !restarted.contains(&it.name) && it.restarts_with.iter().any(|name| restarted.contains(name))
        }) {
            restarted.push(next.name.clone());
            names.extend(target.workload(next.name.as_str()).map(|it| it.name.to_string()));
        }
    }

    let options =
        run_options(target, startable(&api, target, &names, &args.services).await?, args.grace.get());
    let files = target.files().ok();
    on_stderr(ui, async |ui| restart::run(ui, target.invocation, files.as_ref(), &options).await).await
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
