//! Implements the `mill spawn` command.

use std::collections::BTreeMap;

use clap::Args;
use mill_api::Api;
use mill_api::allocs::WorkloadKind;
use mill_api::names::NameIndex;
use mill_api::tasks::{SpawnRequest, Task};
use mill_model::{ImageRef, Workload};

use super::attach;
use super::connection::ConnectionArgs;
use super::error::CliError;
use super::exec::task_input::InputMode;
use super::invocation::Invocation;
use super::names::ProjectOption;
use super::ui::Ui;

/// Run a task defined in a deployed project
///
/// Runs the task once with its deployed settings and any overrides, and prints its ID. The task is never restarted.
/// With `--wait`, forwards piped stdin, streams the output, and returns the task's exit code, or 125 if Mill itself
/// fails.
#[derive(Debug, Args)]
#[command(
    mut_arg("environment", crate::connection::long_environment),
    after_help = "Examples:\n  mill spawn migrate\n  mill spawn shop/migrate --wait -- --to v2\n  mill spawn report -e DAY=2026-11-22 --memory 1G --timeout 2h"
)]
pub(crate) struct SpawnArgs {
    /// Task name: `migrate` or `shop/migrate`
    #[arg(value_name = "TASK")]
    name: String,

    /// Override the task's command
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "ARGS")]
    command: Vec<String>,

    /// Stream the task's output and wait for it to finish
    #[arg(short, long)]
    wait: bool,

    /// Override the task's image
    #[arg(long, value_name = "IMAGE")]
    image: Option<ImageRef>,

    #[command(flatten)]
    changes: ChangeArgs,

    #[command(flatten)]
    project: ProjectOption,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

/// Options that `spawn` and `run` share.
#[derive(Debug, Default, Args)]
pub(crate) struct ChangeArgs {
    /// Set an environment variable. `${secret(NAME)}` inserts a secret, and `$$` is a literal dollar sign
    #[arg(short, long, value_name = "NAME=VALUE", value_parser = variable)]
    env: Vec<(String, String)>,

    /// CPU limit and reservation, in cores
    #[arg(long, value_name = "CORES")]
    cpu: Option<f64>,

    /// Memory limit and reservation, such as 512M
    #[arg(short, long, value_name = "SIZE")]
    memory: Option<String>,

    /// Stop the task and mark it failed after this duration, such as 10m (1h if no timeout is set)
    #[arg(long, value_name = "TIME")]
    timeout: Option<String>,

    /// Override the image's entrypoint
    #[arg(long, value_name = "PROGRAM")]
    entrypoint: Option<String>,

    /// User to run as: `user` or `user:group`, by name or ID
    #[arg(short, long, value_name = "USER")]
    user: Option<String>,

    /// Working directory inside the container
    #[arg(long, value_name = "PATH")]
    workdir: Option<String>,

    /// Add a Linux capability, such as NET_RAW
    #[arg(long, value_name = "CAPABILITY")]
    cap_add: Vec<String>,
}

fn variable(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

impl ChangeArgs {
    /// Returns the request without its target.
    pub(crate) fn request(&self, command: &[String]) -> SpawnRequest {
        SpawnRequest {
            command: (!command.is_empty()).then(|| command.to_vec()),
            entrypoint: self.entrypoint.clone().map(|program| vec![program]),
            env: self.env.iter().cloned().collect::<BTreeMap<_, _>>(),
            cpu: self.cpu,
            memory: self.memory.clone(),
            timeout: self.timeout.clone(),
            user: self.user.clone(),
            workdir: self.workdir.clone(),
            cap_add: self.cap_add.clone(),
            ..SpawnRequest::default()
        }
    }
}

pub(crate) async fn run(ui: &mut Ui<'_>, invocation: &Invocation, args: &SpawnArgs) -> Result<(), CliError> {
    let api = &invocation.api()?;
    match args.wait {
        true => spawn(ui, api, invocation, args).await.map_err(attach::of_mill),
        false => spawn(ui, api, invocation, args).await,
    }
}

async fn spawn(
    ui: &mut Ui<'_>,
    api: &Api,
    invocation: &Invocation,
    args: &SpawnArgs,
) -> Result<(), CliError> {
    let Workload { project, name } = find(api, &args.project.prefix(invocation, &args.name)?).await?;
    let request = SpawnRequest {
        project: Some(project),
        task: Some(name),
        image: args.image.clone(),
        ..args.changes.request(&args.command)
    };
    let input = if args.wait { InputMode::detect() } else { InputMode::Closed };
    announce(ui, &request, args.wait)?;
    let task = begin(ui, api, &input.apply(request)).await?;
    match args.wait {
        true => attach::to_the_end(ui, api, task, input).await,
        false => spawned(ui, &task),
    }
}

/// Prints the task's cluster and project, unless a script reads the container's stderr.
pub(crate) fn announce(ui: &mut Ui<'_>, request: &SpawnRequest, is_attached: bool) -> Result<(), CliError> {
    if is_attached && ui.talk_terminal.width.is_none() {
        return Ok(());
    }
    crate::target_line::announce(ui, request.project.as_ref())
}

/// Has a task run, and passes on what its user should know.
pub(crate) async fn begin(ui: &mut Ui<'_>, api: &Api, request: &SpawnRequest) -> Result<Task, CliError> {
    let task = api.spawn(request).await?;
    for warning in &task.warnings {
        ui.say(&format!("warning: {}", warning.message))?;
    }
    Ok(task)
}

/// Its id, alone: for scripts.
pub(crate) fn spawned(ui: &mut Ui<'_>, task: &Task) -> Result<(), CliError> {
    if let (Some(reason), false) = (&task.reason, ui.json) {
        ui.say(&format!("{} waits: {reason}", task.id))?;
    }
    ui.answer(task, |task, _| format!("{}\n", task.id))
}

/// The task called so; a service only if there is no such task.
async fn find(api: &Api, name: &str) -> Result<Workload, CliError> {
    let services = api.services().await?;
    let of = |kind: Option<WorkloadKind>| {
        let of_kind = services.iter().filter(|service| kind.is_none_or(|kind| service.kind == kind));
        of_kind.map(|service| service.workload.clone()).collect()
    };
    let tasks = NameIndex { workloads: of(Some(WorkloadKind::Task)), ..NameIndex::default() };
    let all = NameIndex { workloads: of(None), ..NameIndex::default() };
    Ok(tasks.workload(name).or_else(|error| all.workload(name).map_err(|_| error))?)
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use crate::{Cli, Command};

    #[test]
    fn what_follows_the_task_is_the_tasks_own() {
        let line = "mill spawn shop/migrate -w -e A=1=2 -e B= --cpu 0.5 -m 64M --cap-add NET_RAW --cap-add SYS_TIME -- --to v2 --json";
        let Command::Spawn(args) = Cli::try_parse_from(line.split(' ')).unwrap().command else { panic!() };
        let request = args.changes.request(&args.command);
        assert_eq!(request.command.unwrap(), ["--to", "v2", "--json"]);
        assert_eq!((request.env["A"].as_str(), request.env["B"].as_str()), ("1=2", ""));
        assert_eq!((request.cpu, request.memory.as_deref(), args.wait), (Some(0.5), Some("64M"), true));
        assert_eq!(request.cap_add, ["NET_RAW", "SYS_TIME"]);
        assert!(!args.reach.json);
        assert!(Cli::try_parse_from(["mill", "spawn", "x", "-e", "A"]).is_err());
    }
}
