//! Implements the `mill allocs` command.

use clap::Args;
use mill_api::allocs::AllocQuery;
use mill_model::ProjectName;

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::ui::Ui;
use crate::ui::render::allocs::render;

/// List allocs: the service replicas and task runs assigned to nodes
#[derive(Debug, Args)]
pub(crate) struct AllocsArgs {
    /// Filter by service or task: `web` or `shop/web`
    #[arg(value_name = "SERVICE")]
    name: Option<String>,

    /// Filter by project
    #[arg(short, long, value_name = "PROJECT", value_parser = crate::source::names::parse_project)]
    project: Option<ProjectName>,

    /// Include allocs that have ended
    #[arg(short, long)]
    all: bool,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn run(ui: &mut Ui<'_>, invocation: &Invocation, args: &AllocsArgs) -> Result<(), CliError> {
    let api = &invocation.api()?;
    let mut query = AllocQuery {
        project: invocation.project(args.project.as_ref()).cloned(),
        service: None,
        all: args.all,
    };
    if let Some(name) = &args.name {
        let workload = crate::source::workload::find(api, invocation, name).await?;
        query.project = Some(workload.project);
        query.service = Some(workload.name);
    }
    let allocs = api.allocs(&query).await?;
    if allocs.is_empty() && !args.all {
        ui.say("no active allocs; `--all` includes those that have ended")?;
    }
    ui.answer(&allocs, |allocs, terminal| render(allocs, terminal))
}
