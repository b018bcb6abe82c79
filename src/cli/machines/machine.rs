//! A machine on which scripts and `mill` run as root over SSH.

use std::net::{IpAddr, Ipv6Addr};

use mill_api::nodes::Node;
use mill_api::status::Status;
use mill_local::ssh::{Destination, Elevation, Input, Output, Session, SshError};
use mill_model::NodeName;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::facts::{self, Facts};
use crate::connection::contexts::SshLogin;
use crate::connection::shell::SOCKET;
use crate::error::{Because, CliError};
use crate::exit::Exit;
use crate::ui::{Ui, hidden};

/// Enough for the end of a package manager's output, where it names the cause.
const ERROR_LINES: usize = 15;

/// Prints the machine's address on this connection, and the way to become root. sudo doesn't pass `SSH_CONNECTION` on.
const FIRST_SCRIPT: &str = r#"
echo "$SSH_CONNECTION" | cut -d ' ' -f 3
if [ "$(id -u)" = 0 ]; then echo root
elif ! command -v sudo >/dev/null; then echo none
elif sudo -k -n true 2>/dev/null; then echo sudo
else echo password
fi"#;

pub(crate) struct Machine {
    session: Session,
    pub(crate) facts: Facts,
    /// Its own address on the SSH connection, if other nodes could use that.
    pub(super) address: Option<IpAddr>,
}

/// The output of `mill version --json`.
#[derive(Deserialize)]
pub(crate) struct Versions {
    /// The version of the installed binary.
    pub(crate) client: String,
    pub(super) server: DaemonVersion,
}

#[derive(Deserialize)]
pub(super) struct DaemonVersion {
    /// Outside a cluster, the name that the node would take.
    pub(super) node: NodeName,
}

impl Machine {
    /// Logs in, becomes root and reads the facts. `ssh` and sudo may prompt.
    pub(super) async fn connect(ui: &mut Ui<'_>, destination: &Destination) -> Result<Self, CliError> {
        let mut machine =
            Self { session: Session::new(destination.clone()), facts: Facts::default(), address: None };
        if ui.asks.is_some() {
            machine.session.log_in_on_terminal().await.map_err(|error| ssh_failed(destination, &error))?;
        }
        let output = machine.run("log in", FIRST_SCRIPT, &[], Input::Nothing).await?;
        let (address, rights) = output.split_once('\n').unwrap_or_default();
        // `ssh` prefers IPv6 for a host name, but other nodes may have only IPv4.
        let is_ipv6_meant = destination.host().parse::<Ipv6Addr>().is_ok();
        machine.address = address
            .parse()
            .ok()
            .filter(|address: &IpAddr| !address.is_loopback() && (address.is_ipv4() || is_ipv6_meant));
        machine.session.elevation = match rights.trim() {
            "root" => Elevation::None,
            "sudo" => Elevation::Sudo,
            "password" if ui.asks.is_some() => machine.ask_for_password(ui).await?,
            "password" => {
                return Err(machine.not_root("sudo needs a password, and there is no terminal to ask for it"));
            }
            _ => return Err(machine.not_root("the machine has no sudo")),
        };
        machine.facts = machine.read_facts().await?;
        Ok(machine)
    }

    async fn ask_for_password(&self, ui: &mut Ui<'_>) -> Result<Elevation, CliError> {
        let password = hidden::ask(ui, &format!("sudo password for {}: ", self.name()))?;
        // It is tried alone: after a wrong one, sudo would take the lines of a script for further attempts.
        let line = mill_model::SecretBox::new(format!("{}\n", String::from_utf8_lossy(password.expose())));
        let output = self.try_run("sudo -k -S -p '' true", &[], Input::Text(line.expose())).await?;
        if !output.succeeded {
            return Err(with_output(
                self.not_root("the password is wrong, or the user may not use sudo"),
                "sudo said",
                &output.stderr,
            ));
        }
        Ok(Elevation::SudoWithPassword(password))
    }

    fn not_root(&self, reason: &str) -> CliError {
        CliError::new(Exit::Refused, format!("{} can't run commands as root", self.name()))
            .because(reason)
            .hint("log in as root, or as a user who may use sudo")
    }

    pub(crate) const fn name(&self) -> &Destination {
        self.session.destination()
    }

    pub(super) async fn login(&self) -> SshLogin {
        SshLogin { destination: self.name().clone(), host: self.session.host_name().await }
    }

    /// Returns the addresses at which this client reaches the machine directly.
    pub(super) async fn direct_addresses(&self) -> Vec<IpAddr> {
        if self.session.is_proxied().await {
            return vec![];
        }
        mill_local::host::resolve(&self.session.host_name().await).await
    }

    pub(crate) fn disconnect(&self) {
        self.session.disconnect();
    }

    pub(crate) async fn read_facts(&self) -> Result<Facts, CliError> {
        self.run("check the machine", facts::SCRIPT, &[], Input::Nothing).await.map(Facts)
    }

    /// Runs a script that must succeed, and returns its stdout. `action` completes "failed to".
    pub(super) async fn run(
        &self,
        action: &str,
        script: &str,
        args: &[&str],
        input: Input<'_>,
    ) -> Result<String, CliError> {
        let output = self.try_run(script, args, input).await?;
        if output.succeeded { Ok(output.stdout) } else { Err(self.failed(action, &output)) }
    }

    async fn try_run(&self, script: &str, args: &[&str], input: Input<'_>) -> Result<Output, CliError> {
        self.session.run(script, args, input).await.map_err(|error| ssh_failed(self.name(), &error))
    }

    fn failed(&self, action: &str, output: &Output) -> CliError {
        let error = CliError::new(Exit::Failed, format!("{}: failed to {action}", self.name()));
        with_output(error, "the machine said", &output.stderr)
            .hint("fix the cause, and run the command again")
    }

    /// Starts a reboot. The connection may end before the command does.
    pub(crate) async fn reboot(&self) -> Result<(), CliError> {
        match self.session.run("systemctl --no-block reboot", &[], Input::Nothing).await {
            Ok(output) if !output.succeeded => Err(self.failed("reboot", &output)),
            Ok(_) | Err(SshError::Lost { .. }) => Ok(()),
            Err(error) => Err(ssh_failed(self.name(), &error)),
        }
    }

    /// Runs `mill … --json` against the machine's daemon, and returns its answer or its error.
    pub(super) async fn mill<T: DeserializeOwned>(
        &self,
        args: &[&str],
        input: Input<'_>,
    ) -> Result<T, CliError> {
        // Without a daemon, `mill` would otherwise fall back to one of root's contexts.
        let script = format!("MILL_SOCKET={SOCKET} mill \"$@\" --json");
        let output = self.try_run(&script, args, input).await?;
        // An answer may hold a token, so none of it goes into an error.
        serde_json::from_str(&output.stdout).map_err(|_| {
            let action = format!("run `mill {}`", args.first().unwrap_or(&""));
            remote_error(self.name(), &output.stdout).unwrap_or_else(|| self.failed(&action, &output))
        })
    }

    pub(crate) async fn versions(&self) -> Result<Versions, CliError> {
        self.mill(&["version"], Input::Nothing).await
    }

    /// Returns `None` if the daemon runs, but hasn't completed `mill init` or `mill join`.
    pub(crate) async fn status(&self) -> Result<Option<Status>, CliError> {
        match self.mill(&["status"], Input::Nothing).await {
            Ok(status) => Ok(Some(status)),
            Err(error) if error.exit == Exit::Unreachable && self.facts.has_first_release() => Ok(None),
            // That daemon still tells its version.
            Err(error) if error.exit == Exit::Unreachable => self.versions().await.map(|_| None),
            Err(error) => Err(error),
        }
    }
}

/// Returns true if two lists of nodes are of one cluster. Names and addresses may be the same in two, but not the
/// millisecond at which a node registered.
pub(super) fn is_same_cluster(one: &[Node], other: &[Node]) -> bool {
    one.iter().any(|a| other.iter().any(|b| (a.id, &a.name, a.since) == (b.id, &b.name, b.since)))
}

fn ssh_failed(name: &Destination, error: &SshError) -> CliError {
    let failed = |exit| CliError::new(exit, format!("{name}: {error}"));
    match error {
        SshError::Program(source) => failed(Exit::Failed).source(source).hint("install OpenSSH's client"),
        SshError::TemporaryFile(source) => {
            failed(Exit::Failed).source(source).hint("set TMPDIR to a writable directory")
        }
        SshError::Login { output } => with_output(failed(Exit::Unreachable), "ssh said", output)
            .hint("check that `ssh` can log in there and knows the host key, then run the command again"),
        SshError::NotStarted { output } => with_output(failed(Exit::Refused), "the machine said", output)
            .hint("log in as root, or as a user who may use sudo without a terminal"),
        SshError::Lost { output } => with_output(failed(Exit::Unreachable), "ssh said", output)
            .hint("run the command again to continue"),
    }
}

fn with_output(mut error: CliError, reason: &str, output: &str) -> CliError {
    let lines: Vec<&str> = output.lines().filter(|line| !line.trim().is_empty()).collect();
    let log_tail: Vec<String> =
        lines.iter().skip(lines.len().saturating_sub(ERROR_LINES)).map(|line| (*line).to_owned()).collect();
    if !log_tail.is_empty() {
        error.because.push(Because { reason: reason.to_owned(), log_tail });
    }
    error
}

/// Reads the error that `mill --json` prints.
fn remote_error(name: &Destination, stdout: &str) -> Option<CliError> {
    let document: serde_json::Value = serde_json::from_str(stdout).ok()?;
    let object = document.get("error")?;
    let is_its_code = |exit: &Exit| object["exit_code"] == exit.code();
    let exit = [Exit::Unreachable, Exit::Refused].into_iter().find(is_its_code).unwrap_or(Exit::Failed);
    let error = CliError::new(exit, format!("{name}: {}", object["message"].as_str()?));
    let reasons =
        object["because"].as_array().into_iter().flatten().filter_map(|because| because["reason"].as_str());
    // With `sudo`, its commands don't get this client's `--context` or `--addr`.
    let hint = object["hint"]
        .as_str()
        .map(|hint| format!("on {}: {}", name.host(), hint.replace("`mill ", "`sudo mill ")));
    Some(CliError { hint, ..reasons.fold(error, CliError::because) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures;
    use crate::ui::Terminal;

    #[test]
    fn error_of_a_remote_command_names_the_machine_and_keeps_its_exit_code() {
        let printed = CliError::new(Exit::Refused, "the name is taken")
            .because("so")
            .hint("see `mill nodes`")
            .json(&crate::ui::Scope::NONE);
        let error = remote_error(&"root@one".parse().unwrap(), &printed).unwrap();
        let text = "error: root@one: the name is taken\nbecause: so\nhint: on one: see `sudo mill nodes`\n";
        assert_eq!((error.render(&Terminal::plain()).as_str(), error.exit), (text, Exit::Refused));
    }

    #[test]
    fn twin_cluster_with_the_same_names_and_addresses_is_told_apart() {
        let (nodes, mut twins) = (fixtures::nodes(), fixtures::nodes());
        assert!(is_same_cluster(&nodes[..1], &twins));
        twins.iter_mut().for_each(|node| node.since.0 += 1);
        assert!(!is_same_cluster(&nodes, &twins));
    }
}
