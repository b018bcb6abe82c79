//! Finds nodes for new allocs, counting those placed in the same decision.
//!
//! Only replicas of one version are spread. Those of another version are about to leave, and their successors should
//! get the places that are right once they are gone. A running replica stays, even if its node's labels change.
//!
//! The set of nodes that are down isn't part of the state: the caller passes it ([`DownNodes`]).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mill_fsm::command::NewAlloc;
use mill_fsm::{Alloc, Cluster, Runnable, Version};
use mill_model::ports::Port;
use mill_model::{AllocId, ContainerSpec, DeployId, NodeId, ProjectName, ProjectSpec, Workload};
use mill_scheduler::{
    CandidateNodes, NodeMismatch, NodeUnavailable, NodeView, Request, Unplaceable, VolumeSite,
};

use super::departures::{drains, failing_nodes, moves, replicas};
use super::handover::{self, Handover};
use super::image_sites::nodes_with_image;
use super::node_views::{give_back, views};
use super::rollbacks::node_to_return_to;
use super::sidecars::Sidecars;
use super::volume_sites::{VolumeSites, exempt_node};
use super::{affinity, disks};

/// Nodes that were given up: they get nothing, and what ran there may be started elsewhere.
pub type DownNodes = BTreeSet<NodeId>;

/// Nodes with what this decision has placed on them so far.
pub(super) struct Placer<'a> {
    cluster: &'a Cluster,
    down: &'a DownNodes,
    /// Made by the first that is placed: most decisions place nothing.
    nodes: Option<Vec<NodeView<'a>>>,
    /// Nodes on which this decision has placed replicas of a version. The state doesn't contain them yet.
    placed: BTreeMap<(Workload, Version), Vec<NodeId>>,
    volumes: VolumeSites<'a>,
    random: &'a mut dyn FnMut() -> u64,
    taken: BTreeSet<AllocId>,
}

/// Request to place a new alloc.
#[derive(Clone, Copy)]
pub(super) struct PlacementRequest<'a> {
    pub(super) workload: &'a Workload,
    pub(super) version: Version,
    /// The text of that version.
    pub(super) runnable: &'a Runnable,
}

impl<'a> PlacementRequest<'a> {
    /// The nodes as it sees them, with its replicas that the state knows and those just `placed`.
    pub(super) fn candidates(
        &self,
        nodes: &[NodeView<'_>],
        volumes: &VolumeSites<'a>,
        placed: &[NodeId],
    ) -> CandidateNodes<'a> {
        let candidates = self.candidates_with(
            nodes,
            volumes,
            placed,
            volumes
                .site(self.workload, self.runnable.container())
                .or_else(|| handover::only_site(volumes.cluster(), *self)),
        );
        candidates.without(nodes, |node| host_port_clash(volumes.cluster(), node, self.runnable.container()))
    }

    /// The same for when the replicas of today have ended.
    fn later_candidates(&self, nodes: &[NodeView<'_>], volumes: &VolumeSites<'a>) -> CandidateNodes<'a> {
        let anonymous =
            || handover::only_site(volumes.cluster(), *self).map(|site| VolumeSite { user: None, ..site });
        let site = volumes.later_site(&self.workload.project, self.runnable.container()).or_else(anonymous);
        self.candidates_with(nodes, volumes, &[], site)
    }

    fn candidates_with(
        &self,
        nodes: &[NodeView<'_>],
        volumes: &VolumeSites<'a>,
        placed: &[NodeId],
        volume: Option<VolumeSite<'a>>,
    ) -> CandidateNodes<'a> {
        let (cluster, container) = (volumes.cluster(), self.runnable.container());
        let known: Vec<NodeId> =
            replicas(cluster, self.workload, self.version).chain(placed.iter().copied()).collect();
        // A volume has its own check before it moves, and a replica must start where its data is.
        let followers =
            if volume.is_some() { vec![] } else { affinity::needy_followers(cluster, self.workload, &known) };
        let mut avoided = failing_nodes(cluster, self.workload, self.version);
        avoided.extend(
            cluster.allocs_of(self.workload).filter(|alloc| moves(cluster, alloc)).map(|alloc| alloc.node),
        );
        let sidecars = Sidecars::of(cluster, self.workload);
        let volume = volumes
            .awaited_volume(&self.workload.project)
            .or_else(|| volumes.missing_directory(&self.workload.project, self.runnable))
            .or(volume)
            .or_else(|| sidecars.site(volumes));
        let Workload { project, name } = self.workload;
        if volume.is_none()
            && container.is_stateful()
            && let Some(spec) = coming_spec(cluster, project)
        {
            avoided.extend(volumes.nodes_without_mirrors(&spec, (name, container)));
        }
        let (request, rivals) = match self.runnable {
            Runnable::Service(spec) => (
                Request {
                    exempt_on: exempt_node(cluster, project, spec, volume)
                        .or_else(|| node_to_return_to(cluster, self.workload, self.version)),
                    ..Request::for_service(project, spec, volume)
                },
                affinity::rivals(affinity::services_of(cluster, project), project, spec),
            ),
            // A one-off container has the rules of its service, but is no replica of it.
            Runnable::Task(spec) if spec.one_off.is_some() => {
                (Request::new(container, &spec.place, volume), vec![])
            }
            Runnable::Task(spec) => {
                (Request::new(container, &spec.place, volume).within(project, None), vec![])
            }
        };
        let room = volumes.mirror_room().on_primary(self.workload).map(|(node, room)| {
            let taken = placed.iter().filter(|it| **it == node);
            (node, taken.fold(room, |room, _| room.minus(request.resources)))
        });
        let candidates = CandidateNodes::new(nodes, request, known)
            .with_room(nodes, room)
            .last(nodes, &avoided)
            .with_policy(cluster.settings.placement)
            .with_sidecars(nodes, &sidecars.needs(volumes))
            .with_followers(nodes, &affinity::followers_in(cluster, self.workload))
            .with_rivals(rivals)
            .without(nodes, |node| affinity::excluded_follower(cluster, node, &followers))
            .without(nodes, |node| volumes.volume_elsewhere(project, container, node))
            .without(nodes, |node| missing_owner(cluster, node, *self));
        let mut candidates = match volumes.missing_disks(project, container).count() {
            0 => candidates,
            count => candidates
                .without(nodes, |node| disks::mismatch(cluster, node, count + volumes.new_disks(node))),
        };
        // A task's first volume would tie services to its node, which matters for longer than a pull.
        if matches!(self.runnable, Runnable::Task(_)) && container.persistent_volumes().next().is_none() {
            candidates = candidates.with_image_on(nodes_with_image(cluster, self.workload, &container.image));
        }
        if volumes.can_join_data(project, container)
            && let Some(spec) = coming_spec(cluster, project)
        {
            candidates = candidates.away_from(nodes, &volumes.nodes_without_data(nodes, &spec, container));
        }
        match volumes.chooses_for_others(project, container).then(|| coming_spec(cluster, project)).flatten()
        {
            Some(spec) => volumes.narrow(candidates, nodes, &spec, (name, container)),
            None => candidates,
        }
    }
}

/// Returns a reason if a sidecar's owner doesn't run on a node.
fn missing_owner(cluster: &Cluster, node: NodeId, wanted: PlacementRequest<'_>) -> Option<NodeMismatch> {
    let name = wanted.runnable.container().network_owner()?.clone();
    let owner = Workload { project: wanted.workload.project.clone(), name };
    let is_there = cluster.allocs_of(&owner).any(|alloc| alloc.node == node && alloc.offers_network());
    (!is_there).then_some(NodeMismatch::NoOwner { name: owner.name })
}

/// Finds an alloc that binds one of a container's host ports on a node.
pub(super) fn host_port_clash(
    cluster: &Cluster,
    node: NodeId,
    container: &ContainerSpec,
) -> Option<NodeMismatch> {
    let wanted = container.host_ports();
    wanted.first()?;
    let is_wanted = |port: &Port| wanted.iter().any(|own| own.is_same_as(port));
    let holder = cluster.allocs_on(node).filter(|alloc| alloc.is_live()).find(|alloc| {
        cluster
            .runnables
            .get(&alloc.version.hash)
            .is_some_and(|it| it.container().host_ports().iter().any(is_wanted))
    })?;
    Some(NodeMismatch::HostPorts { by: Some(holder.id.clone()) })
}

/// The config that a project is being brought to, else its present one.
pub fn coming_spec(cluster: &Cluster, project: &ProjectName) -> Option<Arc<ProjectSpec>> {
    let target = cluster.active_deploy(project).map(|deploy| Arc::clone(&deploy.target));
    target.or_else(|| Some(Arc::new(cluster.projects.get(project)?.spec())))
}

impl<'a> Placer<'a> {
    pub(super) fn new(cluster: &'a Cluster, down: &'a DownNodes, random: &'a mut dyn FnMut() -> u64) -> Self {
        let volumes = VolumeSites::new(cluster);
        Self { cluster, down, nodes: None, placed: BTreeMap::new(), volumes, random, taken: BTreeSet::new() }
    }

    /// A place for each of `indexes`, as far as there is room.
    pub(super) fn place(
        &mut self,
        wanted: PlacementRequest<'_>,
        indexes: &[u32],
        deploy: DeployId,
    ) -> Vec<NewAlloc> {
        let placed = self.reserve_with_data(wanted, indexes.len());
        let alloc = |(index, node): (&u32, NodeId)| {
            let id = self.fresh_id(wanted.workload);
            let PlacementRequest { workload, version, .. } = wanted;
            NewAlloc { id, workload: workload.clone(), index: *index, version, node, deploy }
        };
        indexes.iter().zip(placed).map(alloc).collect()
    }

    /// A place on this node; `None`: it has no room.
    pub(super) fn place_on(
        &mut self,
        wanted: PlacementRequest<'_>,
        (node, index): (NodeId, u32),
        deploy: DeployId,
    ) -> Option<NewAlloc> {
        // A sidecar follows its owner, also on a node that is being drained.
        let ignores_drain = wanted.runnable.container().network_owner().is_some();
        self.place_at(wanted, (node, index), deploy, ignores_drain)
    }

    /// A place on a drained node that has run this version, if no other node takes it. The drain had to leave that replica there.
    pub(super) fn place_back(
        &mut self,
        wanted: PlacementRequest<'_>,
        index: u32,
        deploy: DeployId,
    ) -> Option<NewAlloc> {
        let cluster = self.cluster;
        let ended =
            cluster.allocs_of(wanted.workload).filter(|it| it.version == wanted.version && !it.is_live());
        let node = ended.filter(|it| it.index == index).max_by_key(|it| it.placed_at)?.node;
        let has_no_place = drains(cluster, node)
            && !wanted.runnable.container().has_anonymous_volumes()
            && !handover::waits_for_writer(cluster, wanted)
            && refusal(cluster, self.down, wanted).is_some();
        has_no_place.then(|| self.place_at(wanted, (node, index), deploy, true))?
    }

    fn place_at(
        &mut self,
        wanted: PlacementRequest<'_>,
        (node, index): (NodeId, u32),
        deploy: DeployId,
        ignores_drain: bool,
    ) -> Option<NewAlloc> {
        let nodes = self.nodes.get_or_insert_with(|| views(self.cluster, self.down));
        let only = std::slice::from_mut(nodes.iter_mut().find(|view| view.id == node)?);
        let unready = only[0].unready;
        if ignores_drain && unready == Some(NodeUnavailable::Draining) {
            only[0].unready = None;
        }
        let placed = wanted.candidates(only, &self.volumes, &[]).place(only);
        only[0].unready = unready;
        placed.ok()?;
        let PlacementRequest { workload, version, .. } = wanted;
        Some(NewAlloc {
            id: self.fresh_id(workload),
            workload: workload.clone(),
            index,
            version,
            node,
            deploy,
        })
    }

    /// A place for a task whose id is given; `None`: there is no room.
    pub(super) fn place_as(
        &mut self,
        wanted: PlacementRequest<'_>,
        id: AllocId,
        deploy: DeployId,
    ) -> Option<NewAlloc> {
        let node = self.reserve(wanted, 1).pop()?;
        let PlacementRequest { workload, version, .. } = wanted;
        Some(NewAlloc { id, workload: workload.clone(), index: 0, version, node, deploy })
    }

    /// Reserves room for replicas, first on the nodes that have the data of their predecessors.
    fn reserve_with_data(&mut self, wanted: PlacementRequest<'_>, replicas: usize) -> Vec<NodeId> {
        if replicas == 0 || matches!(wanted.runnable, Runnable::Task(_)) {
            return self.reserve(wanted, replicas);
        }
        if handover::waits_for_writer(self.cluster, wanted) {
            return vec![];
        }
        let mut placed = vec![];
        for handover in handovers(self.cluster, self.down, wanted) {
            if placed.len() == replicas || !handover.is_ready {
                return placed;
            }
            match self.reserve_for(wanted, &handover) {
                Ok(node) => placed.push(node),
                Err(refused) if handover.is_awaited(&refused) => return placed,
                Err(_) => {}
            }
        }
        placed.extend(self.reserve(wanted, replicas - placed.len()));
        placed
    }

    fn reserve_for(
        &mut self,
        wanted: PlacementRequest<'_>,
        handover: &Handover<'_>,
    ) -> Result<NodeId, Unplaceable> {
        let project = &wanted.workload.project;
        let container = wanted.runnable.container();
        let nodes = self.nodes.get_or_insert_with(|| views(self.cluster, self.down));
        let only = nodes.iter_mut().find(|view| view.id == handover.node);
        let only = only.map(std::slice::from_mut).unwrap_or_default();
        let site = self.volumes.site(wanted.workload, container).or(handover.volume);
        let placed = self.placed.entry((wanted.workload.clone(), wanted.version)).or_default();
        let node = wanted.candidates_with(only, &self.volumes, placed, site).place(only)?;
        placed.push(node);
        self.volumes.note(project, container, node);
        Ok(node)
    }

    /// Room for so many replicas, or as many as there is room for.
    pub(super) fn reserve(&mut self, wanted: PlacementRequest<'_>, replicas: usize) -> Vec<NodeId> {
        if replicas == 0 {
            return vec![];
        }
        let nodes = self.nodes.get_or_insert_with(|| views(self.cluster, self.down));
        let placed = self.placed.entry((wanted.workload.clone(), wanted.version)).or_default();
        let mut sites = wanted.candidates(nodes, &self.volumes, placed);
        let new: Vec<NodeId> = (0..replicas).map_while(|_| sites.place(nodes).ok()).collect();
        placed.extend(&new);
        if let Some(node) = new.first() {
            self.volumes.note(&wanted.workload.project, wanted.runnable.container(), *node);
        }
        new
    }

    /// Returns the nodes on which the successors of leaving replicas would be placed now, one after the other. If a
    /// successor fits nowhere, its entry is the node on which it would wait for free resources, the old replica's
    /// node first. `None` if no node will accept it: removing the old replica would gain nothing.
    pub(super) fn successors(
        &mut self,
        wanted: PlacementRequest<'_>,
        leaving: &[&Arc<Alloc>],
    ) -> Vec<Option<NodeId>> {
        let mut nodes = self.nodes.get_or_insert_with(|| views(self.cluster, self.down)).clone();
        let mut sites = wanted.later_candidates(&nodes, &self.volumes);
        let successor = |alloc: &&Arc<Alloc>| {
            give_back(&mut nodes, alloc);
            if handover::must_stop_first(self.cluster, alloc, wanted.version)
                && sites.waits_at(&nodes, alloc.node) == Some(alloc.node)
            {
                return Some(alloc.node);
            }
            // Its successor copies its files, and so would wait for this node for ever.
            if handover::is_seed(self.cluster, alloc, wanted.version) && !self.down.contains(&alloc.node) {
                return None;
            }
            sites.place(&mut nodes).ok().or_else(|| sites.waits_at(&nodes, alloc.node))
        };
        leaving.iter().map(successor).collect()
    }

    /// Returns true if there is room for a replica on a node on which none keeps failing.
    pub(super) fn has_better(&mut self, wanted: PlacementRequest<'_>) -> bool {
        let mut nodes = self.nodes.get_or_insert_with(|| views(self.cluster, self.down)).clone();
        let place = wanted.candidates(&nodes, &self.volumes, &[]).place(&mut nodes);
        place.is_ok_and(|node| !failing_nodes(self.cluster, wanted.workload, wanted.version).contains(&node))
    }

    /// For how many more there is room now, of so many.
    pub(super) fn room_for(&mut self, wanted: PlacementRequest<'_>, replicas: usize) -> usize {
        let mut nodes = self.nodes.get_or_insert_with(|| views(self.cluster, self.down)).clone();
        let mut sites = wanted.candidates(&nodes, &self.volumes, &[]);
        (0..replicas).map_while(|_| sites.place(&mut nodes).ok()).count()
    }

    pub(super) fn fresh_id(&mut self, workload: &Workload) -> AllocId {
        // With a thousand replicas of one name, one draw in a thousand repeats; some draws are always enough.
        let mut id = AllocId::derive(&workload.name, (self.random)());
        for _ in 0..16 {
            let is_known = self.cluster.allocs.contains_key(&id) || self.cluster.spawns.contains_key(&id);
            if !is_known && !self.taken.contains(&id) {
                break;
            }
            id = AllocId::derive(&workload.name, (self.random)());
        }
        self.taken.insert(id.clone());
        id
    }
}

/// Returns the reason for which one replica can't be placed now. `None` if it can.
pub(super) fn refusal(
    cluster: &Cluster,
    down: &DownNodes,
    wanted: PlacementRequest<'_>,
) -> Option<Unplaceable> {
    let mut nodes = views(cluster, down);
    if matches!(wanted.runnable, Runnable::Service(spec) if spec.per_node) {
        let served: BTreeSet<NodeId> = replicas(cluster, wanted.workload, wanted.version).collect();
        nodes.retain(|node| !served.contains(&node.id));
    }
    let volumes = VolumeSites::new(cluster);
    let by_data = |handover: &Handover<'_>| {
        let mut nodes = nodes.clone();
        let refused = wanted.candidates_with(&nodes, &volumes, &[], Some(handover.volume?)).place(&mut nodes);
        refused.err().filter(|refused| handover.is_awaited(refused))
    };
    let by_data = handovers(cluster, down, wanted).first().and_then(by_data);
    wanted.candidates(&nodes, &volumes, &[]).place(&mut nodes).err().or(by_data)
}

/// Returns the data for the next replicas of a service, or else that for its sidecars.
fn handovers<'a>(cluster: &'a Cluster, down: &DownNodes, wanted: PlacementRequest<'_>) -> Vec<Handover<'a>> {
    let sidecars = Sidecars::of(cluster, wanted.workload);
    let mut all =
        [wanted].into_iter().chain(sidecars.requests()).map(|it| handover::pending(cluster, down, it));
    all.find(|pending| !pending.is_empty()).unwrap_or_default()
}

/// Returns true if one replica could be placed after `old` has ended.
pub(super) fn fits_after(
    cluster: &Cluster,
    down: &DownNodes,
    wanted: PlacementRequest<'_>,
    old: &Alloc,
) -> bool {
    let mut nodes = views(cluster, down);
    give_back(&mut nodes, old);
    wanted.later_candidates(&nodes, &VolumeSites::new(cluster)).place(&mut nodes).is_ok()
}
