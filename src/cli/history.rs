//! Implements the `mill history` command.

use std::time::Duration;

use clap::Args;
use mill_api::Api;
use mill_api::deploys::{Action, DeployState};
use mill_api::projects::HistoryEntry;

use super::connection::ConnectionArgs;
use super::error::CliError;
use super::ui::{Align, Colour, Table, Terminal, Ui, age, duration, image};

/// List a project's deploys, newest first
///
/// Use `mill rollback --to N` to roll back to one of them.
#[derive(Debug, Args)]
pub(crate) struct HistoryArgs {
    /// Project name (default: the current directory's project, or the cluster's only project)
    project: Option<String>,

    /// Project name, as an option
    #[arg(long = "project", value_name = "NAME", conflicts_with = "project")]
    project_option: Option<String>,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn run(ui: &mut Ui<'_>, api: &Api, args: &HistoryArgs) -> Result<(), CliError> {
    let project =
        super::workload::project(api, args.project.as_deref().or(args.project_option.as_deref())).await?;
    let history = api.history(&project.name).await?;
    ui.answer(&history, |history, terminal| render(history, terminal))
}

pub(crate) fn colour(state: DeployState) -> Colour {
    match state {
        DeployState::Succeeded => Colour::Green,
        DeployState::Failed => Colour::Red,
        DeployState::RollingBack => Colour::Yellow,
        DeployState::Queued | DeployState::Running => Colour::Cyan,
        DeployState::Cancelled | DeployState::Replaced => Colour::Grey,
    }
}

fn render(history: &[HistoryEntry], terminal: &Terminal) -> String {
    table(history.iter().map(|entry| ("", entry)), terminal)
}

/// Renders deploys with the names of their projects.
pub(super) fn table<'a>(
    history: impl Iterator<Item = (&'a str, &'a HistoryEntry)>,
    terminal: &Terminal,
) -> String {
    let mut table = Table::new([
        ("DEPLOY", Align::Right),
        ("PROJECT", Align::Left),
        ("WHAT", Align::Left),
        ("STATE", Align::Left),
        ("WHEN", Align::Left),
        ("TOOK", Align::Right),
        ("BY", Align::Left),
        ("IMAGES", Align::Left),
        ("REASON", Align::Left),
    ])
    .spare(&["BY", "TOOK", "IMAGES"]);
    for (project, entry) in history {
        let what = match &entry.action {
            Action::Deploy => "deploy".to_owned(),
            Action::Rollback { to } => format!("rollback to #{to}"),
            Action::Scale { service, replicas } => format!("scale {service} to {replicas}"),
            Action::Restart { service } => format!("restart {service}"),
            Action::Undeploy => "undeploy".to_owned(),
            Action::Roll { secret } => format!("roll {secret}"),
        };
        let current = if entry.current { " (current)" } else { "" };
        let images: Vec<String> = entry.images.values().map(image).collect();
        table
            .row()
            .cell(format!("#{}", entry.id))
            .cell(project)
            .cell(what)
            .painted(colour(entry.state), format!("{}{current}", entry.state.as_str()))
            .cell(age(entry.started_at, terminal.now))
            .cell(entry.took_ms.map(|ms| duration(Duration::from_millis(ms))).unwrap_or_default())
            .cell(entry.by.clone().unwrap_or_default())
            .cell(images.join(", "))
            .cell(entry.reason.clone().unwrap_or_default());
    }
    table.render(terminal)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{fixtures, golden};

    #[test]
    fn history_says_what_each_deploy_was_and_became() {
        golden::check("history", &render(&fixtures::history(), &fixtures::terminal()));
    }
}
