//! Implements the `mill services` command.

use clap::Args;
use mill_model::ProjectName;

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::ui::Ui;
use crate::ui::render::services::render;

/// List services and tasks with their replicas and addresses
#[derive(Debug, Args)]
pub(crate) struct ServicesArgs {
    /// Filter by project
    #[arg(short, long, value_name = "PROJECT", value_parser = crate::source::names::parse_project)]
    project: Option<ProjectName>,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn run(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    args: &ServicesArgs,
) -> Result<(), CliError> {
    let api = &invocation.api()?;
    let mut services = api.services().await?;
    services.retain(|service| {
        invocation.project(args.project.as_ref()).is_none_or(|project| *project == service.workload.project)
    });
    if services.is_empty() {
        ui.say("no services; `mill deploy -f FILE` deploys some")?;
    }
    ui.answer_with_hints(&services, |services, terminal| render(services, terminal))
}
