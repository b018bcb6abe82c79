//! Tells the scheduler what a project has on each node, and finds the replicas that must follow another service.
//!
//! Only projects with `beside`, `apart-from` or `max-per-node` are tracked.

use std::collections::BTreeSet;

use mill_fsm::{Alloc, Cluster, Project, StepState};
use mill_model::spec::{Place, apart_from, companions};
use mill_model::{NodeId, Phase, ProjectName, ProjectSpec, ServiceSpec, VolumeId, Workload, WorkloadName};
use mill_scheduler::{NodeMismatch, NodeView, Presence, Request, Rival, max_per_node};

use super::handover::own_slots;
use super::{DownNodes, meets_constraints};

pub(super) fn track_all(cluster: &Cluster, nodes: &mut [NodeView<'_>]) {
    let deploys = cluster.active_deploys();
    for project in cluster.projects.values().filter(|it| !deploys.contains_key(&it.name) && has_rules(it)) {
        track_present(cluster, nodes, &project.name);
    }
    for deploy in deploys.values().filter(|deploy| needs_tracking(cluster, &deploy.target)) {
        if deploy.steps.values().any(|step| step.state == StepState::RollingBack) {
            track_present(cluster, nodes, &deploy.project);
        } else {
            track_deploy(cluster, nodes, &deploy.target);
        }
    }
}

fn track_present(cluster: &Cluster, nodes: &mut [NodeView<'_>], project: &ProjectName) {
    track_data(cluster, nodes, project, &[]);
    add_replicas(cluster, nodes, project, None);
}

/// Tracks a project again, while a deploy changes it or is planned.
pub(super) fn track_deploy(cluster: &Cluster, nodes: &mut [NodeView<'_>], target: &ProjectSpec) {
    if needs_tracking(cluster, target) {
        track_data(cluster, nodes, &target.name, &target.services);
        add_replicas(cluster, nodes, &target.name, Some(target));
    }
}

/// Tracks a project again, as it is after a deploy. The caller adds the replicas.
pub(super) fn track_result(cluster: &Cluster, nodes: &mut [NodeView<'_>], target: &ProjectSpec) {
    if needs_tracking(cluster, target) {
        track_data(cluster, nodes, &target.name, &target.services);
    }
}

fn needs_tracking(cluster: &Cluster, target: &ProjectSpec) -> bool {
    target.workloads().flat_map(|(.., place)| place).any(Place::concerns_neighbours)
        || cluster.projects.get(&target.name).is_some_and(has_rules)
}

fn has_rules(project: &Project) -> bool {
    let of_services = project.services.values().flat_map(|service| &service.spec.place);
    let of_tasks = project.tasks.values().flat_map(|task| &task.spec.place);
    of_services.chain(of_tasks).any(Place::concerns_neighbours)
}

/// A service's data has the rules of its `coming` version, if there is one.
fn track_data(cluster: &Cluster, nodes: &mut [NodeView<'_>], project: &ProjectName, coming: &[ServiceSpec]) {
    nodes.iter_mut().for_each(|node| node.residents.track(project));

    let present = cluster.projects.get(project).into_iter().flat_map(|it| it.services.values());
    let present = present.map(|it| &*it.spec).filter(|it| coming.iter().all(|new| new.name != it.name));
    for service in coming.iter().chain(present) {
        for (node, presence) in volumes_of(cluster, project, service).iter().flat_map(|id| sites(cluster, id))
        {
            add(nodes, node, (project, service), presence);
        }
        if service.replicas > 1 {
            for slot in own_slots(cluster, project, service, service.replicas) {
                let node = slot.volumes.values().next().map(|(_, volume)| volume.node);
                node.into_iter().for_each(|node| add(nodes, node, (project, service), Presence::ReplicaData));
            }
        }
    }
}

/// A rule that the `coming` config drops binds no other service.
fn add_replicas(
    cluster: &Cluster,
    nodes: &mut [NodeView<'_>],
    project: &ProjectName,
    coming: Option<&ProjectSpec>,
) {
    let workloads = cluster.workloads_with_allocs().filter(|workload| workload.project == *project);
    for alloc in workloads.flat_map(|it| cluster.allocs_of(it)).filter(|it| it.is_live() && !it.is_task) {
        let view = nodes.iter_mut().find(|view| view.id == alloc.node);
        let presence = if is_staying(alloc) { Presence::Replica } else { Presence::LeavingReplica };
        let name = &alloc.workload.name;
        let stays = |rule: &&Place| {
            coming.is_none_or(|it| it.service(name).is_some_and(|it| it.place.contains(rule)))
        };
        let rules: Vec<Place> = rules_of(cluster, alloc).iter().filter(stays).cloned().collect();
        if let Some(view) = view {
            view.residents.add(project, name, presence, &rules);
        }
    }
}

pub(super) fn add(
    nodes: &mut [NodeView<'_>],
    node: NodeId,
    (project, service): (&ProjectName, &ServiceSpec),
    presence: Presence,
) {
    if let Some(view) = nodes.iter_mut().find(|view| view.id == node) {
        view.residents.add(project, &service.name, presence, &service.place);
    }
}

/// Lists the volumes that tie a service to one node. The anonymous volumes of several replicas don't.
pub(super) fn volumes_of(cluster: &Cluster, project: &ProjectName, service: &ServiceSpec) -> Vec<VolumeId> {
    let named = cluster.volumes_of(project, &service.container).filter(|(_, volume)| !volume.is_deleted);
    let mut ids: Vec<VolumeId> = named.map(|(id, _)| id).collect();
    if service.container.has_anonymous_volumes() && service.replicas <= 1 && !service.per_node {
        let own = cluster.anonymous_volumes(project).filter(|(.., owner)| owner.service == service.name);
        ids.extend(own.map(|(id, ..)| id.clone()));
    }
    ids
}

/// Lists the nodes on which a volume is, or may be next.
fn sites(cluster: &Cluster, id: &VolumeId) -> Vec<(NodeId, Presence)> {
    let Some(volume) = cluster.volumes.get(id) else { return vec![] };
    let transfer = cluster.transfer_of(id).filter(|transfer| transfer.changes_node());
    let arriving = transfer.map(|transfer| transfer.to).or_else(|| volume.next_node());
    let mirror = cluster.mirror_of(id).into_iter().flat_map(|it| [it.pair.secondary, it.plan.secondary]);
    let copies = mirror.flatten().chain(volume.standby.as_ref().map(|standby| standby.node));

    let mut sites = vec![(volume.node, Presence::Data)];
    sites.extend(arriving.map(|node| (node, Presence::ArrivingData)));
    sites.extend(copies.map(|node| (node, Presence::Copy)));
    sites
}

/// Returns true if a service that a replica must run beside has gone to other nodes. A rollout may still bring it back.
pub(super) fn is_parted(cluster: &Cluster, alloc: &Alloc) -> bool {
    companions_of(cluster, alloc).any(|companion| {
        let deploy = cluster.active_deploy(&companion.project);
        let step = deploy.and_then(|deploy| deploy.steps.get(&companion.name));
        if step.is_some_and(|step| matches!(step.state, StepState::Rolling | StepState::RollingBack)) {
            return false;
        }

        let mut nodes = data_nodes(cluster, &companion);
        nodes.extend(cluster.allocs_of(&companion).filter(|it| is_staying(it)).map(|it| it.node));
        !nodes.is_empty() && !nodes.contains(&alloc.node)
    })
}

/// Finds a service that a replica must run beside, and whose data is on its node.
pub(super) fn companion_with_data(cluster: &Cluster, alloc: &Alloc) -> Option<Workload> {
    companions_of(cluster, alloc).find(|companion| data_nodes(cluster, companion).contains(&alloc.node))
}

fn companions_of<'a>(cluster: &'a Cluster, alloc: &'a Alloc) -> impl Iterator<Item = Workload> {
    let rules = if alloc.is_task { &[] } else { rules_of(cluster, alloc) };
    companions(rules).map(|name| Workload { project: alloc.workload.project.clone(), name: name.clone() })
}

fn data_nodes(cluster: &Cluster, Workload { project, name }: &Workload) -> BTreeSet<NodeId> {
    let service = cluster.projects.get(project).and_then(|it| it.services.get(name));
    let ids = service.into_iter().flat_map(|service| volumes_of(cluster, project, &service.spec));
    let mut nodes = BTreeSet::new();
    nodes.extend(ids.filter_map(|id| Some(cluster.volumes.get(&id)?.node)));
    nodes
}

fn rules_of<'a>(cluster: &'a Cluster, alloc: &Alloc) -> &'a [Place] {
    cluster.runnables.get(&alloc.version.hash).map_or(&[], |runnable| runnable.place())
}

fn is_staying(alloc: &Alloc) -> bool {
    alloc.is_wanted() && !alloc.is_task && alloc.status.phase != Phase::Lost
}

/// Lists the services of the config that a project has or is getting.
pub(super) fn services_of<'a>(
    cluster: &'a Cluster,
    project: &ProjectName,
) -> impl Iterator<Item = &'a ServiceSpec> + use<'a> {
    let deploy = cluster.active_deploy(project);
    let present = cluster.projects.get(project).filter(|_| deploy.is_none());
    let present = present.into_iter().flat_map(|it| it.services.values()).map(|it| &*it.spec);
    deploy.into_iter().flat_map(|deploy| &deploy.target.services).chain(present)
}

pub(super) fn followers_in<'a>(cluster: &'a Cluster, service: &Workload) -> Vec<Request<'a>> {
    let Some((project, _)) = cluster.projects.get_key_value(&service.project) else { return vec![] };
    followers(services_of(cluster, project), project, &service.name)
}

/// Lists the followers that need the next replica of a service, because no node in `staying` may run them.
///
/// A planned move must not leave them behind. The list is empty if the service is lost or failing, and has to start anywhere.
pub(super) fn needy_followers<'a>(
    cluster: &'a Cluster,
    service: &Workload,
    staying: &[NodeId],
) -> Vec<&'a ServiceSpec> {
    let is_served = |follower: &ServiceSpec| {
        let mut nodes = staying.iter().filter_map(|node| cluster.nodes.get(node));
        nodes.any(|node| meets_constraints(node, &follower.place))
    };
    let is_together = |follower: &ServiceSpec| {
        let follower = Workload { project: service.project.clone(), name: follower.name.clone() };
        cluster.allocs_of(&follower).filter(|it| is_staying(it)).any(|theirs| {
            cluster
                .allocs_of(service)
                .any(|own| own.is_wanted() && own.status.phase == Phase::Healthy && own.node == theirs.node)
        })
    };
    let followers = services_of(cluster, &service.project)
        .filter(|it| companions(&it.place).any(|name| *name == service.name));
    followers.filter(|follower| !is_served(follower) && is_together(follower)).collect()
}

/// Returns a reason if one of these followers may not run on a node.
pub(super) fn excluded_follower(
    cluster: &Cluster,
    node: NodeId,
    followers: &[&ServiceSpec],
) -> Option<NodeMismatch> {
    let node = cluster.nodes.get(&node)?;
    let follower = followers.iter().find(|follower| !meets_constraints(node, &follower.place))?;
    Some(NodeMismatch::Follower { name: follower.name.clone() })
}

/// Lists the services that must stay apart from one. A stopped one counts, because it may be started again.
pub(super) fn rivals<'a>(
    services: impl Iterator<Item = &'a ServiceSpec>,
    project: &'a ProjectName,
    own: &ServiceSpec,
) -> Vec<Rival<'a>> {
    let rival = |other: &'a ServiceSpec| {
        let for_replicas =
            max_per_node(&other.name, &other.place).map_or(1, |max| other.replicas.div_ceil(max.max(1)));
        let for_failover = other.requires_high_availability() || !other.standbys.is_empty();
        let nodes = (for_replicas as usize).max(1 + usize::from(for_failover));
        Rival { request: Request::for_service(project, other, None), nodes }
    };
    services.filter(|other| are_rivals(own, other)).map(rival).collect()
}

pub(super) fn are_rivals(first: &ServiceSpec, second: &ServiceSpec) -> bool {
    let avoids =
        |one: &ServiceSpec, other: &ServiceSpec| apart_from(&one.place).any(|name| *name == other.name);
    first.name != second.name && (avoids(first, second) || avoids(second, first))
}

/// Returns true if a node has the data of a service's rival. A copy there is of no use.
pub(super) fn has_rival_data(
    cluster: &Cluster,
    project: &ProjectName,
    own: &ServiceSpec,
    node: NodeId,
) -> bool {
    let rivals = services_of(cluster, project).filter(|other| are_rivals(own, other));
    let mut ids = rivals.flat_map(|rival| volumes_of(cluster, project, rival));
    ids.any(|id| cluster.volumes.get(&id).is_some_and(|volume| volume.node == node))
}

/// Lists the services that one runs beside, directly or through others.
pub(super) fn all_companions<'a>(
    find: impl Fn(&WorkloadName) -> Option<&'a ServiceSpec>,
    spec: &'a ServiceSpec,
) -> Vec<&'a ServiceSpec> {
    let (mut open, mut all) = (vec![spec], Vec::<&ServiceSpec>::new());
    while let Some(next) = open.pop() {
        for companion in companions(&next.place).filter_map(&find) {
            if all.iter().all(|known| known.name != companion.name) {
                all.push(companion);
                open.push(companion);
            }
        }
    }
    all
}

/// Lists the replicas that can't follow the service that they must run beside.
pub fn left_behind<'a>(cluster: &'a Cluster, down: &DownNodes) -> Vec<&'a Alloc> {
    let mut parted: Vec<&Alloc> = cluster.allocs.values().map(AsRef::as_ref).collect();
    parted.retain(|alloc| {
        is_staying(alloc)
            && is_parted(cluster, alloc)
            && cluster.active_deploy(&alloc.workload.project).is_none()
            && super::explain(cluster, down, &alloc.workload).is_some()
    });
    parted
}

/// Returns a request for each replica that a node gets together with one of a service.
pub(super) fn followers<'a>(
    services: impl Iterator<Item = &'a ServiceSpec>,
    project: &'a ProjectName,
    name: &WorkloadName,
) -> Vec<Request<'a>> {
    let services: Vec<&ServiceSpec> = services.collect();
    let mut requests = vec![];
    for follower in services.iter().filter(|it| companions(&it.place).any(|other| other == name)) {
        let leading = services.iter().find(|it| it.name == *name).map_or(1, |it| it.replicas);
        let share = follower.replicas.div_ceil(leading.max(1));
        let request =
            Request::new(&follower.container, &follower.place, None).within(project, Some(&follower.name));
        requests.extend((0..share).map(|_| request));
    }
    requests
}

/// Subjects a user of a volume to the rules between services. A task runs when its turn comes, and ties no volume to a node.
pub(super) fn as_member<'a>(request: Request<'a>, spec: &'a ProjectSpec, name: &WorkloadName) -> Request<'a> {
    spec.service(name).map_or(request, |service| request.within(&spec.name, Some(&service.name)))
}
