//! Implements the commands `mill exec` and `mill debug`.

use std::num::NonZeroU32;

use clap::Args;
use mill_api::exec::ExecAsk;

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::interactive::exec::{ExecOptions, Following, Signals, began, follow, run_in, terminal};
use crate::source::name_args::ProjectOption;
use crate::source::workload;
use crate::ui::Ui;

/// Run a command in a running container
///
/// The command runs with the container's user and environment. On a terminal, it gets a TTY and receives Ctrl-C.
/// Otherwise stdin, stdout and stderr are passed through unchanged. `mill exec` returns the command's exit code. If
/// `mill exec` is terminated, so is the command.
#[derive(Debug, Args)]
#[command(
    mut_arg("environment", crate::connection::long_environment),
    after_help = "Examples:\n  mill exec web-7k2f -- sh\n  mill exec db -- pg_dump -U postgres shop > shop.sql\n  tar c conf | mill exec web -- tar x -C /etc"
)]
pub(crate) struct ExecArgs {
    /// An alloc (`web-7k2f`), or a service that runs one replica (`web`, `shop/web`)
    name: String,

    /// Command and arguments. The command is a path, or a name in the image's PATH
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<String>,

    #[command(flatten)]
    options: ExecOptions,

    /// Replica to use if the service has several, counted from 1
    #[arg(long, value_name = "N")]
    index: Option<NonZeroU32>,

    #[command(flatten)]
    project: ProjectOption,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

/// Open a debug shell in a container, even if its image has no shell
///
/// Appends the node's BusyBox tools (sh, ps, netstat, wget, nslookup, vi and many more) to PATH until the shell exits.
/// The shell runs as the container's user and shares its processes, files, environment and network. The container isn't
/// restarted.
#[derive(Debug, Args)]
pub(crate) struct DebugArgs {
    /// An alloc (`web-7k2f`), or a service (`web`, `shop/web`) for any of its replicas
    name: String,

    /// Command and arguments to run instead of the shell
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, default_value = "sh")]
    command: Vec<String>,

    #[command(flatten)]
    project: ProjectOption,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn run(invocation: &Invocation, args: &ExecArgs) -> Result<(), CliError> {
    let api = &invocation.api()?;
    let mut name = args.project.qualify(api, invocation, &args.name).await?;
    if args.index.is_some() {
        name = workload::replica(api, &workload::find(api, invocation, &name).await?, args.index)
            .await?
            .to_string();
    }
    run_in(api, &name, &args.command, &args.options).await
}

pub(crate) async fn debug(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    args: &DebugArgs,
) -> Result<(), CliError> {
    let api = &invocation.api()?;
    let (terminal, signals) = (terminal::is_one().then(terminal::size), Signals::hook()?);
    let mut exec = api.debug(&args.project.qualify(api, invocation, &args.name).await?).await?;
    exec.ask(&ExecAsk::Begin { command: args.command.clone(), terminal }).await?;
    let alloc = began(&mut exec).await?;
    if alloc.as_str() != args.name {
        ui.say(&format!("in {alloc}"))?;
    }
    follow(Following::new(exec, false, terminal.is_some()), signals).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Cli, Command};
    use clap::Parser as _;

    fn read(line: &str) -> ExecArgs {
        match Cli::try_parse_from(line.split(' ')).unwrap().command {
            Command::Exec(args) => args,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn what_follows_the_program_is_the_programs_own() {
        for (line, command, tty) in [
            ("mill exec web -- sh -c x", "sh -c x", false),
            ("mill exec web sh -c x", "sh -c x", false),
            ("mill exec -it web sh", "sh", true),
            ("mill exec web ls --json -n", "ls --json -n", false),
            ("mill exec --tty web -- -odd --", "-odd --", true),
        ] {
            let args = read(line);
            assert_eq!(
                (args.command.join(" ").as_str(), args.options.tty, args.name.as_str()),
                (command, tty, "web")
            );
            assert!(!args.reach.json && !args.options.no_input, "{line}");
        }
        assert!(Cli::try_parse_from(["mill", "exec", "web"]).is_err());
    }
}
