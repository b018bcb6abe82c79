//! Implements the `mill compose up` command.

use std::time::Duration;

use clap::Args;
use mill_api::Api;
use mill_api::allocs::Alloc;
use mill_model::{Timestamp, WorkloadName};
use tokio::time::sleep;

use super::containers::{Containers, exit_code, state};
use super::inside::{LogSelection, show_logs};
use super::stop::stop_named;
use super::{Target, on_stderr};
use crate::config_file::{Deployment, FileArgs, Format};
use crate::error::CliError;
use crate::exit::Exit;
use crate::follow;
use crate::logs::{End, LogOptions};
use crate::project::UpOptions;
use crate::project::up::{FrontEnd, Up};
use crate::readiness::{self, Patience};
use crate::ui::Ui;
use crate::up::warnings::KnownWarnings;
use crate::up::{connect, ports};

/// Interval for looking whether containers have exited. The last lines of their logs get the same time to arrive.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Create and start containers
///
/// As under Docker, `-d` returns when the containers have started, images are pulled and built only if they are
/// missing, and services that the file doesn't define keep running. An update of a healthy service still waits for the
/// new version to be healthy. Without `-d` or `--wait`, follows the logs, and Ctrl-C stops the containers.
#[derive(Debug, Args)]
pub(super) struct UpArgs {
    #[command(flatten)]
    options: UpOptions,

    /// Return when the containers have started
    #[arg(short, long)]
    detach: bool,

    /// Return when the containers are healthy
    #[arg(long)]
    wait: bool,

    /// Remove services that the file doesn't define
    #[arg(long)]
    remove_orphans: bool,

    /// Stop all containers when one exits
    #[arg(long, conflicts_with_all = ["detach", "wait"])]
    abort_on_container_exit: bool,

    /// Like `--abort-on-container-exit`, and return this service's exit code
    #[arg(long, value_name = "SERVICE", conflicts_with_all = ["detach", "wait"])]
    exit_code_from: Option<String>,

    /// Allow a service to bind-mount a host path: `--allow-mount exporter=/`. Requires the admin role
    #[arg(long = "allow-mount", value_name = "SERVICE=PATH")]
    allowed_mounts: Vec<String>,

    /// Ignored: these only affect Docker's own output
    #[arg(long, hide = true, aliases = ["quiet-build", "no-color"], action = clap::ArgAction::Count)]
    quiet_pull: u8,
}

pub(super) async fn run(ui: &mut Ui<'_>, target: &Target<'_>, args: &UpArgs) -> Result<(), CliError> {
    let decisive = args.exit_code_from.as_ref().map(|name| target.workload(name)).transpose()?;
    let file = FileArgs::granting(args.allowed_mounts.clone());
    let (api, deployment) = start(ui, target, &file, &args.options, args.remove_orphans).await?;
    if args.wait {
        let patience = Patience {
            timeout: args.options.timeout().filter(|time| !time.is_zero()),
            fails_if_unhealthy: true,
        };
        return readiness::wait(ui, &api, &readiness::services_of(&deployment.spec, |_| true), patience)
            .await;
    }
    if args.detach {
        return Ok(());
    }
    let services = deployment.spec.services.iter().map(|service| service.name.clone());
    let exits = Exits {
        services: services.collect(),
        aborts: args.abort_on_container_exit || decisive.is_some(),
        decisive: decisive.map(|service| service.name),
    };
    attach(ui, &api, target, &args.options.services, &exits).await
}

/// Deploys the selected services, and returns when they have started.
pub(super) async fn start(
    ui: &mut Ui<'_>,
    target: &Target<'_>,
    file: &FileArgs,
    options: &UpOptions,
    removes_orphans: bool,
) -> Result<(Api, Deployment), CliError> {
    let up = Up {
        invocation: target.invocation,
        file,
        format: Format::Compose(Box::new(target.files()?)),
        options,
        front_end: FrontEnd::Compose { removes_orphans },
        watch: None,
    };
    let mut deployment = up.read(ui).await?;
    let known = KnownWarnings::of(target.invocation.shell(), &deployment);
    known.say_new(ui)?;
    let api = connect(ui, target.invocation, options.yes).await?;
    let deploy = async |ui: &mut Ui<'_>| {
        let begun = up.begin(ui, &api, &mut deployment).await?;
        follow::begun(ui, &api, &begun, false).await?;
        ports::check(ui, &api, &deployment.spec).await
    };
    on_stderr(ui, deploy).await?;
    known.remember();
    Ok((api, deployment))
}

/// The exits that end an attached `up`.
struct Exits {
    services: Vec<WorkloadName>,
    /// True if the first exit ends it. Otherwise all must have exited.
    aborts: bool,
    /// The service whose exit code it returns.
    decisive: Option<WorkloadName>,
}

async fn attach(
    ui: &mut Ui<'_>,
    api: &Api,
    target: &Target<'_>,
    named: &[String],
    exits: &Exits,
) -> Result<(), CliError> {
    let shown = LogSelection { services: named, index: None, options: &LogOptions::following(None) };
    let first = match show_logs(ui, api, target, shown, Box::pin(exits.wait(api, target))).await? {
        End::Until(first) => Some(first?),
        End::Complete { .. } => Some(exits.wait(api, target).await?),
        End::Interrupted => None,
    };
    if first.is_none() || exits.aborts {
        stop_named(ui, target, named, None).await?;
    }
    let Some(first) = first else { return Err(CliError::new(Exit::Interrupted, "")) };
    let containers = Containers::of(api, &target.project).await?.current;
    // A service without a restart policy may have been restarted meanwhile, so its first exit counts.
    let mut candidates = first.iter().chain(&containers);
    let decisive =
        candidates.find(|alloc| exits.decisive.as_ref().is_none_or(|name| *name == alloc.workload.name));
    match decisive.filter(|_| exits.aborts).map_or(0, exit_code) {
        0 => Ok(()),
        code => Err(CliError::new(Exit::Program(code), "")),
    }
}

impl Exits {
    /// Returns the container that exited first.
    async fn wait(&self, api: &Api, target: &Target<'_>) -> Result<Option<Alloc>, CliError> {
        let mut earlier_exits: Option<Vec<Timestamp>> = None;
        loop {
            let mut containers = Containers::of(api, &target.project).await?.current;
            containers.retain(|alloc| self.services.contains(&alloc.workload.name));
            let exited_at = |alloc: &Alloc| alloc.last_end.as_ref().map(|end| end.at);
            let running = containers.iter().filter(|alloc| state(alloc) == "running");
            let earlier = earlier_exits.get_or_insert_with(|| running.filter_map(exited_at).collect());
            let exits =
                containers.iter().filter(|alloc| exited_at(alloc).is_some_and(|at| !earlier.contains(&at)));
            let first = exits.min_by_key(|alloc| exited_at(alloc)).cloned();
            sleep(POLL_INTERVAL).await;
            if self.aborts && first.is_some() || containers.iter().all(|alloc| state(alloc) == "exited") {
                return Ok(first);
            }
        }
    }
}
