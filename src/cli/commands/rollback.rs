//! Implements the `mill rollback` command.

use clap::Args;
use mill_api::allocs::WorkloadKind;
use mill_api::deploys::{RollbackRequest, ServiceOutcome};
use mill_api::names::in_mill;
use mill_model::names::NameError;
use mill_model::{DeployId, WorkloadName};

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::deploy::readiness::{self, Patience};
use crate::deploy::{follow, rollback};
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::Ui;

/// Roll back a project to an earlier deploy
///
/// Starts a new deploy with the config and the images of the earlier one, and waits until the changed services are healthy.
/// A database keeps its passwords, and its image if the tag is the same. Tasks aren't run again.
#[derive(Debug, Args)]
pub(crate) struct RollbackArgs {
    /// Project name (default: the current directory's project, or the cluster's only project)
    project: Option<String>,

    /// Project name, as an option
    #[arg(long = "project", value_name = "NAME", conflicts_with = "project")]
    project_option: Option<String>,

    /// Deploy number from `mill history` (default: the last successful deploy before the current one)
    #[arg(long, value_name = "N", value_parser = crate::source::names::parse_deploy)]
    to: Option<DeployId>,

    /// Roll back only this service. Can be repeated
    #[arg(long = "service", value_name = "SERVICE", value_parser = parse_service)]
    services: Vec<WorkloadName>,

    /// Also return a database's earlier passwords and image
    #[arg(long)]
    exact: bool,

    /// Don't prompt if a service would get other data than it has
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
    args: &RollbackArgs,
) -> Result<(), CliError> {
    let api = &invocation.api()?;
    let project =
        crate::source::workload::project(api, invocation, args.project.as_deref().or(args.project_option.as_deref()))
            .await
            .map_err(|error| match error.exit {
                Exit::Refused if args.project.is_some() => {
                    error.because("a rollback applies to a whole project unless `--service` names a service, and `--to N` selects the deploy")
                }
                _ => error,
            })?;
    crate::ui::target_line::announce(ui, Some(&project.name))?;
    let services = args.services.iter().cloned().collect();
    let request = RollbackRequest { to: args.to, services, exact: args.exact, preconditions: None };
    let deploy = rollback::begin(ui, api, &project.name, request, args.yes).await?;
    follow::begun(ui, api, &deploy, args.detach).await?;
    if args.detach {
        return Ok(());
    }

    // A deploy doesn't wait for the health of a service whose replaced version wasn't healthy.
    let mut changed = api.deploy_status(deploy.id).await?.services;
    changed.retain(|service| service.outcome == ServiceOutcome::Done);
    let mut services = api.services().await?;
    services.retain(|it| {
        it.kind == WorkloadKind::Service
            && it.workload.project == project.name
            && changed.iter().any(|service| service.name == it.workload.name)
    });
    let workloads: Vec<_> = services.into_iter().map(|service| service.workload).collect();
    readiness::wait(ui, api, &workloads, Patience::default()).await
}

fn parse_service(text: &str) -> Result<WorkloadName, NameError> {
    in_mill(text).parse()
}
