//! Selects the nodes for an upgrade or a reboot, and logs in to their machines.

use clap::Args;
use mill_api::Api;
use mill_api::nodes::{Node, NodeState};
use mill_api::status::Status;
use mill_local::ssh::Destination;
use mill_model::NodeName;

use super::join_names;
use super::machine::{Machine, is_same_cluster};
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::Ui;

#[derive(Debug, Args)]
pub(crate) struct SshArgs {
    /// SSH user for all nodes (default: the login that `mill init` or `mill node add` used, or else root)
    #[arg(long, value_name = "USER")]
    ssh_user: Option<String>,
}

/// A node and its machine.
pub(crate) struct Target {
    pub(crate) node: Node,
    pub(crate) machine: Machine,
}

pub(crate) const fn is_up(node: &Node) -> bool {
    matches!(node.state, NodeState::Ready | NodeState::Draining)
}

/// Returns a connection that knows all nodes, since each of them will be away for a moment.
pub(crate) async fn connect_to_cluster(invocation: &Invocation) -> Result<(Api, Status), CliError> {
    let status = invocation.api()?.status().await?;
    invocation.connection().learn(&status.nodes);
    Ok((invocation.api()?, status))
}

/// Returns the named nodes, or all if none is named. Each must be up.
pub(crate) fn select<'a>(status: &'a Status, names: &[NodeName]) -> Result<Vec<&'a Node>, CliError> {
    let all = || status.nodes.iter();
    if let Some(unknown) = names.iter().find(|name| all().all(|node| node.name != **name)) {
        return Err(CliError::new(Exit::Refused, format!("there is no node `{unknown}`"))
            .hint(format!("there are: {}", join_names(all().map(|node| &node.name), ", "))));
    }
    if status.leader.is_none() {
        return Err(CliError::new(Exit::Refused, "the cluster has no leader")
            .hint("see `mill status`; nothing was changed"));
    }
    let selected: Vec<&Node> = all().filter(|node| names.is_empty() || names.contains(&node.name)).collect();
    if let Some(node) = selected.iter().find(|node| !is_up(node)) {
        return Err(CliError::new(Exit::Refused, format!("{} is {}", node.name, node.state.as_str()))
            .hint("bring it back or remove it, or name only the nodes that are up; nothing was changed"));
    }
    Ok(selected)
}

/// Logs in to the machine of each node, and makes sure that it is that node.
pub(crate) async fn log_in(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    args: &SshArgs,
    nodes: &[&Node],
) -> Result<Vec<Target>, CliError> {
    let (logins, mut targets) = (invocation.connection().ssh_logins(), vec![]);
    for node in nodes {
        let destination = destination(node, logins.get(&node.name).map(|login| &login.destination), args)?;
        let other_login =
            format!("to reach {} by another login, run `mill node add USER@HOST` with it", node.name);
        let machine = Machine::connect(ui, &destination).await.map_err(|error| {
            let hint = error.hint.iter().chain([&other_login]).cloned().collect::<Vec<_>>().join("; ");
            error.hint(hint)
        })?;
        let status = if machine.facts.has_mill() { machine.status().await? } else { None };
        let own = std::slice::from_ref(*node);
        if !status.is_some_and(|status| status.node == node.name && is_same_cluster(&status.nodes, own)) {
            return Err(CliError::new(
                Exit::Refused,
                format!("{destination} isn't {} of this cluster", node.name),
            )
            .hint(format!("{other_login}; nothing was changed")));
        }
        targets.push(Target { node: (*node).clone(), machine });
    }
    Ok(targets)
}

fn destination(node: &Node, saved: Option<&Destination>, args: &SshArgs) -> Result<Destination, CliError> {
    let destination = saved.cloned().map_or_else(|| format!("root@{}", node.public_address()).parse(), Ok);
    let destination = match &args.ssh_user {
        Some(user) => destination.and_then(|destination| destination.with_user(user)),
        None => destination,
    };
    destination
        .map_err(|_| CliError::usage("`--ssh-user` isn't a user name").hint("write `--ssh-user ubuntu`"))
}

/// The leader comes last, so that it has to hand over only once.
pub(crate) fn put_leader_last(pending: &mut [Target], status: &Status) {
    pending.sort_by_key(|target| status.leader.as_ref() == Some(&target.node.name));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures;

    #[test]
    fn saved_login_wins_over_the_address_and_the_flag_over_its_user() {
        let node = Node { advertise: [10, 0, 0, 1].into(), ..fixtures::nodes().remove(0) };
        let saved = "ann@alias:2222".parse().unwrap();
        for (saved, user, expected) in [
            (None, None, "root@10.0.0.1"),
            (None, Some("ubuntu"), "ubuntu@10.0.0.1"),
            (Some(&saved), None, "ann@alias:2222"),
            (Some(&saved), Some("bob"), "bob@alias:2222"),
        ] {
            let args = SshArgs { ssh_user: user.map(str::to_owned) };
            assert_eq!(destination(&node, saved, &args).unwrap().to_string(), expected);
        }
    }
}
