//! Checks that a node can run everything that must start with some volumes, before they go there.
//!
//! # Why
//! A volume pins its users. What would only pass a node over for a new replica keeps a service down once its data is there.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mill_fsm::anonymous::Slot;
use mill_fsm::volume::Volume;
use mill_fsm::{Cluster, Node};
use mill_model::spec::{Place, VolumeUser, apart_from, companions};
use mill_model::{
    ContainerSpec, NodeId, ProjectName, ProjectSpec, ServiceSpec, VolumeId, Workload, WorkloadName,
};
use mill_scheduler::{CandidateNodes, NodeMismatch, NodeView, Request, Unplaceable, max_per_node};

use super::handover::own_slots;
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

    let users = with_network_partners(&spec, users_of(cluster, &spec, volumes));
    let siblings = nodes_of_siblings(cluster, project, volumes);

    let only = std::slice::from_mut(node);
    for user in users {
        let place = place_after_restore(cluster, project, user);
        let mut request = affinity::as_member(Request::new(user.container, &place, None), &spec, user.name);
        // A service without replicas may have the port of the one that runs in its place.
        if user.replicas == 0 {
            request.host_ports = &[];
        }
        let mut candidates = CandidateNodes::new(only, request, siblings.iter().copied())
            .without(only, |node| {
                host_port_clash(cluster, node, user.container).filter(|_| !is_home && user.replicas > 0)
            });
        for _ in 0..user.replicas.max(1) {
            candidates.place(only).map_err(|refused| describe_refusal(user.name, &refused))?;
        }
    }
    Ok(())
}

/// Returns a reason if a project that is down couldn't start on a node again, with its last config. It reserves no resources.
pub fn undeployed_veto(
    cluster: &Cluster,
    (project, volumes): (&ProjectName, &VolumeGroup),
    node: NodeId,
) -> Option<String> {
    if coming_spec(cluster, project).is_some_and(|spec| !spec.services.is_empty()) {
        return None;
    }
    let (spec, target) = (cluster.last_spec(project)?, cluster.nodes.get(&node)?);
    let siblings = nodes_of_siblings(cluster, project, volumes).into_iter().filter(|it| *it == node).count();
    let neighbours = users_on(cluster, node);

    let users = with_network_partners(&spec, users_of(cluster, &spec, volumes));
    let is_excluded = |user: &&VolumeUser<'_>| {
        !meets_constraints(target, user.place)
            || max_per_node(user.name, user.place).is_some_and(|max| siblings >= max as usize)
            || host_port_clash(cluster, node, user.container).is_some()
            || neighbours.iter().any(|(other_spec, names)| {
                let mut others = other_spec.services.iter().filter(|it| names.contains(&it.name));
                others.any(|other| {
                    share_port(user.container, &other.container)
                        || other_spec.name == spec.name
                            && spec.service(user.name).is_some_and(|own| affinity::are_rivals(own, other))
                })
            })
    };
    Some(format!("can't run {} with its last config", users.iter().find(is_excluded)?.name))
}

fn share_port(first: &ContainerSpec, second: &ContainerSpec) -> bool {
    first.host_ports().iter().any(|port| second.host_ports().iter().any(|other| other.is_same_as(port)))
}

/// Lists the projects that have volumes on a node or on their way there, each with the users of those.
fn users_on(cluster: &Cluster, node: NodeId) -> Vec<(Arc<ProjectSpec>, Vec<WorkloadName>)> {
    let mut groups: BTreeMap<&ProjectName, VolumeGroup> = BTreeMap::new();
    for (id, volume) in
        cluster.volumes.iter().filter(|(id, it)| !it.is_deleted && next_node(cluster, id, it) == node)
    {
        groups.entry(&id.project).or_default().insert(id.name.clone(), volume.size);
    }
    let with_users = |(project, volumes): (&ProjectName, VolumeGroup)| {
        let spec = next_spec(cluster, project)?;
        let names = users_of(cluster, &spec, &volumes).iter().map(|user| user.name.clone()).collect();
        Some((spec, names))
    };
    groups.into_iter().filter_map(with_users).collect()
}

/// Returns the config that a project has or is getting, or the one that it had before `mill down`.
fn next_spec(cluster: &Cluster, project: &ProjectName) -> Option<Arc<ProjectSpec>> {
    let coming = coming_spec(cluster, project).filter(|spec| !spec.services.is_empty());
    coming.or_else(|| cluster.last_spec(project).map(Arc::new))
}

/// A volume that is being moved counts on its new node.
fn next_node(cluster: &Cluster, id: &VolumeId, volume: &Volume) -> NodeId {
    cluster
        .transfer_of(id)
        .filter(|transfer| transfer.changes_node())
        .map_or(volume.node, |transfer| transfer.to)
}

/// Lists the nodes of the other replicas' volumes, if these are the anonymous volumes of one of several replicas.
pub(super) fn nodes_of_siblings(
    cluster: &Cluster,
    project: &ProjectName,
    volumes: &VolumeGroup,
) -> Vec<NodeId> {
    let Some(owner) = owners_of(cluster, project, volumes).pop_first() else { return vec![] };
    let Some(spec) = next_spec(cluster, project) else { return vec![] };
    let Some(service) = spec.service(owner) else { return vec![] };
    let mut slots =
        cluster.slots(&Workload { project: project.clone(), name: owner.clone() }, &service.container);
    // No replica is going to use the others.
    slots.truncate(replicas_of(&spec, service) as usize);

    let is_moved = |slot: &Slot<'_>| slot.volumes.values().any(|(id, _)| volumes.contains_key(&id.name));
    if !slots.iter().any(is_moved) {
        return vec![];
    }
    let others = slots.iter().filter(|slot| !is_moved(slot)).filter_map(|slot| slot.volumes.values().next());
    others.map(|(id, volume)| next_node(cluster, id, volume)).collect()
}

/// Finds a replica's volume on a node that a deploy's new placement rules exclude. One of several replicas doesn't wait for its
/// volume then, and would start with an empty one.
pub fn excluded_replica_volume<'a>(
    cluster: &'a Cluster,
    target: &ProjectSpec,
    service: &ServiceSpec,
) -> Option<(&'a VolumeId, &'a Volume)> {
    let last = cluster.last_spec(&target.name)?;
    let has_new_rules = |new: &ServiceSpec| last.service(&new.name).is_none_or(|old| old.place != new.place);
    excluded_by_new_rules(cluster, target, service, &has_new_rules)
}

/// Returns true if the running deploy has such rules, for which it has needed consent.
pub(super) fn deploy_excludes_volume(cluster: &Cluster, workload: &Workload) -> bool {
    let Some(deploy) = cluster.active_deploy(&workload.project) else { return false };
    let Some(service) = deploy.target.service(&workload.name) else { return false };
    let has_new_rules =
        |new: &ServiceSpec| deploy.before.get(&new.name).is_some_and(|old| old.spec.place != new.place);
    excluded_by_new_rules(cluster, &deploy.target, service, &has_new_rules).is_some()
}

fn excluded_by_new_rules<'a>(
    cluster: &'a Cluster,
    target: &ProjectSpec,
    service: &ServiceSpec,
    has_new_rules: &dyn Fn(&ServiceSpec) -> bool,
) -> Option<(&'a VolumeId, &'a Volume)> {
    let replicas = replicas_of(target, service);
    if replicas <= 1 || service.per_node || !service.container.has_anonymous_volumes() {
        return None;
    }
    let owner = service.container.network_owner().unwrap_or(&service.name);
    let partners =
        target.services.iter().filter(|it| it.container.network_owner().unwrap_or(&it.name) == owner);
    let changed = partners.filter(|it| has_new_rules(it));

    let slots = own_slots(cluster, &target.name, service, replicas);
    let kept = |slot: Slot<'a>| slot.volumes.into_values().find(|(id, _)| !cluster.is_disposable(id));
    let volumes: Vec<_> = slots.into_iter().filter_map(kept).collect();
    volumes.iter().copied().find(|(_, volume)| {
        let replicas = volumes.iter().filter(|(_, other)| other.node == volume.node).count();
        let node = cluster.nodes.get(&volume.node);
        node.is_some_and(|node| changed.clone().any(|it| !may_stay(cluster, target, it, node, replicas)))
    })
}

/// Returns true if a service's rules allow so many replicas on a node, beside the services that run there now.
fn may_stay(
    cluster: &Cluster,
    target: &ProjectSpec,
    service: &ServiceSpec,
    node: &Node,
    replicas: usize,
) -> bool {
    let is_here = |name: &WorkloadName| {
        let workload = Workload { project: target.name.clone(), name: name.clone() };
        cluster.allocs_of(&workload).any(|alloc| alloc.is_wanted() && alloc.node == node.facts.id)
    };
    meets_constraints(node, &service.place)
        && max_per_node(&service.name, &service.place).is_none_or(|max| replicas <= max as usize)
        && !apart_from(&service.place).any(|name| *name != service.name && is_here(name))
        && companions(&service.place).all(is_here)
}

/// A sidecar has as many replicas as its owner.
fn replicas_of(spec: &ProjectSpec, service: &ServiceSpec) -> u32 {
    service.container.network_owner().and_then(|owner| spec.service(owner)).unwrap_or(service).replicas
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
        .map(|(name, container, place)| VolumeUser {
            name,
            container,
            place,
            replicas: moved_replicas(cluster, spec, name, volumes),
        });
    spec.volume_users().filter(|user| has_named(user.container)).chain(others).collect()
}

/// Counts the replicas of a service whose anonymous volumes are among these. At least one must fit.
fn moved_replicas(cluster: &Cluster, spec: &ProjectSpec, name: &WorkloadName, volumes: &VolumeGroup) -> u32 {
    let moved = cluster
        .anonymous_volumes(&spec.name)
        .filter(|(id, _, owner)| owner.service == *name && volumes.contains_key(&id.name));
    let mut slots = BTreeSet::new();
    slots.extend(moved.map(|(.., owner)| owner.slot));
    let wanted = spec.service(name).map_or(1, |service| replicas_of(spec, service));
    u32::try_from(slots.len()).unwrap_or(wanted).min(wanted).max(1)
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
