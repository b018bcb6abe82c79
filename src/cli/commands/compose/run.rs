//! Implements the `mill compose run` command.

use std::time::Duration;

use clap::Args;
use mill_api::Api;
use mill_api::names::in_mill;
use mill_api::tasks::{GET, RUN, RunRequest, Task};
use mill_compose::{ServiceSummary, hook_owner};
use mill_model::Phase;
use mill_project::subjects::forecast::findings_of_run;
use mill_project::subjects::sidecars;
use mill_project::{Audience, ComposeOptions, Deployment, Goal, Plan, Step};
use tokio::net::TcpListener;
use tokio::time::sleep;

use super::inside::service_and_command;
use super::run_changes::{ServiceChanges, refuse_foreign_volumes, refuse_writable_paths};
use super::run_ports::PortArgs;
use super::{Target, one_offs, up};
use crate::deploy::known_warnings::KnownWarnings;
use crate::deploy::planner::{DeployCommand, Planner};
use crate::deploy::readiness::{self, Patience};
use crate::deploy::review::Review;
use crate::deploy::{BuildArgs, PullOption, UpOptions, apply, follow};
use crate::error::CliError;
use crate::interactive::exec::task_input::InputMode;
use crate::interactive::exec::terminal;
use crate::interactive::{attach, forwarding, tasks};
use crate::machines::membership::connect;
use crate::source::{ComposeChanges, FileArgs, Format, find_service};
use crate::storage::image::build::{self, Purpose};
use crate::ui::Ui;
use crate::ui::stderr::on_stderr;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Run a one-off command in a new container of a service
///
/// Uses the service as the file defines it now, with its volumes, and starts its dependencies
/// first. The service needn't be deployed. Returns the command's exit code.
#[derive(Debug, Args)]
pub(super) struct RunArgs {
    /// Service name, then the command and its arguments (default: the service's command)
    #[arg(required = true, num_args = 1.., trailing_var_arg = true, value_name = "SERVICE")]
    words: Vec<String>,

    /// Run in the background and print the task ID
    #[arg(short, long)]
    detach: bool,

    /// Don't allocate a TTY
    #[arg(short = 'T', long, alias = "no-TTY")]
    no_tty: bool,

    /// Don't start the service's dependencies
    #[arg(long)]
    no_deps: bool,

    /// Task name
    #[arg(long, value_name = "NAME")]
    name: Option<String>,

    /// Policy for resolving the image's tag again
    #[arg(long, value_name = "POLICY")]
    pull: Option<PullOption>,

    #[command(flatten)]
    build: BuildArgs,

    #[command(flatten)]
    changes: ServiceChanges,

    #[command(flatten)]
    ports: PortArgs,

    /// Remove the container when it exits
    #[arg(long)]
    rm: bool,

    /// Remove the exited containers of earlier runs
    #[arg(long)]
    remove_orphans: bool,

    /// Ignored: the container gets stdin and a TTY if this command has them
    #[arg(long, hide = true, short, short_aliases = ['t', 'q'], action = clap::ArgAction::Count,
        aliases = ["tty", "quiet", "quiet-pull", "quiet-build"])]
    interactive: u8,
}

pub(super) async fn run(ui: &mut Ui<'_>, target: &Target<'_>, args: &RunArgs) -> Result<(), CliError> {
    let input = match terminal::is_one() {
        _ if args.detach => InputMode::Closed,
        true if args.no_tty => InputMode::Pipe,
        true => InputMode::Terminal,
        false => InputMode::detect(),
    };
    let StartedRun { api, task, listeners } =
        on_stderr(ui, async |ui| Box::pin(begin(ui, target, args, input)).await).await?;
    if args.detach {
        return tasks::spawned(ui, &started(&api, task).await?);
    }

    let id = task.id.to_string();
    tokio::select! {
        result = attach::to_the_end(ui, &api, task, input) => result,
        Err(error) = forwarding::serve(&api, &id, &listeners, |_| Ok(())), if !listeners.is_empty() => Err(error),
    }
}

struct StartedRun {
    api: Api,
    task: Task,
    listeners: Vec<(TcpListener, u16)>,
}

/// Waits until the container has started, as a script's next `exec` expects. One that finds no node is left waiting.
async fn started(api: &Api, mut task: Task) -> Result<Task, CliError> {
    while matches!(task.phase, Phase::Pending | Phase::Pulling | Phase::Starting)
        && task.nodes.is_empty()
        && !task.state.is_over()
    {
        sleep(POLL_INTERVAL).await;
        task = api.call(GET, &task.id.to_string(), &()).await?;
    }
    Ok(task)
}

/// Returns the files with the changes of the command line.
async fn changed_files(
    target: &Target<'_>,
    service: &ServiceSummary,
    args: &RunArgs,
) -> Result<(FileArgs, Format), CliError> {
    let mut files = target.files()?;
    // The conversion reports why the cluster's variables are unknown.
    let has_state = files.look_up(target.invocation).await.is_ok();
    let model = files.read()?;
    let volumes = args.changes.volumes(&files.request.working_directory, &model);
    if has_state {
        refuse_foreign_volumes(&target.invocation.api()?, &model, &volumes).await?;
    }

    // A path on the command line is as deliberate as `--allow-mount`.
    let mut granted = vec![];
    if target.invocation.connection().is_on_node() {
        let paths = volumes
            .iter()
            .filter_map(|volume| Some(volume.split_once(':')?.0))
            .filter(|source| source.starts_with('/'));
        granted.extend(paths.map(|source| format!("{}={source}", service.name)));
    } else {
        refuse_writable_paths(&volumes)?;
    }

    let overrides = args.changes.file(&files, &model, service, service_and_command(&args.words).1)?;
    files.change(&ComposeChanges { skips_dependencies: true, overrides: Some(overrides) });
    Ok((FileArgs::granting(granted), Format::Compose(Box::new(files))))
}

async fn begin(
    ui: &mut Ui<'_>,
    target: &Target<'_>,
    args: &RunArgs,
    input: InputMode,
) -> Result<StartedRun, CliError> {
    target.files()?;
    let service = find_service(&target.services, service_and_command(&args.words).0)?;
    let name = args.name.as_deref().map(|name| in_mill(name).parse()).transpose();
    let name = name.map_err(|error| CliError::usage("`--name` isn't a valid name").source(&error))?;
    let (file, format) = Box::pin(changed_files(target, service, args)).await?;
    let options = UpOptions::of(vec![service.key.clone()], args.pull, args.build);
    let audience = ui.audience(false);
    let command =
        DeployCommand { invocation: target.invocation, goal: Goal::Run, audience, options: &options };
    let planner = Planner { command, file: &file, format, watch: None };
    let draft = planner.read().await?;
    let listeners = args.ports.listen(draft.deployment.spec.service(&service.name), args.detach).await?;
    let api = connect(ui, target.invocation, false).await?;
    let deployment = draft.require_state()?;
    // `up` has shown the warnings of a deployed service.
    if deployment.compose.as_ref().is_some_and(|it| !it.model.deployed().services.contains_key(&service.name))
    {
        KnownWarnings::of(target.invocation.shell(), &deployment).say_new(ui)?;
    }

    let plan = planner.plan(&api, deployment).await?;
    let dependencies = dependencies(target, service, args);
    let (deployment, steps) = Box::pin(prepare(ui, target, &command, plan, &dependencies)).await?;
    if !dependencies.services.is_empty() {
        wait_for_dependencies(ui, &api, target, &service.key).await?;
    }
    sidecars::require_owners(&api, &deployment.spec, |name| *name == service.name).await?;
    one_offs::tidy(ui, &api, target, args.remove_orphans || target.is_set("COMPOSE_REMOVE_ORPHANS")).await?;
    apply::run_steps(ui, &api, &deployment, &steps).await?;
    let request = RunRequest {
        kept: !args.rm && deployment.has_run_actions(),
        config: deployment.request.clone(),
        service: service.name.clone(),
        name,
        // A detached shell must keep waiting for input.
        stdin: args.detach || input != InputMode::Closed,
        tty: input == InputMode::Terminal,
    };
    let task = api.call(RUN, &(), &request).await.map_err(|error| deployment.refused(error))?;
    follow::say_warnings(ui, &task.warnings)?;
    Ok(StartedRun { api, task, listeners })
}

/// Asks once for the run and its dependencies, builds the run's image, and starts them. Returns the steps that remain.
async fn prepare(
    ui: &mut Ui<'_>,
    target: &Target<'_>,
    command: &DeployCommand<'_>,
    plan: Plan,
    dependencies: &UpOptions,
) -> Result<(Deployment, Vec<Step>), CliError> {
    let api = &target.invocation.api()?;
    let Plan { mut deployment, builds, steps, mut findings, .. } = plan;
    let own = ComposeOptions {
        orphans: up::kept_orphans(target),
        keeps_secrets: true,
        ..ComposeOptions::default()
    };
    let planner = Planner {
        command: DeployCommand { goal: Goal::Compose(own), options: dependencies, ..*command },
        file: &FileArgs::default(),
        format: Format::Compose(Box::new(target.files()?)),
        watch: None,
    };
    let has_dependencies = !dependencies.services.is_empty();
    if has_dependencies && command.audience == Audience::Terminal {
        findings.extend(planner.plan(api, planner.read().await?.require_state()?).await?.findings);
    }

    let mut review = Review::new(command.audience, "Run it anyway?");
    review.accept(ui, &findings)?;
    build::run(ui, api, builds, &mut deployment, Purpose::Deploy).await?;
    // The run may be possible where a deploy of the files isn't.
    if let Ok(forecast) = deployment.forecast(api).await {
        let options = command.options.for_plan();
        for (name, ..) in deployment.spec.workloads().filter(|(name, ..)| options.names(name)) {
            review.accept(ui, &findings_of_run(&forecast, name))?;
        }
        if !is_tool(&deployment, command.options) {
            apply::back_up(ui, api, &mut deployment, &forecast.back_up_first, &mut review).await?;
        }
    }
    if has_dependencies {
        Box::pin(up::deploy(ui, target, &planner, &mut review)).await?;
    }
    Ok((deployment, steps))
}

/// Returns true if the project runs without this service. Its image is then never the deployed one, and each run would cause a backup.
fn is_tool(deployment: &Deployment, options: &UpOptions) -> bool {
    let Some(deployed) = deployment.compose.as_ref().map(|it| &it.model.deployed().services) else {
        return true;
    };
    let is_deployed = |key: &String| deployed.keys().any(|name| name.as_str() == in_mill(key));
    !deployed.is_empty() && !options.services.iter().any(is_deployed)
}

/// Returns the options that deploy the dependencies. They name no service if there are none.
fn dependencies(target: &Target<'_>, service: &ServiceSummary, args: &RunArgs) -> UpOptions {
    let is_active = |key: &String| {
        let shares_profile =
            |other: &ServiceSummary| other.profiles.iter().any(|it| service.profiles.contains(it));
        hook_owner(key).is_none()
            && find_service(&target.services, key)
                .is_ok_and(|other| other.is_selected || shares_profile(other))
    };
    let keys = service.dependencies.iter().map(|needed| needed.key.clone());
    let services = if args.no_deps { vec![] } else { keys.filter(is_active).collect() };
    UpOptions::of(services, args.pull, args.build)
}

/// Waits for the dependencies of a service that have `condition: service_healthy`.
async fn wait_for_dependencies(
    ui: &mut Ui<'_>,
    api: &Api,
    target: &Target<'_>,
    service: &str,
) -> Result<(), CliError> {
    let dependencies =
        target.summary(&target.workload(service)?.name).into_iter().flat_map(|it| &it.dependencies);
    let healthy: Vec<_> = dependencies
        .filter(|it| it.must_be_healthy && it.is_required)
        .filter_map(|it| target.workload(&it.key).ok())
        .collect();
    readiness::wait(ui, api, &healthy, Patience { timeout: None, fails_if_unhealthy: true }).await
}
