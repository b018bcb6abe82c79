//! Implements the `mill up` command.

use std::time::{Duration, Instant};

use clap::Args;
use mill_project::{Deployment, Goal};

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::deploy::apply::BegunDeploy;
use crate::deploy::known_warnings::KnownWarnings;
use crate::deploy::planner::{DeployCommand, Planner};
use crate::deploy::readiness::{self, Patience};
use crate::deploy::report::addresses::Report;
use crate::deploy::report::{self, addresses, dns_records, ports, reachability};
use crate::deploy::{UpOptions, follow, rehearsal};
use crate::error::CliError;
use crate::interactive::logs;
use crate::machines::membership::connect;
use crate::source::FileArgs;
use crate::ui::{self, Ui, count};

/// Lines of each replica that `--attach` begins with: enough for the start of a server.
const ATTACH_LINES: u64 = 100;

/// Build and deploy a Compose project
///
/// Reads the Compose file, builds and deploys the changed services, waits until they are healthy, and prints their
/// addresses. Services removed from the file are stopped. Passwords from `.env` are stored as secrets.
///
/// Ctrl-C leaves the deploy running, and the next `mill up` waits for it. If a local daemon has no cluster, the command
/// offers to create one.
#[derive(Debug, Args)]
pub(crate) struct UpArgs {
    #[command(flatten)]
    file: FileArgs,

    #[command(flatten)]
    options: UpOptions,

    /// Monitor the new replicas after the rollout, and roll back if one fails or their error rate rises (2m if no duration is
    /// given). Other services that write to a volume keep their new version. Unlike Compose's `--watch`, it doesn't sync files
    #[arg(long, value_name = "DURATION", num_args = 0..=1, default_missing_value = "2m", value_parser = humantime::parse_duration)]
    watch: Option<Duration>,

    /// Follow the project's logs after the deploy
    #[arg(long)]
    attach: bool,

    /// Don't deploy. Restore the latest backups into a sealed copy of the project, deploy there, wait until it is healthy, and
    /// delete it. The exit code tells whether it has passed
    #[arg(long, conflicts_with_all = ["attach", "watch", "data_from", "move_data"])]
    rehearse: bool,

    #[command(flatten)]
    of_compose: ComposeFlags,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

/// Flags of `docker compose up` that ask for what `mill up` does anyway.
#[derive(Debug, Args)]
struct ComposeFlags {
    /// Ignored, for Compose compatibility: `mill up` returns when the project is healthy
    #[arg(short, long, conflicts_with = "attach")]
    detach: bool,

    #[arg(long, hide = true, aliases = ["remove-orphans", "quiet-pull"], action = clap::ArgAction::Count)]
    wait: u8,
}

pub(crate) async fn run(ui: &mut Ui<'_>, invocation: &Invocation, args: &UpArgs) -> Result<(), CliError> {
    let begun = Instant::now();
    args.file.note_choice(ui, invocation)?;
    let audience = ui.audience(args.options.yes);
    let planner = Planner {
        command: DeployCommand { invocation, goal: Goal::Up, audience, options: &args.options },
        file: &args.file,
        format: args.file.source.format(invocation)?,
        watch: args.watch,
    };
    let draft = planner.read().await?;
    ui::target_line::announce(ui, Some(&draft.deployment.spec.name))?;
    ui.say(&heading(&draft.deployment))?;
    let known = KnownWarnings::of(invocation.shell(), &draft.deployment);
    known.say_new(ui)?;
    let api = connect(ui, invocation, args.options.yes).await?;
    if args.rehearse {
        return Box::pin(rehearsal::run(ui, &api, &planner, draft.require_state()?)).await;
    }
    let BegunDeploy { deployment, deploy, is_first } = planner.deploy(ui, &api, draft).await?;
    follow::begun(ui, &api, &deploy, false).await?;
    let timeout = args.options.timeout();
    let services = readiness::services_of(&deployment.spec, |_| true);
    readiness::wait(ui, &api, &services, Patience { timeout, ..Patience::default() }).await?;
    report::mirrors::wait(ui, &api, &deployment.spec, &deploy).await?;
    let closed = ports::check(ui, &api, &deployment.spec).await?;
    known.remember();
    // Without an environment, scripts expect the deploy's outcome as the last line.
    if !ui.json || deployment.environment().is_some() {
        let report = if is_first { Report::Full { took: begun.elapsed() } } else { Report::Short };
        let shown = addresses::show(ui, &api, &deployment, &closed, report).await?;
        if invocation.connection().is_remote() {
            reachability::warnings(shown.into_iter()).await.iter().try_for_each(|warning| ui.say(warning))?;
        }
    }
    report::maintenance::remind(ui, &api, &deployment.spec.name).await?;
    dns_records::check(ui, &api, invocation, &deployment).await?;
    match args.attach {
        true => logs::follow_project(ui, &api, &deployment.spec.name, ATTACH_LINES).await,
        false => Ok(()),
    }
}

/// `shop: compose.yaml with .env, 4 services`
fn heading(deployment: &Deployment) -> String {
    let Deployment { spec, request, compose, .. } = deployment;
    let others = compose.iter().flat_map(|project| project.model.file_names()).skip(1).collect::<Vec<_>>();
    let with = match others.as_slice() {
        [] => String::new(),
        [_] | [_, _] => format!(" with {}", others.join(" and ")),
        _ => format!(" with {} more files", others.len()),
    };
    format!(
        "{}: {}{with}, {}",
        spec.name,
        request.file,
        count(spec.services.len() + spec.tasks.len(), "service")
    )
}
