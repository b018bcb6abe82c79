//! Implements the `mill compose` commands, and reads Compose files for the others.
//!
//! # Why
//! Scripts that were written for `docker compose` must work unchanged. So these commands have Docker's options, defaults and exit
//! codes, and leave stdout to what a script reads. The top-level commands keep Mill's own conventions.

mod attach;
mod config;
mod containers;
mod convert;
mod details;
mod down;
mod events;
mod exits;
pub(super) mod identity;
mod images;
mod inside;
pub(crate) mod link;
mod list;
mod one_offs;
mod rows;
mod run;
mod run_changes;
mod run_ports;
mod stop;
mod target;
mod template;
pub(crate) mod unsupported;
mod up;

use clap::{Args, Subcommand};

pub(crate) use self::list::{PsArgs, list_containers};
use self::target::Target;
use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::exit::Exit;
use crate::source::{ProjectSpelling, SourceArgs};
use crate::ui::Ui;

/// The version of Docker Compose whose commands these follow. Scripts check for at least 2.
const COMPOSE_VERSION: &str = "2.40.0";

/// Run Docker Compose commands
///
/// Replaces `docker compose` in scripts, with its options and defaults. Errors have the exit code 1, except those of
/// `config` and `convert`. Through a link named `docker-compose`, `config` also follows Docker.
#[derive(Debug, Args)]
#[command(
    mut_arg("environment", |arg| crate::connection::long_environment(arg).global(true)),
    mut_arg("project", |arg| arg.value_parser(ProjectSpelling::parse_long)),
    mut_arg("like", |arg| arg.global(true)),
    mut_arg("json", |arg| arg.global(true)),
    mut_arg("context", |arg| arg.global(true)),
    mut_arg("addr", |arg| arg.global(true)),
    mut_arg("socket", |arg| arg.global(true))
)]
pub(crate) struct ComposeArgs {
    #[command(flatten)]
    source: SourceArgs,

    /// Ignored: these only affect Docker's own output and speed
    #[arg(long, hide = true, aliases = ["ansi", "parallel"], allow_negative_numbers = true)]
    progress: Vec<String>,

    #[arg(long, hide = true, aliases = ["no-ansi", "verbose"], action = clap::ArgAction::Count)]
    all_resources: u8,

    /// Join the parts of container names with `_`, as Compose 1 did
    #[arg(long, hide = true)]
    compatibility: bool,

    /// Use Docker's defaults also where Mill 0.2 had others. A link named `docker-compose` sets this
    #[arg(long, hide = true)]
    as_docker: bool,

    /// Show what `up`, `create`, `scale` or `down` would do, and change nothing
    #[arg(long, global = true)]
    dry_run: bool,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,

    #[command(subcommand)]
    command: ComposeCommand,
}

#[derive(Debug, Subcommand)]
enum ComposeCommand {
    Up(Box<up::UpArgs>),
    Create(Box<up::CreateArgs>),
    Scale(up::ScaleArgs),
    Down(down::DownArgs),
    Start(stop::StartArgs),
    Stop(stop::StopArgs),
    Restart(stop::RestartArgs),
    Kill(stop::KillArgs),
    Rm(down::RmArgs),
    Run(Box<run::RunArgs>),
    Exec(inside::ExecArgs),
    Cp(inside::CpArgs),
    Logs(inside::LogsArgs),
    Ps(PsArgs),
    Wait(exits::WaitArgs),
    Top(details::TopArgs),
    Images(details::ImagesArgs),
    Events(events::EventsArgs),
    Ls(list::LsArgs),
    Port(list::PortArgs),
    Pull(images::PullArgs),
    Push(images::PushArgs),
    Build(images::BuildArgs),
    Config(config::ConfigArgs),
    Convert(convert::ConvertArgs),
    Version(VersionArgs),
}

impl ComposeCommand {
    const fn changes_project(&self) -> bool {
        match self {
            Self::Exec(_)
            | Self::Cp(_)
            | Self::Logs(_)
            | Self::Ps(_)
            | Self::Port(_)
            | Self::Top(_)
            | Self::Images(_)
            | Self::Events(_)
            | Self::Push(_) => false,
            Self::Wait(args) => args.down_project,
            _ => true,
        }
    }

    const fn has_dry_run(&self) -> bool {
        matches!(self, Self::Up(_) | Self::Create(_) | Self::Scale(_) | Self::Down(_))
    }
}

/// Show the version of Docker Compose that these commands follow
#[derive(Debug, Args)]
struct VersionArgs {
    /// Print only the version number
    #[arg(long)]
    short: bool,

    /// Output format
    #[arg(short, long, value_parser = ["pretty", "json"])]
    format: Option<String>,
}

pub(crate) async fn run(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    args: &ComposeArgs,
) -> Result<(), CliError> {
    match &args.command {
        ComposeCommand::Config(own) if args.as_docker => {
            config::run(ui, invocation, args, own).map_err(as_docker)
        }
        ComposeCommand::Config(own) => config::run(ui, invocation, args, own),
        ComposeCommand::Convert(own) => convert::run(ui, invocation, &args.source, own),
        ComposeCommand::Version(own) => version(ui, own),
        ComposeCommand::Ls(own) => list::ls(ui, invocation, own).await.map_err(as_docker),
        _ => Box::pin(run_on_project(ui, invocation, args)).await.map_err(as_docker),
    }
}

async fn run_on_project(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    args: &ComposeArgs,
) -> Result<(), CliError> {
    if args.dry_run && !args.command.has_dry_run() {
        return Err(CliError::usage("`--dry-run` works only with `up`, `create`, `scale` and `down`")
            .hint("nothing was changed"));
    }
    let mut target = Target::find(&args.source, invocation)?;
    target.is_dry_run = args.dry_run;
    target.is_linked = args.as_docker;
    target.has_old_names = args.compatibility || target.is_set("COMPOSE_COMPATIBILITY");
    let target = &target;
    identity::check_shortened(target).await?;
    if args.command.changes_project() {
        crate::ui::target_line::announce(ui, Some(&target.project))?;
    }
    match &args.command {
        ComposeCommand::Up(args) => up::run(ui, target, args).await,
        ComposeCommand::Create(args) => up::create(ui, target, args).await,
        ComposeCommand::Scale(args) => up::scale(ui, target, args).await,
        ComposeCommand::Wait(args) => exits::wait(ui, target, args).await,
        ComposeCommand::Top(args) => details::top(ui, target, args).await,
        ComposeCommand::Images(args) => details::images(ui, target, args).await,
        ComposeCommand::Events(args) => events::run(ui, target, args).await,
        ComposeCommand::Down(args) => down::down(ui, target, args).await,
        ComposeCommand::Rm(args) => down::rm(ui, target, args).await,
        ComposeCommand::Start(args) => stop::start(ui, target, args).await,
        ComposeCommand::Stop(args) => stop::stop(ui, target, args).await,
        ComposeCommand::Restart(args) => stop::restart(ui, target, args).await,
        ComposeCommand::Kill(args) => stop::kill(ui, target, args).await,
        ComposeCommand::Run(args) => run::run(ui, target, args).await,
        ComposeCommand::Exec(args) => inside::exec(target, args).await,
        ComposeCommand::Cp(args) => inside::cp(ui, target, args).await,
        ComposeCommand::Logs(args) => inside::logs(ui, target, args).await,
        ComposeCommand::Ps(args) => list::ps(ui, target, args).await,
        ComposeCommand::Port(args) => list::port(ui, target, args).await,
        ComposeCommand::Pull(args) => images::pull(ui, target, args).await,
        ComposeCommand::Push(args) => images::push(ui, target, args).await,
        ComposeCommand::Build(args) => Box::pin(images::build(ui, target, args)).await,
        ComposeCommand::Config(_)
        | ComposeCommand::Convert(_)
        | ComposeCommand::Version(_)
        | ComposeCommand::Ls(_) => Ok(()),
    }
}

/// Gives one of Mill's own errors the exit code that Docker Compose has for all of them.
pub(crate) fn as_docker(error: CliError) -> CliError {
    match error.exit {
        Exit::Usage | Exit::Unreachable | Exit::Refused => CliError { exit: Exit::Failed, ..error },
        Exit::Ok | Exit::Failed | Exit::Interrupted | Exit::Program(_) => error,
    }
}

fn version(ui: &mut Ui<'_>, args: &VersionArgs) -> Result<(), CliError> {
    let line = match args.format.as_deref() {
        _ if args.short => COMPOSE_VERSION.to_owned(),
        Some("json") => serde_json::json!({"version": format!("v{COMPOSE_VERSION}")}).to_string(),
        _ => format!(
            "Mill {}, compatible with Docker Compose version v{COMPOSE_VERSION}",
            crate::own_version::own()
        ),
    };
    Ok(writeln!(ui.data, "{line}")?)
}
