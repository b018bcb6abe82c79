//! Implements the `mill spawn` command.

use clap::Args;
use mill_api::Api;
use mill_api::allocs::WorkloadKind;
use mill_api::names::NameIndex;
use mill_api::tasks::SpawnRequest;
use mill_model::{ImageRef, Workload};

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::interactive::attach;
use crate::interactive::exec::task_input::InputMode;
use crate::interactive::tasks::{ChangeArgs, announce, begin, spawned};
use crate::source::name_args::ProjectOption;
use crate::ui::Ui;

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
    let Workload { project, name } =
        find(api, &args.project.qualify(api, invocation, &args.name).await?).await?;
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
