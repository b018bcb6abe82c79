//! Judges whether mirrors let services leave a node that has failed.

use std::collections::BTreeSet;

use mill_fsm::Cluster;
use mill_model::names::VolumeName;
use mill_model::spec::is_disposable;
use mill_model::{NodeId, ProjectName, ProjectSpec, ServiceSpec, VolumeId, Workload};
use mill_scheduler::VolumeSite;

use super::{Layout, Obstacle};

/// Lists the volumes that have a mirror, or need one.
pub(super) fn present(cluster: &Cluster) -> BTreeSet<VolumeId> {
    let mut ids = BTreeSet::new();
    ids.extend(cluster.mirrors.values().flat_map(|mirror| mirror.volume_ids()));
    for project in cluster.projects.keys() {
        ids.extend(cluster.volumes_to_mirror(project).iter().map(|name| VolumeId::new(project, name)));
    }
    ids
}

/// Lists the named volumes that get a mirror when a config is deployed.
pub fn planned(target: &ProjectSpec) -> Vec<VolumeId> {
    let is_required = |spec: &ServiceSpec| {
        let owner = spec.container.network_owner().and_then(|name| target.service(name));
        spec.requires_high_availability() || owner.is_some_and(ServiceSpec::requires_high_availability)
    };
    let mut ids = vec![];
    for group in target.volume_groups() {
        let required = group.iter().filter(|user| target.service(user.name).is_some_and(is_required));
        let mut mounts = required.flat_map(|user| user.container.persistent_volumes());
        if mounts.any(|mount| !mount.cloud && !is_disposable(target.services.iter(), &mount.name)) {
            let all = group.iter().flat_map(|user| user.container.persistent_volumes());
            ids.extend(
                all.filter(|mount| !mount.cloud).map(|mount| VolumeId::new(&target.name, &mount.name)),
            );
        }
    }
    ids
}

impl<'a> Layout<'a> {
    pub(super) fn is_mirrored(&self, project: &ProjectName, name: &VolumeName) -> bool {
        self.mirrored.contains(&VolumeId::new(project, name))
    }

    /// Returns the reason for which a volume that needs a mirror stays on its node. `name` is `None` for one that doesn't exist yet.
    pub(super) fn mirror_obstacle(
        &self,
        project: &ProjectName,
        name: Option<&VolumeName>,
        node: NodeId,
    ) -> Option<Obstacle> {
        let cluster = self.cluster;
        let has_peer = cluster.nodes.keys().any(|other| *other != node && cluster.can_mirror(*other));
        if !cluster.can_mirror(node) || !has_peer {
            return Some(Obstacle::NoDrbd);
        }
        if self.planned == Some(project) {
            return None;
        }

        let id = VolumeId::new(project, name?);
        let is_protected = cluster.mirror_of(&id).is_some_and(|mirror| {
            mirror.has(&id)
                && mirror.is_in_sync()
                && mirror.pair.secondary.is_some_and(|secondary| !self.down.contains(&secondary))
                && cluster.unmirrored_neighbour(mirror).is_none()
        });
        (!is_protected).then_some(Obstacle::Mirror(id.name))
    }

    /// Returns the reason for which the anonymous volume of a service's only replica stays on its node.
    pub(super) fn anonymous_obstacle(
        &self,
        project: &ProjectName,
        spec: &ServiceSpec,
        path: &str,
        node: NodeId,
    ) -> Option<Obstacle> {
        let workload = Workload { project: project.clone(), name: spec.name.clone() };
        let slots = self.cluster.slots(&workload, &spec.container);
        let name = slots.first().and_then(|slot| slot.volumes.get(path)).map(|(id, _)| &id.name);
        let is_required = spec.requires_high_availability() && spec.replicas <= 1;
        if is_required || name.is_some_and(|name| self.is_mirrored(project, name)) {
            return self.mirror_obstacle(project, name, node);
        }
        Some(Obstacle::AnonymousVolume(path.to_owned()))
    }

    /// Returns the node to which a service goes with its mirror.
    pub(super) fn secondary_site(&self, project: &ProjectName, spec: &ServiceSpec) -> Option<VolumeSite<'a>> {
        let cluster = self.cluster;
        // The leader chooses another node if a deploy needs that.
        if self.planned == Some(project) {
            return None;
        }
        let anonymous = cluster.anonymous_volumes(project).filter(|(.., owner)| owner.service == spec.name);
        let mut ids = cluster
            .volumes_of(project, &spec.container)
            .map(|(id, _)| id)
            .chain(anonymous.map(|(id, ..)| id.clone()));
        let (volume, mirror) = ids.find_map(|id| {
            let mirror = cluster.mirror_of(&id)?;
            Some((mirror.volumes.get_key_value(&id.name)?.0, mirror))
        })?;
        let secondary = &cluster.nodes.get(&mirror.pair.secondary?)?.facts;
        Some(VolumeSite {
            volume,
            node: secondary.id,
            node_name: &secondary.name,
            is_removed: false,
            user: None,
            is_in_transfer: false,
        })
    }
}
