//! Implements the `mill history` command.

use clap::Args;
use mill_api::deploys::DIFF;
use mill_model::DeployId;

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::Ui;
use crate::ui::render::history::{render, render_diff};

/// List a project's deploys, newest first
///
/// A deploy from a Git checkout has its commit, message and author. Use `mill rollback --to N` to roll back to one of them.
#[derive(Debug, Args)]
pub(crate) struct HistoryArgs {
    /// Project name (default: the current directory's project, or the cluster's only project)
    project: Option<String>,

    /// Project name, as an option
    #[arg(long = "project", value_name = "NAME", conflicts_with = "project")]
    project_option: Option<String>,

    /// Show the changes that deploy N made to the config (default: the newest deploy)
    #[arg(long, value_name = "N", num_args = 0..=1, value_parser = crate::source::names::parse_deploy)]
    diff: Option<Option<DeployId>>,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn run(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    args: &HistoryArgs,
) -> Result<(), CliError> {
    let api = &invocation.api()?;
    if let Some(Some(id)) = args.diff {
        return ui.answer(&api.call(DIFF, &id, &()).await?, render_diff);
    }
    let project = crate::source::workload::project(
        api,
        invocation,
        args.project.as_deref().or(args.project_option.as_deref()),
    )
    .await?;
    let history = api.history(&project.name).await?;
    if args.diff.is_none() {
        return ui.answer(&history, |history, terminal| render(history, terminal));
    }
    let newest = history
        .first()
        .ok_or_else(|| CliError::new(Exit::Refused, format!("{} has no deploys", project.name)))?;
    ui.answer(&api.call(DIFF, &newest.id, &()).await?, render_diff)
}
