//! Implements the `mill undeploy` command.

use clap::Args;

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::deploy::follow;
use crate::error::CliError;
use crate::ui::{Ui, count};

/// Stop and remove a project
///
/// The deploy history is deleted a day later. Persistent volumes are kept.
#[derive(Debug, Args)]
pub(crate) struct UndeployArgs {
    /// Project name (default: the current directory's project, or the cluster's only project)
    project: Option<String>,

    /// Project name, as an option
    #[arg(long = "project", value_name = "NAME", conflicts_with = "project")]
    project_option: Option<String>,

    /// Skip the confirmation prompt
    #[arg(short, long)]
    yes: bool,

    /// Don't wait for the deploy. Follow it later with `mill deploy --attach N`
    #[arg(short, long)]
    detach: bool,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn run(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    args: &UndeployArgs,
) -> Result<(), CliError> {
    let api = &invocation.api()?;
    let project = crate::source::workload::project(
        api,
        invocation,
        args.project.as_deref().or(args.project_option.as_deref()),
    )
    .await?;
    crate::ui::target_line::announce(ui, Some(&project.name))?;
    let all = usize::try_from(project.services.saturating_add(project.tasks)).unwrap_or(usize::MAX);
    let what = count(all, "service");
    ui.confirm(&format!("Stop and remove project {} with its {what}?", project.name), args.yes)?;
    let deploy = api.undeploy(&project.name).await?;
    follow::begun(ui, api, &deploy, args.detach).await?;
    if args.detach { Ok(()) } else { crate::deploy::adoption::release(ui, api, &project.name).await }
}
