//! Finds the services that the failure of each node or zone would stop.
//!
//! It takes a node away, and asks the scheduler for the replacements of its replicas, in the leader's order. The simulation
//! compares the result with the real failover.

mod mirrors;
pub mod requirements;
mod sharers;
mod ties;
mod zones;

use std::collections::{BTreeMap, BTreeSet};

use mill_fsm::mirror::mirrored_by;
use mill_fsm::volume_kind::Backing;
use mill_fsm::{Alloc, Cluster, Step};
use mill_model::names::VolumeName;
use mill_model::spec::companions;
use mill_model::{
    ImageRef, NodeId, Phase, ProjectName, ProjectSpec, Resources, ServiceSpec, TaskSpec, VolumeId, Workload,
    WorkloadName,
};
use mill_scheduler::{CandidateNodes, NodeUnavailable, NodeView, Presence, Request, Unplaceable};

pub use self::zones::ZoneLoss;
use super::departures::replicas;
use super::forecast::forecast;
use super::node_views::{give_back, views_without};
use super::placement::{DownNodes, host_port_clash};
use super::transfers::group_of;
use super::{MirrorRoom, affinity, disks};

/// A service that doesn't serve again automatically.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loss {
    pub workload: Workload,
    /// The node that fails. `None` if the service has no replica now.
    pub node: Option<NodeId>,
    pub obstacle: Obstacle,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle {
    NotRunning,
    /// A volume has a standby copy, to which a person has to fail over.
    Standby(VolumeName),
    /// The node has the only copy of a volume.
    Volume {
        name: VolumeName,
        path: String,
    },
    /// The mirror that a volume needs lacks some writes, or doesn't exist yet.
    Mirror(VolumeName),
    /// A volume needs a mirror, but its node or all other nodes can't have one.
    NoDrbd,
    /// A volume needs a mirror, but no other node's disk has the sector size of its own.
    SectorSize,
    /// The service's only replica has an anonymous volume at this path.
    AnonymousVolume(String),
    /// The service mounts this path of the node.
    Directory(String),
    /// A task of the deploy fills a disposable volume, and doesn't run again when that starts empty.
    SetUp {
        task: WorkloadName,
        volume: VolumeName,
    },
    /// A disposable volume can't be discarded, because it is used together with this one.
    KeptNeighbour(VolumeName),
    /// The service is stop-first, and its replica may still run on the unreachable node.
    RunsOnce,
    /// The other voters are no majority.
    NoQuorum,
    NoNode(Unplaceable),
    /// No other node has this pushed image.
    Image(ImageRef),
    /// Both copies of the service's data are in the zone.
    MirrorInZone,
    /// A cloud volume is lost with its data centre.
    CloudVolume(VolumeName),
    /// The nodes have fewer than two zones.
    NoZones,
    /// The service runs beside one that has an obstacle.
    Companion {
        name: WorkloadName,
        needs_command: bool,
    },
}

impl Obstacle {
    /// Returns true if a person can remove it after the failure, without a repair.
    pub const fn needs_command(&self) -> bool {
        matches!(
            self,
            Self::Standby(_) | Self::RunsOnce | Self::NoQuorum | Self::Companion { needs_command: true, .. }
        )
    }
}

/// The nodes of all replicas, now or after a deploy.
pub struct Layout<'a> {
    cluster: &'a Cluster,
    down: &'a DownNodes,
    /// Nodes that are up, but can't start a container.
    without_runtime: DownNodes,
    nodes: Vec<NodeView<'a>>,
    projects: BTreeMap<&'a ProjectName, Vec<Placed<'a>>>,
    /// The project that a deploy changes. Its copies of images and volumes are still to be made.
    planned: Option<&'a ProjectName>,
    planned_tasks: &'a [TaskSpec],
    /// The volumes that have a mirror, or are to get one.
    mirrored: BTreeSet<VolumeId>,
    room: MirrorRoom,
    /// The services of the planned project that need a secondary, each with the node that it would get.
    planned_users: BTreeMap<&'a WorkloadName, Result<NodeId, Unplaceable>>,
    /// A service of the planned project whose mirror would have to move to another node.
    displaced_user: Option<&'a WorkloadName>,
}

struct Placed<'a> {
    spec: &'a ServiceSpec,
    /// One entry for each replica. `None` if the service isn't meant to run.
    nodes: Option<Vec<NodeId>>,
}

impl Placed<'_> {
    fn workload(&self, project: &ProjectName) -> Workload {
        Workload { project: project.clone(), name: self.spec.name.clone() }
    }
}

impl<'a> Layout<'a> {
    pub fn new(cluster: &'a Cluster, down: &'a DownNodes) -> Self {
        let mut projects = BTreeMap::new();
        for (name, project) in &cluster.projects {
            let placed = project.services.values().map(|service| {
                let workload = Workload { project: name.clone(), name: service.spec.name.clone() };
                let wanted = || cluster.allocs_of(&workload).filter(|alloc| alloc.is_wanted());
                let running =
                    wanted().filter(|it| !matches!(it.status.phase, Phase::Lost | Phase::Completed));
                let nodes: Vec<NodeId> = running.map(|alloc| alloc.node).collect();
                // A service that has given up after a crash is meant to run.
                let has_ended = nodes.is_empty()
                    && wanted()
                        .any(|it| it.status.phase == Phase::Completed && !it.status.is_out_of_restarts());
                Placed {
                    spec: &service.spec,
                    nodes: (service.target().replicas > 0 && !has_ended).then_some(nodes),
                }
            });
            projects.insert(name, placed.collect());
        }
        let mirrored = mirrors::present(cluster);
        let room = MirrorRoom::new(cluster, None);
        let nodes = views_without(cluster, down, &room);
        Self {
            cluster,
            down,
            without_runtime: DownNodes::new(),
            nodes,
            projects,
            planned: None,
            planned_tasks: &[],
            mirrored,
            room,
            planned_users: BTreeMap::new(),
            displaced_user: None,
        }
    }

    /// Returns the layout in which these nodes take over nothing. They still vote.
    #[must_use]
    pub fn without_runtime(mut self, nodes: DownNodes) -> Self {
        for view in self.nodes.iter_mut().filter(|view| nodes.contains(&view.id)) {
            view.unready = Some(NodeUnavailable::Down);
        }
        Self { without_runtime: nodes, ..self }
    }

    /// Returns the layout after these steps, as [`Cluster::preview`] makes them. `away` get no new replicas.
    #[must_use]
    pub fn after_deploy(mut self, away: &DownNodes, target: &'a ProjectSpec, steps: &[Step]) -> Self {
        let cluster = self.cluster;
        let own = cluster.allocs.values().filter(|alloc| alloc.workload.project == target.name);
        own.filter(|alloc| alloc.is_live() && !alloc.is_task)
            .for_each(|alloc| give_back(&mut self.nodes, alloc));
        self.room.give_back(&mut self.nodes, |workload| workload.project == target.name);
        affinity::track_result(cluster, &mut self.nodes, target);

        let forecasts = forecast(cluster, away, target, steps);
        let mut placed = vec![];
        for spec in &target.services {
            let workload = Workload { project: target.name.clone(), name: spec.name.clone() };
            let to = steps.iter().find(|step| step.name == spec.name).and_then(|step| step.to);
            let nodes = to.filter(|to| to.replicas > 0).map(|to| {
                let new = forecasts.get(&spec.name).into_iter().flat_map(|forecast| &forecast.placed);
                let new = new.flat_map(|(node, count)| (0..*count).map(|_| *node));
                let most = if spec.per_node { usize::MAX } else { to.replicas as usize };
                new.chain(replicas(cluster, &workload, to.version)).take(most).collect::<Vec<_>>()
            });
            for node in nodes.iter().flatten() {
                if let Some(view) = self.nodes.iter_mut().find(|view| view.id == *node) {
                    view.free = view.free.minus(spec.container.reservation());
                    view.new_host_ports.extend_from_slice(spec.container.host_ports());
                    view.residents.add(&target.name, &spec.name, Presence::Replica, &spec.place);
                }
            }
            placed.push(Placed { spec, nodes });
        }
        self.projects.insert(&target.name, placed);
        self.mirrored.retain(|id| id.project != target.name);
        self.mirrored.extend(mirrored_by(target));
        self.plan_secondaries(target);
        Self { planned: Some(&target.name), planned_tasks: &target.tasks, ..self }
    }

    /// Moves a replica without sidecars to another node.
    pub(super) fn move_replica(&mut self, alloc: &Alloc, to: NodeId) {
        let Workload { project, name } = &alloc.workload;
        let mut services = self.projects.get_mut(project).into_iter().flatten();
        let Some(placed) = services.find(|placed| placed.spec.name == *name) else { return };
        placed
            .nodes
            .iter_mut()
            .flatten()
            .filter(|node| **node == alloc.node)
            .take(1)
            .for_each(|node| *node = to);

        give_back(&mut self.nodes, alloc);
        affinity::add(&mut self.nodes, to, (project, placed.spec), Presence::Replica);
        if let Some(view) = self.nodes.iter_mut().find(|view| view.id == to) {
            view.free = view.free.minus(alloc.resources);
        }
    }

    /// Returns a service whose mirror has to be copied to another node after the planned deploy.
    pub const fn displaced_user(&self) -> Option<&'a WorkloadName> {
        self.displaced_user
    }

    /// Lists the services that are meant to run, by project.
    pub fn services(&self) -> impl Iterator<Item = (&'a ProjectName, &'a ServiceSpec)> {
        self.projects.iter().flat_map(|(project, all)| {
            all.iter().filter(|placed| placed.nodes.is_some()).map(|placed| (*project, placed.spec))
        })
    }

    pub fn losses(&self, voters: &BTreeSet<NodeId>) -> Vec<Loss> {
        let mut losses = vec![];
        for (project, placed, nodes) in self.owners() {
            if nodes.is_empty() {
                losses.push(Loss {
                    workload: placed.workload(project),
                    node: None,
                    obstacle: Obstacle::NotRunning,
                });
            }
        }
        for failed in self.cluster.nodes.keys().filter(|node| !self.down.contains(node)) {
            let stopped = self.fail(&[*failed].into(), voters).into_iter();
            losses.extend(stopped.map(|(workload, obstacle)| Loss {
                workload,
                node: Some(*failed),
                obstacle,
            }));
        }
        losses
    }

    /// The running services without sidecars, which go wherever their owners go.
    fn owners(&self) -> impl Iterator<Item = (&'a ProjectName, &Placed<'a>, &[NodeId])> {
        let all =
            self.projects.iter().flat_map(|(project, all)| all.iter().map(move |placed| (*project, placed)));
        all.filter(|(_, placed)| placed.spec.container.network_owner().is_none())
            .filter_map(|(project, placed)| Some((project, placed, placed.nodes.as_deref()?)))
    }

    /// Lists the services that don't serve again after some nodes have failed together.
    fn fail(&self, failed: &BTreeSet<NodeId>, voters: &BTreeSet<NodeId>) -> Vec<(Workload, Obstacle)> {
        let left = voters.iter().filter(|voter| !failed.contains(voter) && !self.down.contains(voter));
        let has_quorum = left.count() > voters.len() / 2;
        let mut views = self.nodes.clone();
        views.retain(|view| !failed.contains(&view.id));

        let mut owners: Vec<_> = self.owners().collect();
        owners.sort_by_key(|(project, placed, _)| self.turn(project, placed.spec));
        let mut losses: Vec<(Workload, Obstacle)> = vec![];
        for (project, placed, nodes) in owners {
            let spec = placed.spec;
            let elsewhere: Vec<NodeId> =
                nodes.iter().copied().filter(|node| !failed.contains(node)).collect();
            let missing = nodes.len() - elsewhere.len();
            let home = nodes.first().filter(|_| elsewhere.is_empty());
            let is_stopped = home.is_some();
            let mut obstacles = home.map(|home| self.ties(project, spec, *home, failed)).unwrap_or_default();
            if is_stopped && obstacles.is_empty() && self.loses_secondary(project, spec, failed) {
                obstacles.push(Obstacle::MirrorInZone);
            }
            obstacles.extend(stopped_companion(&losses, project, spec).filter(|_| is_stopped));

            if obstacles.is_empty() && missing > 0 && has_quorum {
                let replaced = self.replace(project, placed, &elsewhere, &mut views);
                if is_stopped {
                    obstacles.extend(replaced.err().map(Obstacle::NoNode));
                    obstacles.extend(self.missing_image(project, spec, failed));
                }
            }
            // Only a leader replaces replicas and changes DNS records.
            let needs_leader = is_stopped && obstacles.iter().all(Obstacle::needs_command)
                || spec.requires_high_availability()
                || spec.routes.iter().any(|route| self.cluster.keeps_records_of(&route.host));
            if needs_leader && !has_quorum {
                obstacles.push(Obstacle::NoQuorum);
            }
            losses.extend(obstacles.into_iter().map(|obstacle| (placed.workload(project), obstacle)));
        }
        losses
    }

    /// A lease or a mirror makes a service wait until the other replicas were replaced. Its followers come after it.
    fn turn(&self, project: &ProjectName, spec: &'a ServiceSpec) -> (bool, usize) {
        let leading = affinity::all_companions(|name| self.specs(project).find(|it| it.name == *name), spec);
        let waits = |it: &ServiceSpec| it.stops_first() || self.has_mirrored_volume(project, it);
        (waits(spec) || leading.iter().copied().any(waits), leading.len())
    }

    /// Reserves room for the replacements. Fails if there is none for the first.
    fn replace(
        &self,
        project: &'a ProjectName,
        Placed { spec, nodes }: &Placed<'a>,
        elsewhere: &[NodeId],
        views: &mut [NodeView<'a>],
    ) -> Result<(), Unplaceable> {
        if let Some(secondary) = self.planned_secondary(project, spec) {
            return secondary
                .clone()
                .map(|node| affinity::add(views, node, (project, spec), Presence::Replica));
        }
        let sidecars = || self.with_sidecars(project, spec).skip(1);
        let needs: Vec<_> =
            sidecars().map(|it| (&it.name, Request::new(&it.container, &it.place, None))).collect();
        let site = if elsewhere.is_empty() { self.secondary_site(project, spec) } else { None };
        let mut request = Request::for_service(project, spec, site);
        request.resources = needs.iter().map(|(_, it)| it.resources).fold(request.resources, Resources::plus);
        let mounts = self.with_sidecars(project, spec).flat_map(|it| it.container.persistent_volumes());
        let disk = mounts
            .map(|it| VolumeId::new(project, &it.name))
            .find(|id| self.cluster.backing(id) == Some(Backing::Cloud));
        let disks = disk.map(|id| group_of(self.cluster, &id)).unwrap_or_default();
        let mut candidates = CandidateNodes::new(views, request, elsewhere.iter().copied())
            .without(views, |node| disks::veto(self.cluster, (project, &disks), node))
            .with_policy(self.cluster.settings.placement)
            .with_room(views, site.map(|site| (site.node, self.room_on(site.node, project, spec))))
            .with_sidecars(views, &needs)
            .with_followers(views, &affinity::followers(self.specs(project), project, &spec.name))
            .with_rivals(affinity::rivals(self.specs(project), project, spec))
            .without(views, |node| host_port_clash(self.cluster, node, &spec.container));
        // A mirror's node was chosen for all users.
        if site.is_none() {
            candidates = self.narrow_to_sharers(candidates, views, (project, spec));
        }

        // The other nodes have their own replicas of such a service.
        if spec.per_node {
            return if elsewhere.is_empty() { candidates.place(views).map(drop) } else { Ok(()) };
        }
        candidates.place(views)?;
        let missing = nodes.iter().flatten().count() - elsewhere.len();
        (1..missing).for_each(|_| _ = candidates.place(views));
        Ok(())
    }

    fn specs(&self, project: &ProjectName) -> impl Iterator<Item = &'a ServiceSpec> {
        self.projects.get(project).into_iter().flatten().map(|placed| placed.spec)
    }

    fn with_sidecars(
        &self,
        project: &ProjectName,
        owner: &'a ServiceSpec,
    ) -> impl Iterator<Item = &'a ServiceSpec> {
        let all = self.projects.get(project).into_iter().flatten().filter(|placed| placed.nodes.is_some());
        let sidecars =
            all.map(|placed| placed.spec).filter(|it| it.container.network_owner() == Some(&owner.name));
        [owner].into_iter().chain(sidecars)
    }

    fn missing_image(
        &self,
        project: &ProjectName,
        spec: &'a ServiceSpec,
        failed: &BTreeSet<NodeId>,
    ) -> Option<Obstacle> {
        if self.planned == Some(project) {
            return None;
        }
        let mut images = self.with_sidecars(project, spec).flat_map(|it| it.container.images());
        let is_lost = |image: &&ImageRef| {
            image.pushed_repository().is_some()
                && self
                    .cluster
                    .holders_of(image)
                    .iter()
                    .all(|node| failed.contains(node) || self.down.contains(node))
        };
        images.find(is_lost).cloned().map(Obstacle::Image)
    }
}

fn stopped_companion(
    losses: &[(Workload, Obstacle)],
    project: &ProjectName,
    spec: &ServiceSpec,
) -> Option<Obstacle> {
    companions(&spec.place).find_map(|name| {
        let its = || losses.iter().filter(|(it, _)| it.project == *project && it.name == *name);
        its().next()?;
        let needs_command = its().all(|(_, obstacle)| obstacle.needs_command());
        Some(Obstacle::Companion { name: name.clone(), needs_command })
    })
}
