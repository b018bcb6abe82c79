//! Keeps room for the services that a mirror protects: on its secondary, and on its primary while they don't run there.
//!
//! # Why
//! A failover takes longer than the replacement of stateless replicas. Those would take the room first, and a service whose volumes
//! are on one node can't go anywhere else. The room is derived from the state, so it needs no entry in the log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mill_fsm::mirror::{Mirror, required_users};
use mill_fsm::{Cluster, Node};
use mill_model::names::VolumeName;
use mill_model::{NodeId, ProjectName, ProjectSpec, Resources, ServiceSpec, Workload};
use mill_scheduler::{CandidateNodes, NodeView, Request, Unplaceable};

/// The room that is kept for services.
#[derive(Debug, Default, Clone)]
pub struct MirrorRoom {
    on_primaries: Amounts,
    on_secondaries: Amounts,
}

/// Resources for each service on each node.
type Amounts = BTreeMap<(Workload, NodeId), Resources>;

impl MirrorRoom {
    /// `planned` is the config of a deploy that hasn't begun. A node that has too little free gives what it has, first to the
    /// services that should run on it now.
    pub fn new(cluster: &Cluster, planned: Option<&ProjectSpec>) -> Self {
        let mut room = Self::default();
        for mirror in cluster.mirrors.values() {
            let planned = planned.filter(|spec| spec.name == mirror.project);
            let present = cluster.projects.get(&mirror.project).map(|project| Arc::new(project.spec()));
            let coming = cluster.active_deploy(&mirror.project).map(|deploy| &deploy.target);
            for spec in present.iter().chain(coming).map(AsRef::as_ref).chain(planned) {
                for user in users_of(cluster, spec, |name| has_or_plans(mirror, name)) {
                    let workload = Workload { project: spec.name.clone(), name: user.name.clone() };
                    let needed = needs(spec, user);
                    for secondary in [mirror.pair.secondary, mirror.plan.secondary].into_iter().flatten() {
                        raise(&mut room.on_secondaries, &workload, secondary, needed);
                    }
                    let primary = mirror.pair.primary;
                    raise(
                        &mut room.on_primaries,
                        &workload,
                        primary,
                        unplaced(cluster, &workload, primary, needed),
                    );
                }
            }
        }

        let mut left = BTreeMap::new();
        for ((_, node), amount) in room.on_primaries.iter_mut().chain(&mut room.on_secondaries) {
            let free = left
                .entry(*node)
                .or_insert_with(|| cluster.nodes.get(node).map(Node::free).unwrap_or_default());
            let missing = amount.minus(*free);
            *amount = amount.minus(missing);
            *free = free.minus(*amount);
        }
        room
    }

    /// Returns all room that is kept on a node.
    pub fn on(&self, node: NodeId) -> Resources {
        let here = self.all().filter(|((_, at), _)| *at == node);
        here.map(|(_, resources)| *resources).fold(Resources::default(), Resources::plus)
    }

    /// Returns the room for a service's missing replicas, with the node of its volumes.
    pub(super) fn on_primary(&self, workload: &Workload) -> Option<(NodeId, Resources)> {
        self.on_primaries.iter().find(|((own, _), _)| own == workload).map(|((_, node), it)| (*node, *it))
    }

    pub(super) fn on_secondary(&self, workload: &Workload, node: NodeId) -> Resources {
        self.on_secondaries.get(&(workload.clone(), node)).copied().unwrap_or_default()
    }

    /// Adds the room of some services to the free resources of the nodes.
    pub(super) fn give_back(&self, nodes: &mut [NodeView<'_>], is_given_back: impl Fn(&Workload) -> bool) {
        for ((_, node), resources) in self.all().filter(|((workload, _), _)| is_given_back(workload)) {
            if let Some(view) = nodes.iter_mut().find(|view| view.id == *node) {
                view.give_back(*resources, &[]);
            }
        }
    }

    fn all(&self) -> impl Iterator<Item = (&(Workload, NodeId), &Resources)> {
        self.on_primaries.iter().chain(&self.on_secondaries)
    }
}

/// Lists the services of a config that require high availability and use some volumes, with their owners and sidecars. Tasks and
/// exempt services may wait for the primary's return.
pub(super) fn users_of<'a>(
    cluster: &Cluster,
    spec: &'a ProjectSpec,
    is_among: impl Fn(&VolumeName) -> bool,
) -> Vec<&'a ServiceSpec> {
    let anonymous = cluster.anonymous_volumes(&spec.name).filter(|(id, ..)| is_among(&id.name));
    let mut owners = BTreeSet::new();
    owners.extend(anonymous.map(|(.., owner)| &owner.service));
    required_users(spec, |service| {
        owners.contains(&service.name) || service.container.persistent_volumes().any(|it| is_among(&it.name))
    })
}

/// Takes the room for all replicas of a service from a node.
pub(super) fn reserve(
    node: &mut NodeView<'_>,
    spec: &ProjectSpec,
    user: &ServiceSpec,
) -> Result<(), Unplaceable> {
    let only = std::slice::from_mut(node);
    let request = Request::new(&user.container, &user.place, None).within(&spec.name, Some(&user.name));
    let mut candidates = CandidateNodes::new(only, request, []);
    (0..replicas(spec, user)).try_for_each(|_| candidates.place(only).map(drop))
}

/// Returns the services of a project that the room for some of its volumes is kept for.
pub(super) fn workloads_of(
    cluster: &Cluster,
    project: &ProjectName,
    is_among: impl Fn(&VolumeName) -> bool,
) -> BTreeSet<Workload> {
    let spec = super::coming_spec(cluster, project);
    let users = spec.iter().flat_map(|spec| users_of(cluster, spec, &is_among));
    users.map(|user| Workload { project: project.clone(), name: user.name.clone() }).collect()
}

fn raise(amounts: &mut Amounts, workload: &Workload, node: NodeId, resources: Resources) {
    let known = amounts.entry((workload.clone(), node)).or_default();
    *known = known.plus(resources.minus(*known));
}

fn has_or_plans(mirror: &Mirror, name: &VolumeName) -> bool {
    mirror.volumes.contains_key(name) || mirror.plan.volumes.contains(name)
}

fn replicas(spec: &ProjectSpec, service: &ServiceSpec) -> u32 {
    let owner = service.container.network_owner().and_then(|name| spec.service(name));
    owner.unwrap_or(service).replicas
}

fn needs(spec: &ProjectSpec, service: &ServiceSpec) -> Resources {
    (0..replicas(spec, service))
        .map(|_| service.container.reservation())
        .fold(Resources::default(), Resources::plus)
}

/// Returns the part of a service's needs that its replicas on a node don't have yet. A stopped service needs nothing.
fn unplaced(cluster: &Cluster, workload: &Workload, node: NodeId, needed: Resources) -> Resources {
    if super::stored_target(cluster, workload).is_some_and(|target| target.replicas == 0) {
        return Resources::default();
    }
    let here = cluster.allocs_of(workload).filter(|alloc| alloc.is_live() && alloc.node == node);
    here.fold(needed, |rest, alloc| rest.minus(alloc.resources))
}
