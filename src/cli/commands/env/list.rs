//! Implements the `mill env list` command.

use mill_api::projects::Project;
use mill_model::{ProjectName, Timestamp};
use serde::Serialize;

use super::ProjectArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::ui::{Align, Table, Terminal, Ui, age, ahead};

#[derive(Debug, Serialize)]
struct EnvironmentRow {
    name: String,
    project: ProjectName,
    /// The environment that a preview copies.
    like: Option<String>,
    services: u32,
    deployed_at: Option<Timestamp>,
    expires_at: Option<Timestamp>,
}

pub(super) async fn run(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    args: &ProjectArgs,
) -> Result<(), CliError> {
    let files = args.source.compose_files(invocation)?;
    let environments = mill_compose::read_environments(&files.request, &files.disk)
        .map_err(|findings| files.wrong(findings))?;
    let deployed = invocation.api()?.projects().await?;
    let row = |name: &str, project: &ProjectName| {
        let known = deployed.iter().find(|known| known.name == *project);
        let preview = known.and_then(|known| known.preview.as_ref());
        EnvironmentRow {
            name: name.to_owned(),
            project: project.clone(),
            like: preview.map(|preview| preview.like.clone()),
            services: known.map_or(0, |known| known.services),
            deployed_at: known.and_then(|known| known.deployed_at),
            expires_at: preview.and_then(|preview| preview.expires_at),
        }
    };
    let defined = environments.projects.iter().map(|(name, project)| row(name, project));
    let preview = |known: &Project| {
        let name = known.name.as_str().strip_prefix(&environments.prefix)?;
        let is_preview = known.preview.is_some() && known.name.rehearsed().is_none();
        (is_preview && !environments.projects.contains_key(name)).then(|| row(name, &known.name))
    };
    let rows: Vec<_> = defined.chain(deployed.iter().filter_map(preview)).collect();
    ui.list(&rows, "no environments; define them below `environments` in the top-level `x-mill`", render)
}

fn render(rows: &[EnvironmentRow], terminal: &Terminal) -> String {
    let heads = ["ENVIRONMENT", "PROJECT", "LIKE", "SERVICES", "DEPLOYED", "EXPIRES"];
    let mut table = Table::new(heads.map(|head| (head, Align::Left)));
    for row in rows {
        table
            .row()
            .cell(&row.name)
            .cell(row.project.as_str())
            .cell(row.like.clone().unwrap_or_default())
            .cell(row.services.to_string())
            .cell(row.deployed_at.map_or_else(|| "-".to_owned(), |at| age(at, terminal.now)))
            .cell(row.expires_at.map(|at| ahead(at, terminal.now)).unwrap_or_default());
    }
    table.render(terminal)
}
