//! Describes the nodes to the scheduler.

use std::collections::BTreeMap;

use mill_fsm::{Alloc, Cluster, Node};
use mill_model::node::device_kind;
use mill_model::spec::{DeviceRequest, Place};
use mill_scheduler::{NodeAttributes, NodeUnavailable, NodeView, Residents, excluded};

use super::{DownNodes, MirrorRoom, affinity};

/// All nodes, in the order of their ids.
pub(super) fn views<'a>(cluster: &'a Cluster, down: &DownNodes) -> Vec<NodeView<'a>> {
    views_without(cluster, down, &MirrorRoom::new(cluster, None))
}

/// As [`views`]. `room` doesn't count as free.
pub(super) fn views_without<'a>(
    cluster: &'a Cluster,
    down: &DownNodes,
    room: &MirrorRoom,
) -> Vec<NodeView<'a>> {
    let nodes = cluster.nodes.values().map(|node| NodeView {
        id: node.facts.id,
        name: &node.facts.name,
        labels: &node.labels,
        is_manager: node.facts.roles.is_manager(),
        unready: match down.contains(&node.facts.id) {
            true => Some(NodeUnavailable::Down),
            false => unready(node),
        },
        capacity: node.facts.capacity,
        free: node.free().minus(room.on(node.facts.id)),
        previews: cluster.previews_on(node.facts.id),
        mounts: &node.facts.offer.mounts,
        free_devices: free_devices(cluster, node),
        residents: Residents::default(),
        new_host_ports: vec![],
    });
    let mut nodes: Vec<_> = nodes.collect();
    affinity::track_all(cluster, &mut nodes);
    nodes
}

fn free_devices<'a>(cluster: &'a Cluster, node: &'a Node) -> BTreeMap<&'a str, u32> {
    let mut free: BTreeMap<&str, u32> =
        node.facts.offer.devices.iter().map(|device| (device_kind(device), 0)).collect();
    cluster.free_devices(node).for_each(|device| *free.entry(device_kind(device)).or_default() += 1);
    free
}

fn unready(node: &Node) -> Option<NodeUnavailable> {
    match node.takes_work() {
        true => None,
        false if !node.is_member => Some(NodeUnavailable::Joining),
        false if node.drains => Some(NodeUnavailable::Draining),
        false => Some(NodeUnavailable::Manager),
    }
}

/// Frees the resources that a leaving replica has reserved.
pub(super) fn give_back(nodes: &mut [NodeView<'_>], alloc: &Alloc) {
    let one = |device: &String| DeviceRequest { kind: device_kind(device).to_owned(), count: 1 };
    if let Some(view) = nodes.iter_mut().find(|view| view.id == alloc.node) {
        view.give_back(alloc.resources, &alloc.devices.iter().map(one).collect::<Vec<_>>());
        if !alloc.is_task {
            view.residents.remove_replica(&alloc.workload.project, &alloc.workload.name);
        }
    }
}

/// Returns true if a node meets the constraints on its name, labels and role.
pub fn meets_constraints(node: &Node, place: &[Place]) -> bool {
    let is_manager = node.facts.roles.is_manager();
    excluded(NodeAttributes { name: &node.facts.name, labels: &node.labels, is_manager }, place).is_none()
}
