//! Handles user requests that describe nodes or act on them.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::sync::Arc;

use mill_api::nodes::{
    self, DrainRequest, LabelRequest, Member, Node, NodeKnowledge, NodeState, RebootForecast, RemoveQuery,
    RemovedNode,
};
use mill_api::{ApiError, Code};
use mill_control::leases::holds_lease;
use mill_fsm::level::ROTATED_KEYS;
use mill_fsm::{Cluster, Command};
use mill_model::{NodeId, NodeName};

use crate::caller::Caller;
use crate::lookup;
use crate::router::{Answer, Call, Router};
use crate::server::Server;

pub(crate) fn serve(router: &mut Router) {
    router
        .serve(nodes::LIST, list)
        .serve(nodes::LABEL, label)
        .serve(nodes::DRAIN, drain)
        .serve(nodes::DRAIN_SEVERAL, drain_several)
        .serve(nodes::DRAIN_STATELESS, drain_stateless)
        .serve(nodes::REBOOT_FORECAST, reboot_forecast)
        .serve(nodes::RESUME, resume)
        .serve(nodes::REMOVE, remove)
        .serve(nodes::MEMBER, member);
}

async fn list(Call { server, caller, cluster, .. }: Call) -> Answer<Vec<Node>> {
    let view = server.whole_view(&cluster, &caller).await;
    Ok(mill_views::nodes::nodes(&view))
}

async fn label(Call { server, caller, .. }: Call, name: NodeName, request: LabelRequest) -> Answer<Node> {
    if let Some(both) = request.unset.iter().find(|label| request.set.contains_key(*label)) {
        return Err(ApiError::new(Code::BadRequest, format!("conflicting changes to the label `{both}`"))
            .because("the request both sets and removes it")
            .hint("either set or remove it: setting a label replaces its value"));
    }
    let cluster = server.cluster();
    let node = lookup::node(&cluster, &name)?;
    let mut labels = node.labels.clone();
    labels.retain(|label, _| !request.unset.contains(label));
    labels.extend(request.set.clone());
    // What who asks again is told, whatever was said of it since.
    let told = Node { labels, ..mill_views::nodes::node(&server.view(&cluster), node) };
    let caller = caller.doing(&words(&request)).answering(&told);
    let (set, unset) = (request.set.clone(), request.unset.iter().cloned().collect());
    server.propose(&caller, Command::LabelNode { node: told.id, set, unset }).await?;
    let is_so = |node: &mill_fsm::Node| {
        request.set.iter().all(|(label, value)| node.labels.get(label) == Some(value))
            && !request.unset.iter().any(|label| node.labels.contains_key(label))
    };
    let cluster = server.reaches(|cluster| cluster.nodes.get(&told.id).is_none_or(is_so)).await;
    let now = cluster.nodes.get(&told.id).map(|node| mill_views::nodes::node(&server.view(&cluster), node));
    Ok(now.unwrap_or(told))
}

async fn drain(Call { server, caller, .. }: Call, name: NodeName) -> Answer<Node> {
    set_draining(&server, &caller, &name, |node| Command::DrainNode { node, drains: true }).await
}

async fn drain_several(Call { server, caller, .. }: Call, request: DrainRequest) -> Answer<Vec<Node>> {
    if request.nodes.is_empty() {
        return Err(
            ApiError::new(Code::BadRequest, "the request names no node").hint("`mill nodes` lists them")
        );
    }
    let cluster = server.cluster();
    let mut ids = BTreeSet::new();
    for name in &request.nodes {
        ids.insert(lookup::node(&cluster, name)?.facts.id);
    }

    let names: Vec<&str> = request.nodes.iter().map(NodeName::as_str).collect();
    server
        .propose(&caller.doing(&names.join(" ")), Command::DrainNodes(ids.iter().copied().collect()))
        .await?;
    let is_so =
        |cluster: &Arc<Cluster>| ids.iter().filter_map(|id| cluster.nodes.get(id)).all(|it| it.drains);
    let cluster = server.reaches(is_so).await;
    let view = server.view(&cluster);
    Ok(ids
        .iter()
        .filter_map(|id| cluster.nodes.get(id))
        .map(|it| mill_views::nodes::node(&view, it))
        .collect())
}

async fn drain_stateless(Call { server, caller, .. }: Call, name: NodeName) -> Answer<Node> {
    set_draining(&server, &caller, &name, Command::DrainStateless).await
}

async fn resume(Call { server, caller, .. }: Call, name: NodeName) -> Answer<Node> {
    set_draining(&server, &caller, &name, |node| Command::DrainNode { node, drains: false }).await
}

async fn reboot_forecast(Call { server, .. }: Call, name: NodeName) -> Answer<RebootForecast> {
    let cluster = server.cluster();
    Ok(mill_views::nodes::reboot_forecast(&server.view(&cluster), lookup::node(&cluster, &name)?))
}

async fn set_draining(
    server: &Server,
    caller: &Caller,
    name: &NodeName,
    command: fn(NodeId) -> Command,
) -> Result<Node, ApiError> {
    let node = lookup::node(&server.cluster(), name)?.facts.id;
    let command = command(node);
    let drains = !matches!(command, Command::DrainNode { drains: false, .. });
    server.propose(caller, command).await?;
    let is_so = |cluster: &Arc<Cluster>| cluster.nodes.get(&node).is_none_or(|node| node.drains == drains);
    let cluster = server.reaches(is_so).await;
    Ok(mill_views::nodes::node(&server.view(&cluster), lookup::node(&cluster, name)?))
}

async fn remove(
    Call { server, caller, .. }: Call,
    name: NodeName,
    RemoveQuery { force }: RemoveQuery,
) -> Answer<RemovedNode> {
    let cluster = server.cluster();
    let told = mill_views::nodes::node(&server.view(&cluster), lookup::node(&cluster, &name)?);
    if !force && told.allocs > 0 && told.state != NodeState::Down {
        return Err(ApiError::new(Code::Conflict, format!("{name} isn't empty"))
            .because(match told.allocs {
                1 => "an alloc runs on it".to_owned(),
                allocs => format!("{allocs} allocs run on it"),
            })
            .hint(format!("`mill drain {name}` moves them elsewhere first; `--force` ends them")));
    }
    if !force && told.state != NodeState::Down {
        refuse_last_image_copy(&cluster, &told)?;
    }
    let id = told.id;
    refuse_lease_holder(&server, &cluster, &told, force)?;
    let replaces_keys = cluster.level >= ROTATED_KEYS;
    let replaces_ca = replaces_keys && cluster.knows_ca_key(lookup::node(&cluster, &name)?);
    let knows = NodeKnowledge {
        secrets: u32::try_from(cluster.secrets().count()).unwrap_or(u32::MAX),
        used: cluster.secrets_used_on(id).into_iter().cloned().collect(),
        replaces_keys,
        tokens_until: replaces_ca.then(|| server.now().after(server.timings.removed_ca_kept)),
    };
    let told = RemovedNode { node: told, knows: Some(knows) };
    server.propose(&caller.answering(&told), Command::RemoveNode(id)).await?;
    server.reaches(|cluster| !cluster.nodes.contains_key(&id)).await;
    Ok(told)
}

/// No registry has a pushed image.
fn refuse_last_image_copy(cluster: &Cluster, node: &Node) -> Answer<()> {
    let mut images = cluster.images.iter();
    let Some((id, _)) = images.find(|(_, it)| it.holders.len() == 1 && it.holders.contains(&node.id)) else {
        return Ok(());
    };
    let name = &node.name;
    Err(ApiError::new(Code::Conflict, format!("{name} has the only copy of an image of {}", id.repository))
        .hint(format!("`mill drain {name}` copies it to another node; `--force` gives it up")))
}

/// A removal ends a node's replicas at once, so a scheduler's replacement would start beside it. Only the user knows that a machine is off.
fn refuse_lease_holder(server: &Server, cluster: &Cluster, node: &Node, force: bool) -> Answer<()> {
    let is_down = node.state == NodeState::Down;
    let mut running = cluster.allocs_on(node.id).filter(|it| it.is_live() && it.completed_with().is_none());
    let holder = running.find(|alloc| holds_lease(cluster, alloc));
    let Some(holder) = holder.filter(|_| !(force && is_down)) else { return Ok(()) };

    let (name, seconds) = (&node.name, server.timings.lost_replica_grace.as_secs());
    let hint = if is_down {
        format!("try again in {seconds} s; if the machine is certainly off, add `--force`")
    } else {
        format!("try again when `mill drain {name}` has moved it")
    };
    Err(ApiError::new(Code::Conflict, format!("{} may still run on {name}", holder.workload))
        .because("it must never run twice, and its lease hasn't ended yet")
        .hint(hint))
}

async fn member(Call { server, .. }: Call, number: NodeId) -> Answer<Member> {
    let cluster = server.cluster();
    let is_this_node = cluster.nodes.get(&number).is_some_and(|node| node.facts.name == server.node_name());
    let running_since = is_this_node.then_some(server.about.since);
    Ok(Member { number, removed: cluster.was_removed(number), running_since })
}

/// `zone=a disk-`, as it is typed.
fn words(request: &LabelRequest) -> String {
    let mut words = String::new();
    for (label, value) in &request.set {
        let _ = write!(words, " {label}={value}");
    }
    for label in &request.unset {
        let _ = write!(words, " {label}-");
    }
    words.trim_start().to_owned()
}
