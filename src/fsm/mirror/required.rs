//! Finds the volumes that need a mirror, because their services require high availability.

use std::collections::BTreeSet;

use mill_model::limits::MIRROR_SIZE_MIN;
use mill_model::names::VolumeName;
use mill_model::spec::{VolumeMount, is_disposable};
use mill_model::{Bytes, NodeId, ProjectName, ProjectSpec, ServiceSpec, VolumeId, Workload};

use crate::cluster::Cluster;
use crate::level::MIRROR_CHANGES;
use crate::volume_kind::Operation;

/// Lists the named volumes that get a mirror when a config is deployed.
pub fn mirrored_by(target: &ProjectSpec) -> Vec<VolumeId> {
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

/// Lists the services for which `uses` is true and that require high availability, with their owners and sidecars. A mirror's
/// secondary reserves their CPU and memory.
pub fn required_users(spec: &ProjectSpec, uses: impl Fn(&ServiceSpec) -> bool) -> Vec<&ServiceSpec> {
    let mut users = vec![];
    for owner in spec.services.iter().filter(|service| service.container.network_owner().is_none()) {
        let is_together =
            |it: &&ServiceSpec| it.name == owner.name || it.container.network_owner() == Some(&owner.name);
        let together = || spec.services.iter().filter(is_together);
        if together().any(&uses) && together().any(ServiceSpec::requires_high_availability) {
            users.extend(together());
        }
    }
    users
}

/// Returns true if a service's anonymous volumes get a mirror when it requires high availability.
pub fn keeps_anonymous_volume(spec: &ServiceSpec) -> bool {
    let mut anonymous = spec.container.options.anonymous_volumes.iter();
    has_one_replica(spec) && anonymous.any(|volume| !spec.is_disposable(&volume.path))
}

impl Cluster {
    /// Returns the existing volumes of a project that need a mirror, with those that need the same node.
    pub fn volumes_to_mirror(&self, project: &ProjectName) -> BTreeSet<VolumeName> {
        let mut names = BTreeSet::new();
        for id in self.highly_available_volumes(project) {
            if !names.contains(&id.name) {
                names.extend(self.volumes_used_together(&id));
            }
        }
        names.retain(|name| {
            let id = VolumeId::new(project, name);
            self.volumes.get(&id).is_some_and(|it| !it.is_deleted) && self.supports(&id, Operation::AddMirror)
        });
        names
    }

    /// Returns true if a service of the present config needs a volume on its node.
    pub fn is_needed_by_a_service(&self, id: &VolumeId) -> bool {
        let Some(project) = self.projects.get(&id.project) else { return false };
        let together = self.volumes_used_together(id);
        let mut mounts = project.services.values().flat_map(|it| it.spec.container.persistent_volumes());
        let owner = self.volumes.get(id).and_then(|volume| volume.owner.as_ref());
        mounts.any(|mount| together.contains(&mount.name))
            || owner.is_some_and(|owner| project.services.contains_key(&owner.service))
    }

    /// Returns the size for a workload's new volume that has none in its config. With one, it gets its mirror without a restart.
    pub fn size_for_mirror(&self, workload: &Workload, path: &str) -> Option<Bytes> {
        let spec = match self.active_deploy(&workload.project) {
            Some(deploy) => deploy.target.service(&workload.name)?,
            None => &self.projects.get(&workload.project)?.services.get(&workload.name)?.spec,
        };
        let is_anonymous = spec.container.options.anonymous_volumes.iter().any(|it| it.path == path);
        let is_kept = !spec.is_disposable(path) && (!is_anonymous || has_one_replica(spec));
        (spec.requires_high_availability() && is_kept).then_some(MIRROR_SIZE_MIN)
    }

    /// Returns true if a workload's new named volume needs a mirror, perhaps because of another of its users.
    pub(crate) fn is_to_be_mirrored(&self, workload: &Workload, mount: &VolumeMount) -> bool {
        let by_config = |spec: &ProjectSpec| mirrored_by(spec).iter().any(|id| id.name == mount.name);
        let by_coming_config = || match self.active_deploy(&workload.project) {
            Some(deploy) => by_config(&deploy.target),
            // A scheduled task creates its volumes at its first run.
            None => self.projects.get(&workload.project).is_some_and(|project| by_config(&project.spec())),
        };
        self.size_for_mirror(workload, &mount.path).is_some()
            || self.level >= MIRROR_CHANGES && by_coming_config()
    }

    pub(crate) fn can_await_mirror(&self, node: NodeId) -> bool {
        self.level >= MIRROR_CHANGES && self.can_mirror(node)
    }

    fn highly_available_volumes(&self, name: &ProjectName) -> Vec<VolumeId> {
        let Some(project) = self.projects.get(name) else { return vec![] };
        let services = || project.services.values().map(|service| service.spec.as_ref());
        let mut ids = vec![];
        for spec in services() {
            let owner = spec.container.network_owner().and_then(|owner| project.services.get(owner));
            let owner = owner.map_or(spec, |owner| &owner.spec);
            if !spec.requires_high_availability() && !owner.requires_high_availability() {
                continue;
            }

            let named = spec.container.persistent_volumes().filter(|it| !is_disposable(services(), &it.name));
            ids.extend(named.map(|mount| VolumeId::new(name, &mount.name)));
            // One of several replicas starts elsewhere without its anonymous volumes.
            let workload = Workload { project: name.clone(), name: spec.name.clone() };
            if has_one_replica(owner)
                && let Some(slot) = self.slots(&workload, &spec.container).first()
            {
                let kept = slot.volumes.iter().filter(|(path, _)| !spec.is_disposable(path));
                ids.extend(kept.map(|(_, (id, _))| (*id).clone()));
            }
        }
        ids
    }
}

const fn has_one_replica(spec: &ServiceSpec) -> bool {
    spec.replicas <= 1 && !spec.per_node
}
