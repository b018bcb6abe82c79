//! `mill remove`: removes nodes, and says what they knew.

use std::collections::BTreeSet;

use clap::Args;
use mill_api::client::ClientError;
use mill_api::nodes::{Node, NodeKnowledge, NodeState, RemoveQuery, RemovedNode};
use mill_api::routes::HostRoute;
use mill_api::{Api, ApiError, Code};
use mill_model::NodeName;
use mill_model::limits::RETIRING_CAS_MAX;
use mill_model::route::ANY_HOST;

use super::losses::Losses;
use super::{domains, find_all, joined};
use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::exit::Exit;
use crate::machines::protection::Protection;
use crate::ui::Ui;
use crate::ui::signals::interrupted;

/// Remove a node from the cluster
///
/// Use this for a node that is drained or permanently down. If the node is up or returns later, it stops its remaining
/// containers and can join again as a new node. The cluster rotates the keys that the node held, and the command lists
/// the secrets that the node could read.
///
/// If the node has the only copy of a volume, the command shows the volume and its last backup, and asks for
/// confirmation on a terminal. With several nodes, a script then needs `--yes`. For a drained node that is up, it waits one TTL for the names in `mill domain list`.
#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    /// Names of the nodes
    #[arg(value_name = "NODE", required = true)]
    nodes: Vec<NodeName>,

    /// Remove the node even if it isn't empty. Its replicas are rescheduled and its tasks are marked failed
    #[arg(long)]
    force: bool,

    /// Skip the confirmation for volumes and images that exist only on this node
    #[arg(short, long)]
    yes: bool,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn remove(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    args: &RemoveArgs,
) -> Result<(), CliError> {
    let api = &invocation.api()?;
    let all = api.nodes().await?;
    invocation.connection().learn(&all);
    let names = match args.nodes.as_slice() {
        [only] => vec![only.clone()],
        several => {
            let nodes = find_all(&all, several)?;
            if nodes.len() == all.len() {
                return Err(CliError::new(Exit::Failed, "these are all of the cluster's nodes")
                    .hint("add the new nodes first; `mill clean` removes Mill from a machine"));
            }
            if all.iter().filter(|node| node.roles.is_manager()).all(|node| several.contains(&node.name)) {
                return Err(CliError::new(Exit::Failed, "these are all of the cluster's primaries")
                    .hint("no node was removed; first add nodes that have the role `primary`"));
            }
            in_order(api, nodes).await
        }
    };
    let losses = Losses::find(api, &names).await?;
    if !args.force && (names.len() > 1 || losses.reachable_image().is_some()) {
        check_empty(&all, &args.nodes, &losses)?;
    }
    Protection::before_change(api).await.warn_of_removal(ui, &names)?;
    // Without a terminal, only a single node is removed unasked, as it always was.
    let is_unattended = ui.asks.is_none() && args.nodes.len() == 1;
    losses.confirm(ui, args.yes || is_unattended)?;

    let is_awaited = |node: &&Node| names.contains(&node.name) && node.state == NodeState::Draining;
    for node in all.iter().filter(is_awaited).filter(|node| !args.force && node.allocs == 0) {
        tokio::select! {
            waited = domains::wait_for_resolvers(ui, api, &node.name, None) => waited?,
            () = interrupted() => return Err(CliError::new(Exit::Interrupted, "no node was removed")),
        }
    }

    let routes = routes_for_reminder(api).await;
    let (mut removed, mut connection) = (vec![], None);
    for (done, name) in names.iter().enumerate() {
        let node = api.remove_node(name, RemoveQuery { force: args.force }).await;
        let node = node.map_err(|error| after_some(error.into(), &names[..done]))?;
        connection = invocation.connection().forget(&node.node).or(connection);
        if !ui.json && done + 1 < names.len() {
            ui.say(&format!("{name} is removed from the cluster"))?;
        }
        removed.push(node);
    }
    match removed.last().filter(|_| !ui.json || args.nodes.len() == 1) {
        Some(last) => {
            tell_removed(ui, &with_knowledge_of(last, &removed), &routes, "is removed from the cluster")?;
        }
        None => ui.answer(&removed, |_, _| String::new())?,
    }
    connection
        .map_or(Ok(()), |(context, url)| ui.say(&format!("the context `{context}` now connects to {url}")))
}

/// The server refuses each node only when its turn comes, after the question.
fn check_empty(all: &[Node], names: &[NodeName], losses: &Losses<'_>) -> Result<(), CliError> {
    let busy = all
        .iter()
        .find(|node| names.contains(&node.name) && node.allocs > 0 && node.state != NodeState::Down);
    let message = match (busy, losses.reachable_image()) {
        (Some(node), _) => format!("{} isn't empty", node.name),
        (None, Some(image)) => format!("no other node has an image of {}", image.image.repository),
        (None, None) => return Ok(()),
    };
    let hint = format!("no node was removed; `mill drain {}` moves everything elsewhere", joined(names));
    Err(ClientError::Refused(Box::new(ApiError::new(Code::Conflict, message).hint(hint))).into())
}

fn after_some(error: CliError, removed: &[NodeName]) -> CliError {
    if removed.is_empty() {
        return error;
    }
    let rest = error.hint.iter().map(|hint| format!("; {hint}")).collect::<String>();
    CliError { hint: Some(format!("already removed: {}{rest}", joined(removed))), ..error }
}

/// Adds the secrets that the other nodes have used.
fn with_knowledge_of(last: &RemovedNode, all: &[RemovedNode]) -> RemovedNode {
    let mut last = last.clone();
    if let Some(knows) = &mut last.knows {
        let known = || all.iter().filter_map(|node| node.knows.as_ref());
        let mut used: BTreeSet<_> = BTreeSet::new();
        used.extend(known().flat_map(|it| &it.used));
        knows.used = used.into_iter().cloned().collect();
        knows.tokens_until = known().filter_map(|it| it.tokens_until).min();
    }
    last
}

/// Nodes that are down go first, while the others still give a quorum. The one that answers goes last.
async fn in_order(api: &Api, mut nodes: Vec<&Node>) -> Vec<NodeName> {
    let mut here = None;
    for node in &nodes {
        if api.member(node.id).await.is_ok_and(|member| member.running_since.is_some()) {
            here = Some(node.id);
        }
    }
    nodes.sort_unstable_by_key(|node| (here == Some(node.id), node.state != NodeState::Down, node.id));
    nodes.into_iter().map(|node| node.name.clone()).collect()
}

/// A reminder of DNS records must not prevent a removal. The first release can't list routes.
pub(super) async fn routes_for_reminder(api: &Api) -> Vec<HostRoute> {
    api.routes().await.unwrap_or_default()
}

pub(super) fn tell_removed(
    ui: &mut Ui<'_>,
    removed: &RemovedNode,
    routes: &[HostRoute],
    what: &str,
) -> Result<(), CliError> {
    if ui.json {
        return ui.answer(removed, |_, _| String::new());
    }
    ui.say(&format!("{} {what}", removed.node.name))?;
    if let Some(route) = routes.iter().find(|route| route.host != ANY_HOST) {
        ui.say(&format!("if the DNS records of {} or your other domains, or a load balancer, still point at {}, remove that address: requests to it now fail", route.host, removed.node.public_address()))?;
    }
    removed.knows.as_ref().map_or(Ok(()), |knows| ui.say(&describe(knows)))
}

/// Describes the secrets that a node could read, the cluster's reaction, and what is left to do.
fn describe(knows: &NodeKnowledge) -> String {
    let mut keys = match knows.replaces_keys {
        true => "The cluster is rotating its keys: the node can't read secrets that are set from now on."
            .to_owned(),
        false => "The cluster keeps its keys until all nodes run this version of mill.".to_owned(),
    };
    if let Some(until) = knows.tokens_until {
        keys += &format!(
            "\nTokens stored in CI pipelines are valid until {until}, and for at most {RETIRING_CAS_MAX} removed primaries: replace them in time."
        );
    }
    let secrets = match knows.secrets {
        0 => return keys,
        1 => "the cluster's only secret".to_owned(),
        count => format!("the cluster's {count} secrets"),
    };
    let names: Vec<String> = knows.used.iter().map(ToString::to_string).collect();
    let used = match names.as_slice() {
        [] => "None of them was used by a container on it.".to_owned(),
        names => format!("Containers on it ran with {}.", names.join(", ")),
    };
    format!(
        "It could read {secrets}. {used}\n{keys}\nIf another person may have the machine or its disk, give these secrets new values: \
         `mill secret set NAME --roll`"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removed_node_is_told_with_what_it_knows_and_what_to_do() {
        let knows = |secrets: u32, used: &[&str], replaces_keys: bool| {
            let used = used.iter().map(|secret| secret.parse().unwrap()).collect();
            describe(&NodeKnowledge { secrets, used, replaces_keys, tokens_until: None })
        };
        let all = knows(12, &["cert", "shop/key"], true);
        assert!(all.starts_with(
            "It could read the cluster's 12 secrets. Containers on it ran with cert, shop/key."
        ));
        assert!(all.ends_with("`mill secret set NAME --roll`"), "{all}");
        assert!(knows(1, &[], true).starts_with("It could read the cluster's only secret. None of them"));
        assert!(knows(0, &[], false).starts_with("The cluster keeps its keys until"));
    }
}
