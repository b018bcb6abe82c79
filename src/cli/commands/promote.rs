//! Implements the `mill promote` command.

use clap::Args;
use mill_api::deploys::{PROMOTE, PromoteRequest};

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::deploy::follow;
use crate::error::CliError;
use crate::exit::Exit;
use crate::source::name_args::ProjectOption;
use crate::source::workload;
use crate::ui::Ui;
use crate::ui::signals::interrupted;

/// Promote the canaries and finish the rollout
///
/// Replaces the remaining old replicas. Before promoting, compare both versions' request metrics with `mill top`. To
/// roll back instead, run `mill deploy --cancel`. If the deploy is in its watch period, promoting ends the watch.
#[derive(Debug, Args)]
pub(crate) struct PromoteArgs {
    /// Project, or one of its services: `web`, `shop/web` (default: the current directory's project, or the cluster's
    /// only project)
    name: Option<String>,

    /// Don't wait for the deploy. Follow it later with `mill deploy --attach N`
    #[arg(short, long)]
    detach: bool,

    #[command(flatten)]
    project: ProjectOption,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn run(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    args: &PromoteArgs,
) -> Result<(), CliError> {
    let api = &invocation.api()?;
    let name = args.name.as_ref().map(|name| args.project.prefix(invocation, name)).transpose()?;
    let name = name.or_else(|| args.project.get(invocation).map(ToString::to_string));
    let (project, service) = match (workload::project(api, invocation, name.as_deref()).await, &name) {
        (Ok(project), _) => (project, None),
        (Err(_), Some(name)) => {
            let service = workload::find(api, invocation, name).await?;
            (workload::project(api, invocation, Some(service.project.as_str())).await?, Some(service.name))
        }
        (Err(error), None) => return Err(error),
    };
    crate::ui::target_line::announce(ui, Some(&project.name))?;
    let id = project.deploying.ok_or_else(|| {
        CliError::new(Exit::Refused, format!("no deploy of {} is in progress", project.name))
            .because("canaries exist only during a deploy")
            .hint("add `update canary=1` to a service to make its next deploy wait for promotion")
    })?;
    let deploy = api.call(PROMOTE, &id, &PromoteRequest { service }).await?;
    // A deploy whose watch has ended may be over already, and its outcome is still to be told.
    match args.detach && !deploy.state.is_over() {
        true => follow::begun(ui, api, &deploy, true).await,
        false => follow::follow(ui, api, &deploy, interrupted()).await,
    }
}
