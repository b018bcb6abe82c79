//! Implements the `mill join` command.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use mill_api::Token;
use mill_api::client::Address;
use mill_api::daemon::{Daemon, DaemonState};
use mill_api::join::{JoinCluster, JoinedCluster};
use mill_api::token::TokenError;
use mill_model::NodeName;

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::exit::Exit;
use crate::machines::membership::{MemberArgs, no_daemon, unanswered, warn_of};
use crate::ui::secret_input::SecretSource;
use crate::ui::{Terminal, Ui};

/// Join this machine to a cluster
///
/// Connects to the local daemon's socket, which requires root, and returns when the node has joined. Prompts for a join
/// token: `mill init` prints one, and `mill token create --join` creates more.
///
/// Treat a join token like a root password: the machine becomes a full member, receives the cluster's keys and can read
/// every secret.
#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// Address of any node in the cluster: `10.0.0.1:4400`
    #[arg(value_name = "NODE")]
    at: Address,
    /// Join token; `-` reads stdin. Omit to be prompted, since other local users can see command-line arguments
    /// [env: MILL_JOIN_TOKEN]
    #[arg(long, value_name = "TOKEN")]
    token: Option<String>,
    /// Read the join token from a file
    #[arg(long, value_name = "FILE", conflicts_with = "token")]
    token_file: Option<PathBuf>,
    /// Node name (default: the daemon's `name` setting, or the hostname)
    #[arg(long)]
    name: Option<NodeName>,
    /// Address of this node for other nodes and for published ports
    #[arg(long, value_name = "ADDRESS")]
    advertise: Option<IpAddr>,
    #[command(flatten)]
    member: MemberArgs,
    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn run(ui: &mut Ui<'_>, invocation: &Invocation, args: &JoinArgs) -> Result<(), CliError> {
    let api = invocation.api().map_err(no_daemon)?;
    if args.token.is_none() {
        // Checked first, so that the user doesn't type a token in vain.
        check_idle(&api.daemon().await.map_err(unanswered)?)?;
    }
    let request = JoinCluster {
        at: if args.at.ssh.is_some() { args.at.to_string() } else { args.at.authority() },
        token: token(ui, args)?,
        name: args.name.clone(),
        advertise: args.advertise,
        roles: args.member.role,
        labels: args.member.labels.iter().cloned().collect(),
    };
    let joined = api.join_cluster(&request).await.map_err(unanswered)?;
    ui.answer(&joined, render)?;
    warn_of(ui, args.advertise)
}

/// Refuses if this machine's daemon is a member already.
fn check_idle(daemon: &Daemon) -> Result<(), CliError> {
    match daemon.state {
        DaemonState::Idle | DaemonState::Starting => Ok(()),
        DaemonState::Member => Err(CliError::new(Exit::Refused, "this node belongs to a cluster already")
            .because(format!("its data is in {}", daemon.data_dir.display()))
            .hint("`mill status` shows the cluster; `mill leave` takes this node out of it")),
    }
}

/// The token from where it was said to be. One that is typed on the line itself can be read by others on this machine.
fn token(ui: &mut Ui<'_>, args: &JoinArgs) -> Result<Token, CliError> {
    let text = match args.token.as_deref().filter(|text| *text != "-") {
        Some(text) => text.to_owned(),
        None => {
            let file = args.token.as_deref().map(Path::new).or(args.token_file.as_deref());
            let (option, variable) = ("--token-file", "MILL_JOIN_TOKEN");
            SecretSource { what: "join token", file, option, variable }.get(ui)?
        }
    };
    text.parse().map_err(|wrong: TokenError| {
        CliError::usage("the token can't be used")
            .source(&wrong)
            .hint("create a new token with `mill token create --join` on a node of the cluster")
    })
}

fn render(joined: &JoinedCluster, _: &Terminal) -> String {
    let JoinedCluster { node, url, nodes, .. } = joined;
    format!("Node:    {node} at {url}\nCluster: {nodes} nodes\n")
}

#[cfg(test)]
mod tests {
    use mill_model::NodeId;

    use super::*;
    use crate::tests::golden;

    #[test]
    fn a_node_that_has_joined_says_where_it_is() {
        let joined = JoinedCluster {
            node: "node-2".parse().unwrap(),
            id: NodeId(2),
            url: "https://10.0.0.2:4400".into(),
            nodes: 2,
        };
        golden::check("join", &render(&joined, &Terminal::plain()));
    }
}
