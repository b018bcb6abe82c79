//! Implements the `mill kill` command.

use clap::Args;
use mill_api::allocs::{SIGNAL, WorkloadKind};
use mill_api::names::in_mill;
use mill_api::tasks::{SignalRequest, Task, TaskState};
use mill_api::{Api, ClientError};

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::exit::Exit;
use crate::source::name_args::ProjectOption;
use crate::source::workload;
use crate::ui::Ui;

/// Stop tasks or send them a signal
///
/// Sends each task its stop signal, then SIGKILL after its grace period. A task that isn't scheduled yet is cancelled.
/// With `--signal`, only that signal is sent, and the task may keep running. A service's name then means all
/// of its running replicas.
#[derive(Debug, Args)]
pub(crate) struct KillArgs {
    /// Task IDs from `mill ps`, such as `migrate-7k2f`, or unique prefixes
    #[arg(required = true, value_name = "TASK")]
    names: Vec<String>,

    /// Only send this signal: `HUP`, `USR1`, `9`
    #[arg(long, short, value_name = "SIGNAL")]
    signal: Option<String>,

    #[command(flatten)]
    project: ProjectOption,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn run(ui: &mut Ui<'_>, invocation: &Invocation, args: &KillArgs) -> Result<(), CliError> {
    let api = &invocation.api()?;
    let mut failed: Option<CliError> = None;
    let mut killed = vec![];
    for name in &args.names {
        let name = &args.project.qualify(api, invocation, name).await?;
        let asked = match &args.signal {
            None => api.kill(name).await,
            Some(signal) => api.signal(name, &SignalRequest { signal: signal.clone() }).await,
        };
        match asked {
            Ok(task) => killed.push(task),
            Err(error) => {
                if let Some(signal) = &args.signal
                    && matches!(error, ClientError::Refused(_))
                    && signal_service(ui, api, invocation, name, signal).await?
                {
                    continue;
                }
                let error = CliError::from(error);
                if let Some(before) = failed.replace(error) {
                    ui.say(&format!("error: {}", before.message))?;
                }
            }
        }
    }
    if !killed.is_empty() {
        let line = |task: &Task| match &args.signal {
            None => line(task),
            Some(signal) => format!("{} was sent {signal}\n", task.id),
        };
        ui.answer(&killed, |tasks, _| tasks.iter().map(line).collect())?;
    }
    failed.map_or(Ok(()), |error| Err(CliError { exit: worst(error.exit), ..error }))
}

/// Sends a signal to the running replicas of the service with exactly this name. Returns false if no such replica exists.
async fn signal_service(
    ui: &mut Ui<'_>,
    api: &Api,
    invocation: &Invocation,
    name: &str,
    signal: &str,
) -> Result<bool, CliError> {
    let Ok(service) = workload::find(api, invocation, name).await else { return Ok(false) };
    if ![service.to_string(), service.name.to_string()].contains(&in_mill(name)) {
        return Ok(false);
    }
    let mut replicas = workload::running(api, &service).await?;
    replicas.retain(|alloc| alloc.kind == WorkloadKind::Service);
    for alloc in &replicas {
        api.call(SIGNAL, &alloc.id.to_string(), &SignalRequest { signal: signal.to_owned() }).await?;
        ui.say(&format!("{} was sent {signal}", alloc.id))?;
    }
    Ok(!replicas.is_empty())
}

const fn worst(exit: Exit) -> Exit {
    match exit {
        Exit::Ok => Exit::Failed,
        other => other,
    }
}

fn line(task: &Task) -> String {
    let id = &task.id;
    match task.state {
        TaskState::Stopping | TaskState::Waiting | TaskState::Running => format!("{id} is being stopped\n"),
        state => format!("{id} {}\n", state.as_str()),
    }
}
