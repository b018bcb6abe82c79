//! The command line: the arguments and help of every command, and the implementation of those that ask a cluster.
//!
//! [`read`] parses the arguments. A [`Client`] then runs its command in a [`Shell`], and writes to a [`ui::Ui`]. Answers go to
//! stdout, all else to stderr; `--json` makes answers JSON. A [`CliError`] says what failed, why and what to do, and has one of
//! [`Exit`]'s codes. The doc comment of a command's `Args` is its help text.
//!
//! # Folders
//! A folder imports only those below it. No command imports another, and the modules in a folder form no cycle.
//!
//! | folder | subject |
//! |---|---|
//! | `app` | the command line as a whole: dispatch, usage errors, completion, man pages |
//! | `commands` | one module for each command, with its arguments and its output |
//! | `machines` | setting up, upgrading and rebooting machines over SSH |
//! | `interactive` | logs, shells, copies, forwarded ports and the console |
//! | `deploy` | reviewing a plan, applying it, and following the deploy |
//! | `storage` | building images, and sending images and the data of volumes |
//! | `source` | the files, the project and the names that a command means |
//! | `connection` | the cluster that a command asks, and the process that runs it |
//! | `ui` | output, questions and signals |
//!
//! # What it leaves out
//! - Planning. `mill-project` decides what a deploy would do, and what its user should know.
//! - The commands that work on the machine of a node ([`NodeCommand`]). They are only parsed here, and the `mill` crate runs them.
//!   So this crate needs none of a node's drivers, and builds for macOS and Windows.

mod app;
mod commands;
mod connection;
mod deploy;
mod error;
mod exit;
mod interactive;
mod machines;
mod own_version;
mod source;
mod storage;
pub mod ui;

#[cfg(test)]
mod tests;

use std::ffi::OsString;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use futures::future::LocalBoxFuture;

pub use self::app::complete::{SupportedShell, answer as complete};
pub use self::app::man::pages as man_pages;
pub use self::app::node_args::NodeArgs;
pub use self::app::node_commands::{CleanArgs, DaemonArgs, DevArgs, NodeCommand, PackageArgs, PlaneArgs};
use self::app::usage_errors::{tell, with_own_exit_code};
use self::app::{
    changing_commands, complete, dispatch, leading_options, man, node, overview, preview_check, selection,
};
pub use self::commands::backup::{BackupSettings, is_backup, write_scheduled as write_backup};
pub use self::commands::doctor;
use self::commands::{
    actors, adopt, allocs, backup, cert, compose, context, cp, dashboard, dns, down, drain, env, events,
    history, init, inspect, join, kill, login, maintenance, mesh, nodes, notify, plan, port_forward, promote,
    provider, ps, rebalance, recover, registry, restart, rollback, routes, run, scale, secret, services,
    settings, ship, spawn, status, stop, token, top, undeploy, unseal, up, version, volume, why,
};
use self::connection::invocation::{self, Invocation};
pub use self::connection::shell::{CONFIG_FILE, SOCKET, Shell};
pub use self::connection::text_file::read_text;
pub use self::error::CliError;
pub use self::exit::Exit;
pub use self::machines::set_release_url;
pub use self::own_version::set_version;

/// Name of the program.
const PROGRAM: &str = "mill";

/// Run containers on one to fifty machines
#[derive(Debug, Parser)]
#[command(
    name = PROGRAM,
    version = crate::own_version::own(),
    max_term_width = 100,
    after_help = exit::HELP,
    subcommand_required = true,
    arg_required_else_help = true
)]
pub(crate) struct Cli {
    #[command(subcommand)]
    command: Command,

    /// List all commands with descriptions, and the exit codes
    #[arg(long, action = clap::ArgAction::Help)]
    help_all: (),
}

#[derive(Debug, Subcommand)]
enum Command {
    Up(Box<up::UpArgs>),
    Down(Box<down::DownArgs>),
    Adopt(Box<adopt::AdoptArgs>),
    #[command(alias = "validate")]
    Plan(Box<plan::PlanArgs>),
    Deploy(Box<commands::deploy::DeployArgs>),
    Promote(promote::PromoteArgs),
    Rollback(rollback::RollbackArgs),
    History(history::HistoryArgs),
    Scale(scale::ScaleArgs),
    Restart(restart::RestartArgs),
    Stop(stop::StopArgs),
    Start(stop::StartArgs),
    Undeploy(undeploy::UndeployArgs),
    Maintenance(Box<maintenance::MaintenanceArgs>),
    Compose(Box<compose::ComposeArgs>),
    Env(Box<env::EnvArgs>),
    #[command(alias = "secrets")]
    Secret(Box<secret::SecretArgs>),
    #[command(alias = "volumes")]
    Volume(Box<volume::VolumeArgs>),
    #[command(alias = "images")]
    Image(commands::image::ImageArgs),
    #[command(alias = "route")]
    Routes(routes::RoutesArgs),
    #[command(alias = "domains")]
    Domain(commands::domain::DomainArgs),
    Dns(dns::DnsArgs),

    Run(Box<run::RunArgs>),
    Spawn(Box<spawn::SpawnArgs>),
    #[command(alias = "tasks")]
    Ps(ps::PsArgs),
    Kill(kill::KillArgs),

    Status(status::StatusArgs),
    #[command(alias = "service-list", alias = "ls")]
    Services(services::ServicesArgs),
    #[command(alias = "pods")]
    Allocs(allocs::AllocsArgs),
    Nodes(nodes::NodesArgs),
    #[command(flatten)]
    Machines(Box<node::MachineCommand>),
    Drain(drain::DrainArgs),
    #[command(alias = "undrain", alias = "uncordon")]
    Resume(drain::ResumeArgs),
    Remove(drain::RemoveArgs),
    Rebalance(rebalance::RebalanceArgs),
    #[command(alias = "setting")]
    Settings(settings::SettingsArgs),
    #[command(alias = "describe", alias = "show")]
    Inspect(inspect::InspectArgs),
    #[command(alias = "explain")]
    Why(why::WhyArgs),
    #[command(alias = "log")]
    Logs(commands::logs::LogsArgs),
    Events(events::EventsArgs),
    Exec(commands::exec::ExecArgs),
    Debug(commands::exec::DebugArgs),
    PortForward(port_forward::PortForwardArgs),
    Cp(cp::CpArgs),
    Top(top::TopArgs),
    Console(commands::console::ConsoleArgs),
    Ui(dashboard::DashboardArgs),
    Notify(Box<notify::NotifyArgs>),
    Ship(Box<ship::ShipArgs>),
    Actors(actors::ActorsArgs),
    Mesh(mesh::MeshArgs),

    Login(login::LoginArgs),
    Logout(login::LogoutArgs),
    #[command(alias = "contexts")]
    Context(context::ContextArgs),
    #[command(alias = "tokens")]
    Token(token::TokenArgs),
    #[command(alias = "registries")]
    Registry(registry::RegistryArgs),
    #[command(alias = "certs")]
    Cert(cert::CertArgs),

    Init(Box<init::InitArgs>),
    Join(join::JoinArgs),
    Leave(drain::LeaveArgs),
    Unseal(unseal::UnsealArgs),
    Provider(Box<provider::ProviderArgs>),
    Recover(recover::RecoverArgs),
    #[command(alias = "snapshot")]
    Backup(Box<backup::BackupArgs>),
    Dev(Box<DevArgs>),
    Daemon(Box<DaemonArgs>),
    Plane(PlaneArgs),
    /// Stop this machine's containers and unmount its volumes
    ///
    /// systemd runs this command at shutdown, after the daemon has stopped the containers. Any that still run stop in
    /// parallel, each with its stop signal and grace period.
    /// Stop the daemon first; it restarts the services when it next starts. Accepts the same settings as `mill daemon`.
    Halt(Box<DaemonArgs>),
    Doctor(doctor::DoctorArgs),
    Clean(CleanArgs),
    Package(PackageArgs),
    Version(version::VersionArgs),
    #[command(alias = "completion")]
    Completions(complete::CompletionsArgs),
    #[command(hide = true)]
    Man(man::ManArgs),
}

/// Result of reading the command line, for everything that the command line parser can't do itself.
pub enum Parsed {
    /// A command that asks a cluster: [`Client::run`] does it.
    Client(Client),
    Node(NodeCommand),
    /// Nothing is left to do but to end: help was printed, or the command line was wrong.
    Over(Exit),
}

/// A command that asks a cluster.
pub struct Client {
    command: Box<Command>,
    json: bool,
    scope: ui::Scope,
    line: Box<selection::CommandLine>,
}

/// Reads the command line. What is wrong with it is said here.
pub fn read(args: impl IntoIterator<Item = OsString>) -> Parsed {
    let args = compose::link::expand(args.into_iter().collect());
    let args = leading_options::move_behind_command(args, &Cli::command());
    match parse(&args) {
        Ok(client) => classify(client),
        Err(wrong) => Parsed::Over(tell(&wrong, &args)),
    }
}

fn parse(args: impl IntoIterator<Item: Into<OsString>>) -> Result<Client, clap::Error> {
    let args: Vec<OsString> = args.into_iter().map(Into::into).collect();
    let wants_all = args.get(1).is_some_and(|arg| arg == "--help-all");
    let command = if wants_all { Cli::command() } else { Cli::command().override_help(overview::text()) };
    let words = run::separate_program_flags(args, &command);
    let matches = command.try_get_matches_from(&words)?;
    let innermost = std::iter::successors(Some(&matches), |outer| Some(outer.subcommand()?.1)).last();
    let json = innermost.is_some_and(|matches| matches!(matches.try_get_one("json"), Ok(Some(true))));
    let mut scope = innermost.map(|matches| ui::Scope::of(matches, Cli::command)).unwrap_or_default();
    if let Some(compose) = matches.subcommand_matches("compose") {
        scope.add_files(ui::Scope::of(compose, Cli::command));
    }
    let command = Box::new(Cli::from_arg_matches(&matches)?.command);
    Ok(Client { command, json, scope, line: Box::new(selection::CommandLine { words, matches }) })
}

fn classify(client: Client) -> Parsed {
    Parsed::Node(match *client.command {
        Command::Daemon(args) => NodeCommand::Daemon(args),
        Command::Halt(args) => NodeCommand::Halt(args),
        Command::Dev(args) => NodeCommand::Dev(args),
        Command::Plane(args) => NodeCommand::Plane(args),
        Command::Clean(args) => NodeCommand::Clean(args),
        Command::Package(args) => NodeCommand::Package(args),
        Command::Doctor(args) if args.is_on_node() => NodeCommand::Doctor(args),
        _ => return Parsed::Client(client),
    })
}

impl Client {
    /// Runs the command in this process's shell, with its standard streams.
    pub async fn run(&self) -> Exit {
        let mut process = ui::Process::new(self.json);
        self.run_in(Shell::of_process(), &mut process.ui()).await
    }

    /// Runs the command to its end, and reports its error.
    ///
    /// The body of an `async fn` is compiled in the crate that polls it. With a boxed future, all commands are compiled here
    /// once, and not again in the binary and in each test program.
    pub fn run_in<'a>(&'a self, shell: Shell, ui: &'a mut ui::Ui<'_>) -> LocalBoxFuture<'a, Exit> {
        Box::pin(async move {
            match Box::pin(self.execute(shell, ui)).await {
                Ok(()) => Exit::Ok,
                Err(error) => report_to(ui, &error),
            }
        })
    }

    async fn execute(&self, shell: Shell, ui: &mut ui::Ui<'_>) -> Result<(), CliError> {
        let own_exit_code = |error| with_own_exit_code(error, &self.line.words);
        let invocation = self.resolve(shell).map_err(own_exit_code)?;
        let scope = self.scope.with_pin(invocation.environments().context.as_deref());
        ui.data_terminal.scope = scope.clone();
        ui.talk_terminal.scope = scope;

        Box::pin(preview_check::check(&self.line, &invocation)).await.map_err(own_exit_code)?;
        changing_commands::begin(ui, &invocation, &self.line)?;
        Box::pin(dispatch::run(ui, &invocation, &self.command)).await
    }

    fn resolve(&self, shell: Shell) -> Result<Invocation, CliError> {
        let connection = self.command.connection().cloned().unwrap_or_default();
        let bare = Invocation::new(shell.clone(), connection.clone(), invocation::Selection::default());
        Ok(Invocation::new(shell, connection, self.line.select(&bare)?))
    }
}

/// Runs a command with the standard streams of this process, and reports its error.
pub async fn with_ui(json: bool, command: impl AsyncFnOnce(&mut ui::Ui<'_>) -> Result<(), CliError>) -> Exit {
    let mut process = ui::Process::new(json);
    match command(&mut process.ui()).await {
        Ok(()) => Exit::Ok,
        Err(error) => report(&error, json),
    }
}

/// Says an error: on stderr for people, on stdout for programs that asked for JSON.
pub fn report(error: &CliError, json: bool) -> Exit {
    report_to(&mut ui::Process::new(json).ui(), error)
}

fn report_to(ui: &mut ui::Ui<'_>, error: &CliError) -> Exit {
    if !error.is_silent() {
        // If even this can't be written, there is no way left to report the failure.
        drop(match ui.json {
            true => writeln!(ui.data, "{}", error.json(&ui.talk_terminal.scope)),
            false => write!(ui.talk, "{}", error.render(&ui.talk_terminal)),
        });
    }
    error.exit
}

/// Says something to a person, beside all answers.
pub fn say(text: &str) {
    let mut process = ui::Process::new(false);
    // If even this can't be written, there is no way left to report the failure.
    drop(process.ui().say(text));
}
