//! Maps each command to its connection options and to its implementation.

use super::{complete, man, node};
use crate::Command;
use crate::commands::{
    self, actors, adopt, allocs, backup, cert, compose, context, cp, dashboard, deploy, dns, doctor, down,
    drain, env, events, history, init, inspect, join, kill, login, maintenance, mesh, nodes, notify, plan,
    port_forward, promote, provider, ps, rebalance, recover, registry, restart, rollback, routes, run, scale,
    secret, services, settings, ship, spawn, status, stop, token, top, undeploy, unseal, up, version, volume,
    why,
};
use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::ui::Ui;

impl Command {
    /// Returns `None` for a command that asks no cluster.
    #[expect(clippy::too_many_lines, reason = "a table, in which each command stands once")]
    pub(crate) fn connection(&self) -> Option<&ConnectionArgs> {
        Some(match self {
            Self::Up(args) => &args.reach,
            Self::Down(args) => &args.reach,
            Self::Adopt(args) => &args.reach,
            Self::Compose(args) => &args.reach,
            Self::Env(args) => args.reach(),
            Self::Maintenance(args) => args.reach(),
            Self::Image(args) => args.reach(),
            Self::Plan(args) => &args.reach,
            Self::Deploy(args) => &args.reach,
            Self::Doctor(args) => &args.reach,
            Self::Version(args) => &args.connection,
            Self::Init(args) => &args.reach,
            Self::Join(args) => &args.reach,
            Self::Recover(args) => &args.reach,
            Self::Backup(args) => args.reach(),
            Self::Promote(args) => &args.reach,
            Self::Rollback(args) => &args.reach,
            Self::History(args) => &args.reach,
            Self::Scale(args) => &args.reach,
            Self::Restart(args) => &args.reach,
            Self::Stop(args) => &args.reach,
            Self::Start(args) => &args.reach,
            Self::Undeploy(args) => &args.reach,
            Self::Secret(args) => args.reach(),
            Self::Run(args) => &args.reach,
            Self::Spawn(args) => &args.reach,
            Self::Ps(args) => &args.reach,
            Self::Kill(args) => &args.reach,
            Self::Status(args) => &args.reach,
            Self::Services(args) => &args.reach,
            Self::Allocs(args) => &args.reach,
            Self::Nodes(args) => &args.reach,
            Self::Machines(command) => command.reach(),
            Self::Drain(args) => &args.reach,
            Self::Rebalance(args) => &args.reach,
            Self::Settings(args) => &args.reach,
            Self::Resume(args) => &args.reach,
            Self::Remove(args) => &args.reach,
            Self::Leave(args) => &args.reach,
            Self::Inspect(args) => &args.reach,
            Self::Why(args) => &args.reach,
            Self::Logs(args) => &args.reach,
            Self::Events(args) => &args.reach,
            Self::Debug(args) => &args.reach,
            Self::PortForward(args) => &args.reach,
            Self::Exec(args) => &args.reach,
            Self::Cp(args) => &args.reach,
            Self::Top(args) => &args.reach,
            Self::Console(args) => &args.reach,
            Self::Ui(args) => &args.reach,
            Self::Ship(args) => args.reach(),
            Self::Domain(args) => args.reach(),
            Self::Notify(args) => args.reach(),
            Self::Actors(args) => args.reach(),
            Self::Mesh(args) => &args.reach,
            Self::Token(args) => args.reach(),
            Self::Registry(args) => args.reach(),
            Self::Dns(args) => &args.reach,
            Self::Routes(args) => &args.reach,
            Self::Volume(args) => args.reach(),
            Self::Provider(args) => args.reach(),
            Self::Unseal(args) => &args.reach,
            Self::Cert(args) => args.reach(),
            Self::Login(_)
            | Self::Logout(_)
            | Self::Context(_)
            | Self::Completions(_)
            | Self::Man(_)
            | Self::Dev(_)
            | Self::Daemon(_)
            | Self::Plane(_)
            | Self::Halt(_)
            | Self::Clean(_)
            | Self::Package(_) => return None,
        })
    }
}

#[expect(clippy::too_many_lines, reason = "a table, in which each command stands once")]
pub(crate) async fn run(ui: &mut Ui<'_>, invocation: &Invocation, command: &Command) -> Result<(), CliError> {
    match command {
        Command::Up(args) => Box::pin(up::run(ui, invocation, args)).await,
        Command::Down(args) => down::run(ui, invocation, args).await,
        Command::Adopt(args) => adopt::run(ui, invocation, args).await,
        Command::Compose(args) => compose::run(ui, invocation, args).await,
        Command::Env(args) => env::run(ui, invocation, args).await,
        Command::Maintenance(args) => maintenance::run(ui, invocation, args).await,
        Command::Image(args) => commands::image::run(ui, invocation, args).await,
        Command::Plan(args) => plan::run(ui, invocation, args).await,
        Command::Deploy(args) => Box::pin(deploy::run(ui, invocation, args)).await,
        Command::Doctor(_) => doctor::run(ui, invocation).await,
        Command::Completions(args) => complete::run(ui, args),
        Command::Version(_) => version::run(ui, invocation).await,
        Command::Man(args) => man::run(args),
        Command::Init(args) => init::run(ui, invocation, args).await,
        Command::Join(args) => join::run(ui, invocation, args).await,
        Command::Recover(args) => recover::run(ui, invocation, args).await,
        Command::Backup(args) => backup::run(ui, invocation, args).await,
        Command::Login(args) => login::login(ui, args).await,
        Command::Logout(args) => login::logout(ui, args),
        Command::Context(args) => context::run(ui, args),
        Command::Promote(args) => promote::run(ui, invocation, args).await,
        Command::Rollback(args) => rollback::run(ui, invocation, args).await,
        Command::History(args) => history::run(ui, invocation, args).await,
        Command::Scale(args) => scale::run(ui, invocation, args).await,
        Command::Restart(args) => restart::run(ui, invocation, args).await,
        Command::Stop(args) => stop::stop(ui, invocation, args).await,
        Command::Start(args) => stop::start(ui, invocation, args).await,
        Command::Undeploy(args) => undeploy::run(ui, invocation, args).await,
        Command::Secret(args) => secret::run(ui, invocation, args).await,
        Command::Run(args) => run::run(ui, invocation, args).await,
        Command::Spawn(args) => spawn::run(ui, invocation, args).await,
        Command::Ps(args) => match args.containers(invocation).await? {
            Some(query) => compose::list_containers(ui, invocation, query).await,
            None => ps::run(ui, invocation, args).await,
        },
        Command::Kill(args) => kill::run(ui, invocation, args).await,
        Command::Status(args) => status::run(ui, invocation, args).await,
        Command::Services(args) => services::run(ui, invocation, args).await,
        Command::Allocs(args) => allocs::run(ui, invocation, args).await,
        Command::Nodes(_) => nodes::run(ui, invocation).await,
        Command::Machines(command) => node::run(ui, invocation, command).await,
        Command::Drain(args) => drain::drain(ui, &invocation.api()?, args).await,
        Command::Rebalance(args) => rebalance::run(ui, &invocation.api()?, args).await,
        Command::Settings(args) => settings::run(ui, &invocation.api()?, args).await,
        Command::Resume(args) => drain::resume(ui, &invocation.api()?, args).await,
        Command::Remove(args) => drain::remove(ui, invocation, args).await,
        Command::Leave(args) => drain::leave(ui, &invocation.api()?, args).await,
        Command::Inspect(args) => inspect::run(ui, invocation, args).await,
        Command::Why(args) => why::run(ui, invocation, args).await,
        Command::Logs(args) => commands::logs::run(ui, invocation, args).await,
        Command::Events(args) => events::run(ui, &invocation.api()?, args).await,
        Command::Debug(args) => commands::exec::debug(ui, invocation, args).await,
        Command::PortForward(args) => port_forward::run(ui, invocation, args).await,
        Command::Exec(args) => commands::exec::run(invocation, args).await,
        Command::Cp(args) => cp::run(ui, invocation, args).await,
        Command::Top(args) => top::run(ui, invocation, args).await,
        Command::Console(args) => commands::console::run(ui, &invocation.api()?, args).await,
        Command::Ui(args) => dashboard::run(ui, &invocation.api()?, args).await,
        Command::Ship(args) => ship::run(ui, &invocation.api()?, args).await,
        Command::Domain(args) => commands::domain::run(ui, &invocation.api()?, args).await,
        Command::Notify(args) => notify::run(ui, &invocation.api()?, args).await,
        Command::Actors(args) => actors::run(ui, &invocation.api()?, args).await,
        Command::Mesh(args) => mesh::run(ui, &invocation.api()?, args).await,
        Command::Token(args) => token::run(ui, &invocation.api()?, args).await,
        Command::Registry(args) => registry::run(ui, &invocation.api()?, args).await,
        Command::Dns(args) => dns::run(ui, invocation, args).await,
        Command::Routes(_) => routes::run(ui, &invocation.api()?).await,
        Command::Volume(args) => volume::run(ui, invocation, args).await,
        Command::Provider(args) => provider::run(ui, &invocation.api()?, args).await,
        Command::Unseal(args) => unseal::run(ui, &invocation.api()?, args).await,
        Command::Cert(args) => cert::run(ui, &invocation.api()?, args).await,
        // `main` runs them.
        Command::Dev(_)
        | Command::Daemon(_)
        | Command::Plane(_)
        | Command::Halt(_)
        | Command::Clean(_)
        | Command::Package(_) => Ok(()),
    }
}
