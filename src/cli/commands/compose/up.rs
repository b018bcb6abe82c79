//! Implements the commands `mill compose up`, `create` and `scale`.

use clap::Args;
use mill_api::Api;
use mill_api::allocs::Alloc;
use mill_model::Phase;
use mill_project::{ComposeOptions, Deployment, Goal, Orphans};

use super::attach::{self, AttachArgs, FinishedDeploy};
use super::containers::{Containers, exit_code, state};
use super::{Target, one_offs};
use crate::deploy::apply::BegunDeploy;
use crate::deploy::known_warnings::KnownWarnings;
use crate::deploy::planner::{DeployCommand, Planner};
use crate::deploy::readiness::{self, Patience};
use crate::deploy::report::ports;
use crate::deploy::review::Review;
use crate::deploy::{UpOptions, dry_run, follow, parse_scale};
use crate::error::CliError;
use crate::machines::membership::connect;
use crate::source::{FileArgs, Format};
use crate::ui::Ui;
use crate::ui::stderr::on_stderr;

/// Create and start containers
///
/// As under Docker, `-d` returns when the containers have started, images are pulled and built only if they are
/// missing, and services that the file doesn't define keep running. An update of a healthy service still waits for the
/// new version to be healthy. Without `-d` or `--wait`, follows the logs, and Ctrl-C stops the containers.
#[derive(Debug, Args)]
pub(super) struct UpArgs {
    #[command(flatten)]
    create: CreateArgs,

    /// Return when the containers have started
    #[arg(short, long)]
    detach: bool,

    /// Return when the containers are healthy
    #[arg(long)]
    wait: bool,

    /// Create the containers without starting them
    #[arg(long)]
    no_start: bool,

    /// Delete the anonymous volumes of the services, and start with new ones
    #[arg(short = 'V', long, conflicts_with = "no_recreate")]
    renew_anon_volumes: bool,

    #[command(flatten)]
    attach: AttachArgs,
}

/// Create containers without starting them
#[derive(Debug, Args)]
pub(super) struct CreateArgs {
    #[command(flatten)]
    options: UpOptions,

    /// Keep the containers that exist, even if their definition has changed
    #[arg(long, conflicts_with = "force_recreate")]
    no_recreate: bool,

    /// Remove services that the file doesn't define, and the exited containers of `run`
    #[arg(long)]
    remove_orphans: bool,

    /// Allow a service to bind-mount a host path: `--allow-mount exporter=/`. Requires the admin role
    #[arg(long = "allow-mount", value_name = "SERVICE=PATH")]
    allowed_mounts: Vec<String>,

    /// Ignored: these only affect Docker's own output
    #[arg(long, hide = true, alias = "quiet-build", action = clap::ArgAction::Count)]
    quiet_pull: u8,
}

/// Set the number of replicas of services
///
/// Deploys them as `up -d --scale` does. The next `up` returns to the numbers in the file.
#[derive(Debug, Args)]
pub(super) struct ScaleArgs {
    /// Services with their numbers of replicas
    #[arg(required = true, value_name = "SERVICE=N", value_parser = parse_scale)]
    scale: Vec<(String, u32)>,

    /// Don't deploy their dependencies
    #[arg(long)]
    no_deps: bool,
}

pub(super) async fn run(ui: &mut Ui<'_>, target: &Target<'_>, args: &UpArgs) -> Result<(), CliError> {
    args.attach.check(target)?;
    let own = ComposeOptions {
        no_start: args.no_start,
        renews_anonymous_volumes: args.renew_anon_volumes,
        ..ComposeOptions::default()
    };
    let Some(deployed) = args.create.deploy(ui, target, own).await? else { return Ok(()) };
    let options = &args.create.options;
    if args.no_start || args.detach && !args.wait {
        return Ok(());
    }
    if !args.wait {
        return Box::pin(attach::run(ui, target, &deployed, &options.services, &args.attach)).await;
    }

    let spec = &deployed.deployment.spec;
    let patience =
        Patience { timeout: options.timeout().filter(|time| !time.is_zero()), fails_if_unhealthy: true };
    readiness::wait(ui, &deployed.api, &readiness::services_of(spec, |_| true), patience).await
}

pub(super) async fn create(ui: &mut Ui<'_>, target: &Target<'_>, args: &CreateArgs) -> Result<(), CliError> {
    args.deploy(ui, target, ComposeOptions { no_start: true, ..ComposeOptions::default() }).await.map(drop)
}

pub(super) async fn scale(ui: &mut Ui<'_>, target: &Target<'_>, args: &ScaleArgs) -> Result<(), CliError> {
    let options = UpOptions::scaling(args.scale.clone(), args.no_deps);
    let own = ComposeOptions { orphans: kept_orphans(target), ..ComposeOptions::default() };
    Box::pin(plan_and_deploy(ui, target, &FileArgs::default(), &options, own)).await.map(drop)
}

impl CreateArgs {
    async fn deploy(
        &self,
        ui: &mut Ui<'_>,
        target: &Target<'_>,
        own: ComposeOptions,
    ) -> Result<Option<FinishedDeploy>, CliError> {
        let removes = self.remove_orphans || target.is_set("COMPOSE_REMOVE_ORPHANS");
        let orphans = if removes { Orphans::Remove } else { kept_orphans(target) };
        let own = ComposeOptions { orphans, no_recreate: self.no_recreate, ..own };
        let file = FileArgs::granting(self.allowed_mounts.clone());
        let deployed = Box::pin(plan_and_deploy(ui, target, &file, &self.options, own)).await?;
        if let Some(FinishedDeploy { api, .. }) = &deployed {
            one_offs::tidy(ui, api, target, removes).await?;
        }
        Ok(deployed)
    }
}

/// `None` for a dry run.
async fn plan_and_deploy(
    ui: &mut Ui<'_>,
    target: &Target<'_>,
    file: &FileArgs,
    options: &UpOptions,
    own: ComposeOptions,
) -> Result<Option<FinishedDeploy>, CliError> {
    let audience = ui.audience(options.yes);
    let command =
        DeployCommand { invocation: target.invocation, goal: Goal::Compose(own), audience, options };
    let planner = Planner { command, file, format: Format::Compose(Box::new(target.files()?)), watch: None };
    if !target.is_dry_run {
        let mut review = Review::new(audience, "Deploy anyway?");
        return Box::pin(deploy(ui, target, &planner, &mut review)).await.map(Some);
    }

    let draft = planner.read().await?;
    KnownWarnings::of(target.invocation.shell(), &draft.deployment).say_new(ui)?;
    dry_run::print(ui, planner.plan(&target.invocation.api()?, draft.require_state()?).await?)?;
    Ok(None)
}

/// Deploys the selected services, and returns when they have started.
pub(super) async fn deploy(
    ui: &mut Ui<'_>,
    target: &Target<'_>,
    planner: &Planner<'_>,
    review: &mut Review,
) -> Result<FinishedDeploy, CliError> {
    let draft = planner.read().await?;
    let known = KnownWarnings::of(target.invocation.shell(), &draft.deployment);
    known.say_new(ui)?;

    let api = connect(ui, target.invocation, planner.command.options.yes).await?;
    let deploy = async |ui: &mut Ui<'_>| {
        let BegunDeploy { deployment, deploy, .. } = planner.deploy_after(ui, &api, draft, review).await?;
        follow::begun(ui, &api, &deploy, false).await?;
        // The file's ports are the deployed ones only if its services were replaced and started.
        if !matches!(planner.command.goal, Goal::Compose(own) if own.no_start || own.no_recreate) {
            ports::check(ui, &api, &deployment.spec).await?;
        }
        Ok::<_, CliError>((deployment, (!deploy.state.is_over()).then_some(deploy.id)))
    };
    let (deployment, id) = Box::pin(on_stderr(ui, deploy)).await?;
    known.remember();
    warn_of_optional_failures(ui, &api, target, &deployment).await?;
    Ok(FinishedDeploy { api, deployment, id })
}

pub(super) fn kept_orphans(target: &Target<'_>) -> Orphans {
    if target.is_set("COMPOSE_IGNORE_ORPHANS") { Orphans::Ignore } else { Orphans::Warn }
}

async fn warn_of_optional_failures(
    ui: &mut Ui<'_>,
    api: &Api,
    target: &Target<'_>,
    deployment: &Deployment,
) -> Result<(), CliError> {
    let spec = &deployment.spec;
    if !spec.workloads().any(|(name, ..)| spec.may_fail(name)) {
        return Ok(());
    }
    let has_failed =
        |alloc: &Alloc| alloc.phase == Phase::Unhealthy || state(alloc) != "running" && exit_code(alloc) != 0;
    for alloc in Containers::of(api, &target.project).await?.current {
        if has_failed(&alloc) && spec.may_fail(&alloc.workload.name) {
            let key = target.key(&alloc.workload.name);
            ui.say(&format!(
                "warning: the optional dependency {key} has failed; see `mill compose logs {key}`"
            ))?;
        }
    }
    Ok(())
}
