//! Checks that a node can run everything that must start with some volumes, before they go there.
//!
//! # Why
//! A volume pins its users. What would only pass a node over for a new replica keeps a service down once its data is there.

use std::collections::BTreeSet;

use mill_fsm::Cluster;
use mill_fsm::anonymous::Slot;
use mill_model::spec::{Place, VolumeUser};
use mill_model::{ContainerSpec, NodeId, ProjectName, ProjectSpec, Workload, WorkloadName};
use mill_scheduler::{CandidateNodes, NodeMismatch, NodeView, Request, Unplaceable};

use super::placement::{coming_spec, host_port_clash};
use super::transfers::{VolumeGroup, ids_of};
use super::{affinity, meets_constraints};

/// Takes the room for all users of some volumes from a node.
pub(super) fn reserve_users(
    cluster: &Cluster,
    node: &mut NodeView<'_>,
    project: &ProjectName,
    volumes: &VolumeGroup,
) -> Result<(), String> {
    if let Some(unready) = node.unready {
        return Err(NodeMismatch::Unready(unready).to_string());
    }
    let Some(spec) = coming_spec(cluster, project) else { return Ok(()) };
    // There, the users themselves have the ports.
    let is_home =
        ids_of((project, volumes)).any(|id| cluster.volumes.get(&id).is_some_and(|it| it.node == node.id));

    let only = std::slice::from_mut(node);
    for user in with_network_partners(&spec, users_of(cluster, &spec, volumes)) {
        let place = place_after_restore(cluster, project, user);
        let request = affinity::as_member(Request::new(user.container, &place, None), &spec, user.name);
        let siblings = sibling_nodes(cluster, &spec, user.name, volumes);
        let mut candidates = CandidateNodes::new(only, request, siblings)
            .without(only, |node| host_port_clash(cluster, node, user.container).filter(|_| !is_home));
        for _ in 0..user.replicas.max(1) {
            candidates.place(only).map_err(|refused| describe_refusal(user.name, &refused))?;
        }
    }
    Ok(())
}

/// Returns a reason if the constraints that a project had before `mill down` exclude a node.
pub(super) fn undeployed_veto(
    cluster: &Cluster,
    (project, volumes): (&ProjectName, &VolumeGroup),
    node: NodeId,
) -> Option<String> {
    if coming_spec(cluster, project).is_some_and(|spec| !spec.services.is_empty()) {
        return None;
    }
    let (spec, node) = (cluster.last_spec(project)?, cluster.nodes.get(&node)?);
    let users = with_network_partners(&spec, users_of(cluster, &spec, volumes));
    let excluded = users.iter().find(|user| !meets_constraints(node, user.place))?;
    Some(format!("the last constraints of {} exclude it", excluded.name))
}

/// Lists the nodes of the other replicas' volumes, if these are the anonymous volumes of one of several replicas.
pub(super) fn nodes_of_siblings(
    cluster: &Cluster,
    project: &ProjectName,
    volumes: &VolumeGroup,
) -> Vec<NodeId> {
    let Some(spec) = coming_spec(cluster, project) else { return vec![] };
    let owners = owners_of(cluster, project, volumes);
    owners.into_iter().flat_map(|owner| sibling_nodes(cluster, &spec, owner, volumes)).collect()
}

/// A volume that is being moved counts on its new node. Volumes that no replica is going to use don't count.
fn sibling_nodes(
    cluster: &Cluster,
    spec: &ProjectSpec,
    name: &WorkloadName,
    volumes: &VolumeGroup,
) -> Vec<NodeId> {
    let Some(service) = spec.service(name) else { return vec![] };
    let mut slots =
        cluster.slots(&Workload { project: spec.name.clone(), name: name.clone() }, &service.container);
    slots.truncate(service.replicas as usize);

    let is_moved = |slot: &Slot<'_>| slot.volumes.values().any(|(id, _)| volumes.contains_key(&id.name));
    if !slots.iter().any(is_moved) {
        return vec![];
    }
    let others = slots.iter().filter(|slot| !is_moved(slot)).filter_map(|slot| slot.volumes.values().next());
    others
        .map(|(id, volume)| {
            cluster.transfer_of(id).filter(|it| it.changes_node()).map_or(volume.node, |it| it.to)
        })
        .collect()
}

fn owners_of<'a>(
    cluster: &'a Cluster,
    project: &'a ProjectName,
    volumes: &VolumeGroup,
) -> BTreeSet<&'a WorkloadName> {
    let moved = cluster.anonymous_volumes(project).filter(|(id, ..)| volumes.contains_key(&id.name));
    moved.map(|(.., owner)| &owner.service).collect()
}

fn users_of<'a>(cluster: &Cluster, spec: &'a ProjectSpec, volumes: &VolumeGroup) -> Vec<VolumeUser<'a>> {
    let has_named =
        |container: &ContainerSpec| container.persistent_volumes().any(|it| volumes.contains_key(&it.name));
    let owners = owners_of(cluster, &spec.name, volumes);
    let has_directory = |container, place| {
        cluster
            .directories_of(&spec.name, container, place)
            .iter()
            .any(|(id, ..)| volumes.contains_key(&id.name))
    };
    let others = spec
        .workloads()
        .filter(|(name, container, place)| {
            (owners.contains(name) || has_directory(container, place)) && !has_named(container)
        })
        .map(|(name, container, place)| VolumeUser { name, container, place, replicas: 1 });
    spec.volume_users().filter(|user| has_named(user.container)).chain(others).collect()
}

/// Adds the services that share a network with a user: its sidecars, or its owner and that one's other sidecars.
fn with_network_partners<'a>(spec: &'a ProjectSpec, mut users: Vec<VolumeUser<'a>>) -> Vec<VolumeUser<'a>> {
    for service in spec.services.iter().filter(|service| service.replicas > 0) {
        let (name, container) = (&service.name, &service.container);
        let owner = container.network_owner().unwrap_or(name);
        let partner = users.iter().find(|user| user.container.network_owner().unwrap_or(user.name) == owner);
        if let Some(&VolumeUser { replicas, .. }) = partner
            && users.iter().all(|user| user.name != name)
        {
            users.push(VolumeUser { name, container, place: &service.place, replicas });
        }
    }
    users
}

pub(super) fn describe_refusal(user: &WorkloadName, refused: &Unplaceable) -> String {
    let reasons: Vec<String> = refused.misfits.values().map(ToString::to_string).collect();
    format!("can't run {user}: {}", reasons.join(", "))
}

/// A workload whose directory has lost its node will be pinned to the node that restores it.
fn place_after_restore(cluster: &Cluster, project: &ProjectName, user: VolumeUser<'_>) -> Vec<Place> {
    let directories = cluster.directories_of(project, user.container, user.place);
    let is_lost = directories.iter().any(|(_, volume, _)| !cluster.nodes.contains_key(&volume.node));
    user.place.iter().filter(|place| !is_lost || !matches!(place, Place::Node { .. })).cloned().collect()
}
