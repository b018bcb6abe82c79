//! Finds the node that persistent volumes tie a replica to.
//!
//! # Why
//! The first user of a shared volume chooses the node for all of them, and for the users of their other shared volumes. So it
//! is placed only where each of these could follow.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use mill_fsm::mirror::{keeps_anonymous_volume, mirrored_by};
use mill_fsm::volume::Volume;
use mill_fsm::{Cluster, Runnable};
use mill_model::spec::{VolumeMount, VolumeUser};
use mill_model::{
    ContainerSpec, NodeId, ProjectName, ProjectSpec, Resources, ServiceSpec, VolumeId, Workload, WorkloadName,
};
use mill_scheduler::{CandidateNodes, NodeMismatch, NodeView, Request, VolumeSite, excluded};

use super::{MirrorRoom, affinity};

/// The nodes of volumes: those of the state, and those that a decision or a forecast has added to it.
pub(super) struct VolumeSites<'a> {
    cluster: &'a Cluster,
    new: BTreeMap<VolumeId, NodeId>,
    /// The number of cloud volumes that were added to each node.
    new_disks: BTreeMap<NodeId, usize>,
    mirror_room: OnceCell<MirrorRoom>,
}

impl<'a> VolumeSites<'a> {
    pub(super) const fn new(cluster: &'a Cluster) -> Self {
        Self { cluster, new: BTreeMap::new(), new_disks: BTreeMap::new(), mirror_room: OnceCell::new() }
    }

    /// The same for a deploy that is only planned.
    pub(super) fn for_plan(cluster: &'a Cluster, target: &ProjectSpec) -> Self {
        Self { mirror_room: MirrorRoom::new(cluster, Some(target)).into(), ..Self::new(cluster) }
    }

    pub(super) fn mirror_room(&self) -> &MirrorRoom {
        self.mirror_room.get_or_init(|| MirrorRoom::new(self.cluster, None))
    }

    pub(super) const fn cluster(&self) -> &'a Cluster {
        self.cluster
    }

    /// Notes that a container was placed, and its new volumes with it.
    pub(super) fn note(&mut self, project: &ProjectName, container: &ContainerSpec, node: NodeId) {
        let disks = self.missing_disks(project, container).count();
        *self.new_disks.entry(node).or_default() += disks;
        self.new
            .extend(container.persistent_volumes().map(|mount| (VolumeId::new(project, &mount.name), node)));
    }

    /// The cloud volumes that placing a container would create.
    pub(super) fn missing_disks(
        &self,
        project: &ProjectName,
        container: &ContainerSpec,
    ) -> impl Iterator<Item = VolumeId> {
        let all = container.cloud_volumes().map(|mount| VolumeId::new(project, &mount.name));
        all.filter(|id| !self.cluster.volumes.contains_key(id) && !self.new.contains_key(id))
    }

    pub(super) fn new_disks(&self, node: NodeId) -> usize {
        self.new_disks.get(&node).copied().unwrap_or_default()
    }

    /// A persistent volume of a container that has its node already.
    pub(super) fn site(&self, workload: &Workload, container: &'a ContainerSpec) -> Option<VolumeSite<'a>> {
        let site = |mount: &'a VolumeMount| {
            let user = self.cluster.volume_rival(workload, mount).map(|alloc| &alloc.id);
            Some(VolumeSite { user, ..self.free_site(&workload.project, mount)? })
        };
        // One that is in use tells more than one that is free.
        container
            .persistent_volumes()
            .filter_map(site)
            .max_by_key(|site| (site.is_in_transfer, site.user.is_some()))
    }

    /// Returns a reason if one of a container's volumes is on another node. They come apart if a user replaces only some of a lost
    /// node's volumes, and its disk returns with the others.
    pub(super) fn volume_elsewhere(
        &self,
        project: &ProjectName,
        container: &'a ContainerSpec,
        node: NodeId,
    ) -> Option<NodeMismatch> {
        let mut sites = container.persistent_volumes().filter_map(|mount| self.free_site(project, mount));
        let VolumeSite { volume, node_name, is_removed, .. } = sites.find(|site| site.node != node)?;
        Some(NodeMismatch::Volume { volume: volume.clone(), node: node_name.clone(), is_removed })
    }

    /// A volume for which a whole project waits, while a lost cluster is restored.
    pub(super) fn awaited_volume(&self, project: &ProjectName) -> Option<VolumeSite<'a>> {
        let id = self.cluster.awaited_volume(project)?;
        let Volume { node, node_name, .. } = self.cluster.volumes.get(id)?;
        Some(VolumeSite {
            volume: &id.name,
            node: *node,
            node_name,
            is_removed: true,
            user: None,
            is_in_transfer: true,
        })
    }

    /// A directory for which a workload must wait, because it is being replaced or its node was removed.
    pub(super) fn missing_directory(
        &self,
        project: &ProjectName,
        runnable: &Runnable,
    ) -> Option<VolumeSite<'a>> {
        let directories = self.cluster.directories_of(project, runnable.container(), runnable.place());
        let site = |(id, volume, _): (&'a VolumeId, &'a Volume, bool)| VolumeSite {
            volume: &id.name,
            node: volume.node,
            node_name: &volume.node_name,
            is_removed: !self.cluster.nodes.contains_key(&volume.node),
            user: None,
            is_in_transfer: self.cluster.blocking_transfer(id).is_some(),
        };
        directories.into_iter().map(site).find(|site| site.is_removed || site.is_in_transfer)
    }

    /// As [`Self::site`], for when the users of today have ended.
    pub(super) fn later_site(
        &self,
        project: &ProjectName,
        container: &'a ContainerSpec,
    ) -> Option<VolumeSite<'a>> {
        container.persistent_volumes().find_map(|mount| self.free_site(project, mount))
    }

    /// Returns true if placing this container chooses the node of others too.
    pub(super) fn chooses_for_others(&self, project: &ProjectName, container: &'a ContainerSpec) -> bool {
        container.persistent_volumes().any(|mount| mount.shared)
            && self.later_site(project, container).is_none()
    }

    /// Narrows the candidates of such a container to the nodes that suit the other users in `spec`.
    pub(super) fn narrow<'c>(
        &self,
        candidates: CandidateNodes<'c>,
        nodes: &[NodeView<'_>],
        spec: &ProjectSpec,
        (name, container): (&WorkloadName, &ContainerSpec),
    ) -> CandidateNodes<'c> {
        let shares = |user: &VolumeUser<'_>| {
            user.shared_volumes().any(|name| container.persistent_volumes().any(|own| own.name == *name))
        };
        let group =
            spec.volume_groups().into_iter().find(|group| group.iter().any(shares)).unwrap_or_default();
        let replicas = group.iter().flat_map(|user| (0..user.replicas).map(|_| user.container.reservation()));
        let all = replicas.fold(Resources::default(), Resources::plus);
        let others = group.iter().filter(|user| user.name != name).map(|user| {
            let site = self
                .later_site(&spec.name, user.container)
                .or_else(|| anonymous_site(self.cluster, &spec.name, user));
            (user.name, affinity::as_member(Request::new(user.container, user.place, site), spec, user.name))
        });
        candidates.with_sharers(nodes, &others.collect::<Vec<_>>(), all)
    }

    /// Returns the nodes to choose last for a container's new volumes: those without the project's other data. A project with
    /// data on two nodes fails with either of them.
    pub(super) fn nodes_without_data(
        &self,
        nodes: &[NodeView<'_>],
        spec: &ProjectSpec,
        container: &ContainerSpec,
    ) -> Vec<NodeId> {
        // Services with one image and separate volumes are probably replicas of a database.
        let is_twin = |user: VolumeUser<'_>| {
            user.container.image == container.image
                && user
                    .container
                    .persistent_volumes()
                    .all(|other| container.persistent_volumes().all(|own| own.name != other.name))
        };
        if spec.volume_users().any(is_twin) {
            return vec![];
        }

        let existing = self
            .cluster
            .volumes
            .iter()
            .filter(|(_, volume)| !volume.is_deleted && volume.backing().is_on_node())
            .map(|(id, volume)| (id, volume.node));
        let all = existing.chain(self.new.iter().map(|(id, node)| (id, *node)));
        let homes: BTreeSet<NodeId> =
            all.filter(|(id, _)| id.project == spec.name).map(|(_, node)| node).collect();
        if !homes.is_empty() {
            return nodes.iter().map(|node| node.id).filter(|node| !homes.contains(node)).collect();
        }

        let users: Vec<_> = spec.workloads().filter(|(_, other, _)| other.is_stateful()).collect();
        let needed =
            users.iter().map(|(_, other, _)| other.reservation()).fold(Resources::default(), Resources::plus);
        let suits_all = |node: &NodeView<'_>| {
            node.free.holds(&needed)
                && users.iter().all(|(.., place)| excluded(node.attributes(), place).is_none())
        };
        nodes.iter().filter(|node| !suits_all(node)).map(|node| node.id).collect()
    }

    /// Returns the nodes to choose last for a workload's new volumes, because these need a mirror that only other nodes offer.
    pub(super) fn nodes_without_mirrors(
        &self,
        spec: &ProjectSpec,
        (name, container): (&WorkloadName, &ContainerSpec),
    ) -> Vec<NodeId> {
        let (able, unable): (Vec<_>, Vec<_>) =
            self.cluster.nodes.keys().copied().partition(|node| self.cluster.can_mirror(*node));
        let is_mounted = |id: &VolumeId| container.persistent_volumes().any(|mount| mount.name == id.name);
        let needs_mirror = || {
            mirrored_by(spec).iter().any(is_mounted)
                || spec
                    .service(name)
                    .is_some_and(|it| it.requires_high_availability() && keeps_anonymous_volume(it))
        };
        if !able.is_empty() && !unable.is_empty() && needs_mirror() { unable } else { vec![] }
    }

    /// Returns true if a container's volumes are new, and have no size. The scheduler doesn't know the nodes' free disk space.
    pub(super) fn can_join_data(&self, project: &ProjectName, container: &'a ContainerSpec) -> bool {
        container.persistent_volumes().next().is_some()
            && container.persistent_volumes().all(|mount| mount.size().is_none())
            && self.later_site(project, container).is_none()
    }

    fn free_site(&self, project: &ProjectName, mount: &'a VolumeMount) -> Option<VolumeSite<'a>> {
        let id = VolumeId::new(project, &mount.name);
        let transfer = self.cluster.blocking_transfer(&id).map(|transfer| &transfer.to);
        let (node, node_name) = match self.cluster.volumes.get(&id) {
            Some(known) => (known.node, &known.node_name),
            None => self
                .cluster
                .nodes
                .get(transfer.or(self.new.get(&id))?)
                .map(|node| (node.facts.id, &node.facts.name))?,
        };
        let is_removed = !self.cluster.nodes.contains_key(&node);
        Some(VolumeSite {
            volume: &mount.name,
            node,
            node_name,
            is_removed,
            user: None,
            is_in_transfer: transfer.is_some()
                || self.cluster.volumes.get(&id).is_some_and(|it| it.next_node().is_some()),
        })
    }
}

/// Returns the place for a new shared volume at which one of its users keeps its anonymous volumes.
fn anonymous_site<'a>(
    cluster: &'a Cluster,
    project: &ProjectName,
    user: &VolumeUser<'a>,
) -> Option<VolumeSite<'a>> {
    let home = &cluster.anonymous_home(project, user)?.facts;
    Some(VolumeSite {
        volume: &user.container.persistent_volumes().next()?.name,
        node: home.id,
        node_name: &home.name,
        is_removed: false,
        user: None,
        is_in_transfer: false,
    })
}

/// Returns the node that has a service's data, unless its placement rules differ from the deployed ones. `site` is the
/// data of one of several replicas.
///
/// Constraints choose a node for data, and a deploy that changes them waits for the data's move. They don't keep a deployed service
/// from starting where its data is: after a new label or a rollback, it would stay down.
pub(super) fn exempt_node(
    cluster: &Cluster,
    project: &ProjectName,
    spec: &ServiceSpec,
    site: Option<VolumeSite<'_>>,
) -> Option<NodeId> {
    spec.place.first()?;
    let deployed = match cluster.active_deploy(project).filter(|deploy| deploy.started_at.is_some()) {
        Some(deploy) => &deploy.before,
        None => &cluster.projects.get(project)?.services,
    };
    deployed.get(&spec.name).filter(|service| service.spec.place == spec.place)?;

    let owner = spec.container.network_owner().unwrap_or(&spec.name);
    let partners = deployed
        .values()
        .map(|it| &it.spec)
        .filter(|it| it.container.network_owner().unwrap_or(&it.name) == owner);
    let mut ids = partners.flat_map(|partner| affinity::volumes_of(cluster, project, partner));
    ids.find_map(|id| Some(cluster.volumes.get(&id)?.node)).or(site.map(|site| site.node))
}
