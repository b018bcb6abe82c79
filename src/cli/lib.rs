//! The command line: one file per command.
//!
//! A command's `Args` doc is its help text. Answers go to stdout, all else to stderr; `--json` makes answers JSON. An
//! error says what, why and what to do, and ends with one of [`exit::Exit`]'s codes.
//!
//! The commands that work on the machine of a node ([`NodeCommand`]) are only read here.

mod actors;
mod allocs;
mod attach;
mod attachments;
mod backup;
mod cert;
mod complete;
mod compose;
mod config_file;
mod connection;
mod console;
mod context;
mod contexts;
mod cp;
mod dashboard;
mod deploy;
mod dns;
pub mod doctor;
mod down;
mod drain;
mod env;
mod error;
pub mod escape;
mod events;
mod exec;
mod exit;
mod follow;
mod hints;
mod history;
mod image;
mod init;
mod inspect;
mod join;
mod kill;
mod label;
mod leading_options;
mod login;
mod logs;
mod machines;
mod maintenance;
mod man;
mod mesh;
mod names;
mod node;
mod node_args;
mod node_commands;
mod nodes;
mod notify;
mod overview;
mod plan;
mod port_forward;
mod promote;
mod provider;
mod ps;
mod readiness;
mod rebalance;
mod recover;
mod registry;
mod restart;
mod rollback;
mod routes;
mod run;
mod run_target;
mod scale;
mod secret;
mod secret_input;
mod selection;
mod services;
mod settings;
mod ship;
mod spawn;
mod status;
mod stop;
mod target_line;
mod text_file;
mod token;
mod top;
pub mod ui;
mod undeploy;
mod unknown_command;
mod unseal;
mod up;
mod usage_errors;
mod version;
mod volume;
mod why;
mod workload;

#[cfg(test)]
mod docs;
#[cfg(test)]
mod fixtures;
#[cfg(test)]
mod golden;
#[cfg(test)]
mod tests;

use std::ffi::OsString;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use mill_model::DeployId;

pub use backup::{BackupSettings, is_backup, write_scheduled as write_backup};
pub use complete::answer as complete;
pub use error::CliError;
pub use exit::Exit;
pub use machines::set_release_url;
pub use node_args::{CONFIG_FILE, NodeArgs, SOCKET};
pub use node_commands::{CleanArgs, DaemonArgs, DevArgs, NodeCommand, PlaneArgs};
pub use text_file::read_text;
use usage_errors::{tell, usage, with_own_exit_code};
pub use version::set_version;

/// Name of the program.
const PROGRAM: &str = "mill";

/// Run containers on one to fifty machines
#[derive(Debug, Parser)]
#[command(
    name = PROGRAM,
    version = crate::version::own(),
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
    #[command(alias = "validate")]
    Plan(Box<plan::PlanArgs>),
    Deploy(Box<deploy::DeployArgs>),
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
    Image(image::ImageArgs),
    #[command(alias = "route")]
    Routes(routes::RoutesArgs),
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
    Logs(logs::LogsArgs),
    Events(events::EventsArgs),
    Exec(exec::ExecArgs),
    Debug(exec::DebugArgs),
    PortForward(port_forward::PortForwardArgs),
    Cp(cp::CpArgs),
    Top(top::TopArgs),
    Console(console::ConsoleArgs),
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
    /// systemd runs this command at shutdown. Containers stop in parallel, each with its stop signal and grace period.
    /// Stop the daemon first; it restarts the services when it next starts. Accepts the same settings as `mill daemon`.
    Halt(Box<DaemonArgs>),
    Doctor(doctor::DoctorArgs),
    Clean(CleanArgs),
    Version(version::VersionArgs),
    #[command(alias = "completion")]
    Completions(complete::CompletionsArgs),
    #[command(hide = true)]
    Man(man::ManArgs),
}

/// Result of reading the command line, for everything that the command line parser can't do itself.
pub enum Invocation {
    /// A command that asks a cluster: [`run()`] does it.
    Client(Client),
    Node(NodeCommand),
    /// Nothing is left to do but to end: help was printed, or the command line was wrong.
    Over(Exit),
}

/// A command for [`run()`].
pub struct Client {
    command: Box<Command>,
    json: bool,
    scope: hints::Scope,
    line: Box<selection::CommandLine>,
}

/// Reads the command line. What is wrong with it is said here.
pub fn read(args: impl IntoIterator<Item = OsString>) -> Invocation {
    let args = leading_options::move_behind_command(args.into_iter().collect(), &Cli::command());
    match parse(&args) {
        Ok(client) => invocation(client),
        Err(wrong) => Invocation::Over(tell(&wrong, &args)),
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
    let mut scope = innermost.map(hints::Scope::of).unwrap_or_default();
    if let Some(compose) = matches.subcommand_matches("compose") {
        scope.add_files(compose);
    }
    let command = Box::new(Cli::from_arg_matches(&matches)?.command);
    Ok(Client { command, json, scope, line: Box::new(selection::CommandLine { words, matches }) })
}

fn invocation(client: Client) -> Invocation {
    Invocation::Node(match *client.command {
        Command::Daemon(args) => NodeCommand::Daemon(args),
        Command::Halt(args) => NodeCommand::Halt(args),
        Command::Dev(args) => NodeCommand::Dev(args),
        Command::Plane(args) => NodeCommand::Plane(args),
        Command::Clean(args) => NodeCommand::Clean(args),
        Command::Doctor(args) if args.reach.is_on_node() => NodeCommand::Doctor(args),
        _ => return Invocation::Client(client),
    })
}

/// Runs a command to its end.
pub async fn run(client: &Client) -> Exit {
    let steps = async |ui: &mut ui::Ui<'_>| {
        let selection = client.line.select(compose::ComposeFiles::here());
        let selection = selection.map_err(|error| with_own_exit_code(error, &client.line.words))?;
        selection.install();
        client.scope.with_pin(selection.environments.context.as_deref()).install();
        let checked = Box::pin(env::preview::check(&client.line, &selection)).await;
        checked.map_err(|error| with_own_exit_code(error, &client.line.words))?;
        target_line::begin(ui, &client.line)?;
        let narrowed =
            client.line.with_project(&selection).map(parse).transpose().map_err(|wrong| usage(&wrong))?;
        Box::pin(run_on(ui, &narrowed.as_ref().unwrap_or(client).command)).await
    };
    with_ui(client.json, steps).await
}

/// Runs a command with the standard streams of this process, and reports its error.
pub async fn with_ui(json: bool, command: impl AsyncFnOnce(&mut ui::Ui<'_>) -> Result<(), CliError>) -> Exit {
    let mut process = ui::Process::new(json);
    match command(&mut process.ui()).await {
        Ok(()) => Exit::Ok,
        Err(error) => report(&error, json),
    }
}

#[expect(clippy::too_many_lines, reason = "a table, in which each command stands once")]
async fn run_on(ui: &mut ui::Ui<'_>, command: &Command) -> Result<(), CliError> {
    match command {
        Command::Up(args) => up::run(ui, args).await,
        Command::Down(args) => down::run(ui, args).await,
        Command::Compose(args) => compose::run(ui, args).await,
        Command::Env(args) => env::run(ui, args).await,
        Command::Maintenance(args) => maintenance::run(ui, args).await,
        Command::Image(args) => image::run(ui, args).await,
        Command::Plan(args) => plan::run(ui, args).await,
        Command::Deploy(args) => deploy::run(ui, args).await,
        Command::Doctor(args) => doctor::run(ui, args).await,
        Command::Completions(args) => complete::run(ui, args),
        Command::Version(args) => version::run(ui, args).await,
        Command::Man(args) => man::run(args),
        Command::Init(args) => init::run(ui, args).await,
        Command::Join(args) => join::run(ui, args).await,
        Command::Recover(args) => recover::run(ui, args).await,
        Command::Backup(args) => backup::run(ui, args).await,
        Command::Login(args) => login::login(ui, args).await,
        Command::Logout(args) => login::logout(ui, args),
        Command::Context(args) => context::run(ui, args),
        Command::Promote(args) => promote::run(ui, &args.reach.api()?, args).await,
        Command::Rollback(args) => rollback::run(ui, &args.reach.api()?, args).await,
        Command::History(args) => history::run(ui, &args.reach.api()?, args).await,
        Command::Scale(args) => scale::run(ui, &args.reach.api()?, args).await,
        Command::Restart(args) => restart::run(ui, &args.reach.api()?, args).await,
        Command::Stop(args) => stop::stop(ui, &args.reach.api()?, args).await,
        Command::Start(args) => stop::start(ui, &args.reach.api()?, args).await,
        Command::Undeploy(args) => undeploy::run(ui, &args.reach.api()?, args).await,
        Command::Secret(args) => secret::run(ui, &args.reach().api()?, args).await,
        Command::Run(args) => run::run(ui, &args.reach.api()?, args).await,
        Command::Spawn(args) => spawn::run(ui, &args.reach.api()?, args).await,
        Command::Ps(args) => ps::run(ui, &args.reach.api()?, args).await,
        Command::Kill(args) => kill::run(ui, &args.reach.api()?, args).await,
        Command::Status(args) => status::run(ui, &args.reach.api()?, args).await,
        Command::Services(args) => services::run(ui, &args.reach.api()?, args).await,
        Command::Allocs(args) => allocs::run(ui, &args.reach.api()?, args).await,
        Command::Nodes(args) => nodes::run(ui, &args.reach.api()?, args).await,
        Command::Machines(command) => node::run(ui, command).await,
        Command::Drain(args) => drain::drain(ui, &args.reach.api()?, args).await,
        Command::Rebalance(args) => rebalance::run(ui, &args.reach.api()?, args).await,
        Command::Settings(args) => settings::run(ui, &args.reach.api()?, args).await,
        Command::Resume(args) => drain::resume(ui, &args.reach.api()?, args).await,
        Command::Remove(args) => drain::remove(ui, &args.reach.api()?, args).await,
        Command::Leave(args) => drain::leave(ui, &args.reach.api()?, args).await,
        Command::Inspect(args) => inspect::run(ui, &args.reach.api()?, args).await,
        Command::Why(args) => why::run(ui, &args.reach.api()?, args).await,
        Command::Logs(args) => logs::run(ui, &args.reach.api()?, args).await,
        Command::Events(args) => events::run(ui, &args.reach.api()?, args).await,
        Command::Debug(args) => exec::debug(ui, &args.reach.api()?, args).await,
        Command::PortForward(args) => port_forward::run(ui, &args.reach.api()?, args).await,
        Command::Exec(args) => exec::run(&args.reach.api()?, args).await,
        Command::Cp(args) => cp::run(ui, &args.reach.api()?, args).await,
        Command::Top(args) => top::run(ui, &args.reach.api()?, args).await,
        Command::Console(args) => console::run(ui, &args.reach.api()?, args).await,
        Command::Ui(args) => dashboard::run(ui, &args.reach.api()?, args).await,
        Command::Ship(args) => ship::run(ui, &args.reach().api()?, args).await,
        Command::Notify(args) => notify::run(ui, &args.reach().api()?, args).await,
        Command::Actors(args) => actors::run(ui, &args.reach().api()?, args).await,
        Command::Mesh(args) => mesh::run(ui, &args.reach.api()?, args).await,
        Command::Token(args) => token::run(ui, &args.reach().api()?, args).await,
        Command::Registry(args) => registry::run(ui, &args.reach().api()?, args).await,
        Command::Dns(args) => dns::run(ui, &args.reach.api()?, args).await,
        Command::Routes(args) => routes::run(ui, &args.reach.api()?).await,
        Command::Volume(args) => volume::run(ui, &args.reach().api()?, args).await,
        Command::Provider(args) => provider::run(ui, &args.reach().api()?, args).await,
        Command::Unseal(args) => unseal::run(ui, &args.reach.api()?, args).await,
        Command::Cert(args) => cert::run(ui, &args.reach().api()?, args).await,
        // `main` runs them.
        Command::Dev(_) | Command::Daemon(_) | Command::Plane(_) | Command::Halt(_) | Command::Clean(_) => {
            Ok(())
        }
    }
}

/// Says an error: on stderr for people, on stdout for programs that asked for JSON.
pub fn report(error: &CliError, json: bool) -> Exit {
    let mut process = ui::Process::new(json);
    let ui = process.ui();
    if !error.is_silent() {
        // If even this can't be written, there is no way left to report the failure.
        drop(match json {
            true => writeln!(ui.data, "{}", error.json()),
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

/// `14` or `#14`
fn parse_deploy(text: &str) -> Result<DeployId, String> {
    let number = text.strip_prefix('#').unwrap_or(text);
    number.parse().map(DeployId).map_err(|_| "a deploy is a number, as `mill history` lists them".to_owned())
}
