//! Presents machines in API answers.

use mill_api::nodes::{Node, NodeState, RebootForecast};
use mill_control::leader::{MirrorRoom, reboots};
use mill_gossip::Liveness;
use mill_model::Timestamp;
use mill_model::outage::Reachability;

use super::{View, count, total};

/// All machines, by name.
pub fn nodes(view: &View<'_>) -> Vec<Node> {
    let mut nodes: Vec<Node> = view.cluster.nodes.values().map(|known| node(view, known)).collect();
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    nodes
}

pub fn node(view: &View<'_>, node: &mill_fsm::Node) -> Node {
    let facts = &node.facts;
    let (state, since) = state(view, node);
    let answers_probes =
        view.outages.get(&facts.id).is_some_and(|it| it.machine != Reachability::Unreachable);
    let on: Vec<_> = view.cluster.allocs_on(facts.id).filter(|alloc| alloc.is_live()).collect();
    Node {
        id: facts.id,
        name: facts.name.clone(),
        advertise: facts.advertise,
        state,
        since,
        machine_up: state == NodeState::Down && answers_probes,
        leader: view.role.leader == Some(facts.id),
        roles: facts.roles,
        labels: node.labels.clone(),
        version: facts.version.clone(),
        capacity: facts.capacity,
        reserved: node.reserved.plus(MirrorRoom::new(view.cluster, None).on(node.facts.id)),
        used: total(on.iter().map(|alloc| view.used(alloc))),
        allocs: count(on.len()),
    }
}

pub fn reboot_forecast(view: &View<'_>, node: &mill_fsm::Node) -> RebootForecast {
    RebootForecast {
        drains_volumes: node.drains_volumes(),
        workloads: reboots::forecast(view.cluster, &view.down, node.facts.id),
        domains: mill_control::domains::leading_to(view.cluster, &view.down, node.facts.id, view.now)
            .into_iter()
            .map(str::to_owned)
            .collect(),
    }
}

/// Returns the state that tells if the node takes work, and since when.
fn state(view: &View<'_>, node: &mill_fsm::Node) -> (NodeState, Timestamp) {
    match view.moment.standings.get(&node.facts.id) {
        Some((Liveness::Down, since)) => (NodeState::Down, *since),
        Some((Liveness::Suspect, since)) => (NodeState::Suspect, *since),
        _ if !node.is_member => (NodeState::Joining, node.registered_at),
        _ if node.drains => (NodeState::Draining, node.registered_at),
        _ => (NodeState::Ready, node.registered_at),
    }
}
