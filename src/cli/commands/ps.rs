//! Implements the `mill ps` command.

use std::time::Duration;

use clap::Args;
use mill_api::services::Service;
use mill_api::tasks::{Task, TaskQuery, TaskState};
use mill_model::ProjectName;

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::source::workload;
use crate::source::workload::ContainerQuery;
use crate::ui::{Align, Colour, Table, Terminal, Ui, age, render};

/// Number of ended tasks that are shown unless all are requested. It covers those that a user is likely to look for.
const ENDED_SHOWN: usize = 20;

/// List pending, running and recently finished tasks
///
/// The last 1,000 finished tasks are kept for a day with their exit codes and logs. Cron jobs are listed below them
/// with their last and next run; for JSON, use `mill services --json`.
///
/// In the directory of a deployed Compose file, lists that project's services and tasks. With SERVICE, `--quiet` or
/// `--format`, lists the project's containers as `mill compose ps` does.
#[derive(Debug, Args)]
pub(crate) struct PsArgs {
    /// List the containers of these services
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,

    /// Print only the IDs of the project's containers
    #[arg(short, long)]
    quiet: bool,

    /// Print the project's containers as `table`, `json`, or with a template such as `{{.Name}} {{.Status}}`
    #[arg(long)]
    format: Option<String>,

    /// Filter by project
    #[arg(short, long, value_name = "PROJECT", value_parser = crate::source::names::parse_project)]
    project: Option<ProjectName>,

    /// Show all finished tasks instead of the last 20, or also stopped containers
    #[arg(short, long)]
    all: bool,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

impl PsArgs {
    /// Returns the containers that are asked for, if the command stands for `mill compose ps`.
    pub(crate) async fn containers(
        &self,
        invocation: &Invocation,
    ) -> Result<Option<ContainerQuery>, CliError> {
        if !self.quiet && self.format.is_none() && self.services.is_empty() {
            return Ok(None);
        }
        // Scripts act on these IDs, so `--project` never means another project that begins with the name.
        let project = match invocation.project(self.project.as_ref()) {
            Some(project) => project.clone(),
            None => workload::project(&invocation.api()?, invocation, None).await?.name,
        };
        Ok(Some(ContainerQuery {
            project,
            services: self.services.clone(),
            all: self.all,
            quiet: self.quiet,
            format: self.format.clone(),
        }))
    }
}

pub(crate) async fn run(ui: &mut Ui<'_>, invocation: &Invocation, args: &PsArgs) -> Result<(), CliError> {
    let api = &invocation.api()?;
    let is_here = args.project.is_none() || invocation.environment().is_some();
    let here = if is_here && !ui.json { workload::of_compose_file(api, invocation).await? } else { None };
    let project = invocation
        .project(args.project.as_ref())
        .cloned()
        .or_else(|| Some(here.as_ref()?.first()?.workload.project.clone()));
    let query = TaskQuery { project: project.clone(), task: None, all: true };
    let mut tasks = api.tasks(&query).await?;
    let mut scheduled = if ui.json { vec![] } else { api.services().await? };
    let is_asked = |own: &ProjectName| project.as_ref().is_none_or(|asked| asked == own);
    scheduled.retain(|service| service.schedule.is_some() && is_asked(&service.workload.project));
    let schedules = render_schedules(&scheduled, &tasks, &ui.data_terminal);
    let hidden = if args.all { 0 } else { keep_latest(&mut tasks) };
    if let Some(here) = here {
        let gap = if tasks.is_empty() && scheduled.is_empty() { "" } else { "\n" };
        write!(ui.data, "{}{gap}", render::services::render(&here, &ui.data_terminal))?;
    } else if tasks.is_empty() && scheduled.is_empty() {
        ui.say("no tasks; `mill spawn` and `mill run` start them, `mill allocs` lists services' replicas")?;
    }
    if hidden > 0 {
        ui.say(&format!("{hidden} more have ended; `--all` lists them"))?;
    }
    let gap = if tasks.is_empty() || schedules.is_empty() { "" } else { "\n" };
    ui.answer(&tasks, |tasks, terminal| format!("{}{gap}{schedules}", render(tasks, terminal)))
}

/// Leaves out all but the latest of those that have ended; how many.
fn keep_latest(tasks: &mut Vec<Task>) -> usize {
    let before = tasks.len();
    let mut ended = 0;
    tasks.retain(|task| {
        ended += usize::from(task.state.is_over());
        !task.state.is_over() || ended <= ENDED_SHOWN
    });
    before - tasks.len()
}

const fn colour(state: TaskState) -> Colour {
    match state {
        TaskState::Succeeded => Colour::Green,
        TaskState::Waiting | TaskState::Running => Colour::Cyan,
        TaskState::Stopping | TaskState::Killed => Colour::Yellow,
        TaskState::Failed | TaskState::TimedOut => Colour::Red,
    }
}

pub(crate) fn render(tasks: &[Task], terminal: &Terminal) -> String {
    if tasks.is_empty() {
        return String::new();
    }
    let mut table = Table::new([
        ("TASK", Align::Left),
        ("OF", Align::Left),
        ("NODE", Align::Left),
        ("STATE", Align::Left),
        ("EXIT", Align::Right),
        ("ASKED", Align::Left),
        ("BY", Align::Left),
        ("REASON", Align::Left),
    ])
    .spare(&["BY", "NODE"]);
    for task in tasks {
        let by = match (&task.by, task.deploy) {
            (_, Some(deploy)) => format!("deploy #{deploy}"),
            (by, None) => by.clone().unwrap_or_default(),
        };
        table
            .row()
            .cell(task.id.to_string())
            .cell(task.workload.to_string())
            .cell(task.node.as_ref().map(ToString::to_string).unwrap_or_default())
            .painted(colour(task.state), state(task))
            .cell(task.exit_code.map(|code| code.to_string()).unwrap_or_default())
            .cell(age(task.asked_at, terminal.now))
            .cell(by)
            .cell(task.reason.clone().unwrap_or_default());
    }
    table.render(terminal)
}

/// `runs` has the last run of each.
fn render_schedules(tasks: &[Service], runs: &[Task], terminal: &Terminal) -> String {
    if tasks.is_empty() {
        return String::new();
    }
    let mut table =
        Table::new(["SCHEDULED", "TIMES", "LAST RUN", "NEXT RUN"].map(|title| (title, Align::Left)));
    for (task, schedule) in tasks.iter().filter_map(|task| Some((task, task.schedule.as_ref()?))) {
        let last = runs.iter().find(|run| Some(&run.id) == schedule.last_run.as_ref());
        let next = schedule.next_run.map(|next| match next.since(terminal.now).as_secs() {
            0 => "due".to_owned(),
            seconds @ 1..60 => format!("in {seconds}s"),
            seconds => format!("in {}", humantime::format_duration(Duration::from_secs(seconds / 60 * 60))),
        });
        table
            .row()
            .cell(task.workload.to_string())
            .cell(format!("{} {}", schedule.expression, schedule.time_zone))
            .cell(
                last.map(|run| format!("{}, {}", age(run.asked_at, terminal.now), state(run)))
                    .unwrap_or_default(),
            )
            .cell(next.unwrap_or_default());
    }
    table.render(terminal)
}

/// In a word; of one that waits, for what.
fn state(task: &Task) -> String {
    match task.state {
        TaskState::Waiting => match task.pulling.as_ref().and_then(mill_api::Pulling::percent) {
            Some(percent) => format!("{} {percent}%", task.phase),
            None => task.phase.to_string(),
        },
        state => state.as_str().to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{fixtures, golden};

    #[test]
    fn tasks_show_how_they_are_and_how_they_ended() {
        golden::check("ps", &render(&fixtures::tasks(), &fixtures::terminal()));
    }

    #[test]
    fn only_the_latest_ended_ones_are_shown() {
        let ended = fixtures::tasks().into_iter().find(|task| task.state.is_over()).unwrap();
        let mut tasks = vec![ended; ENDED_SHOWN + 7];
        tasks.extend(fixtures::tasks().into_iter().filter(|task| !task.state.is_over()));
        let all = tasks.len();
        assert_eq!((keep_latest(&mut tasks), tasks.len()), (7, all - 7));
    }
}
