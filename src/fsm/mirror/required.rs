//! Finds the volumes that need a mirror, because their services require high availability.

use std::collections::BTreeSet;

use mill_model::limits::MIRROR_SIZE_MIN;
use mill_model::names::VolumeName;
use mill_model::spec::is_disposable;
use mill_model::{Bytes, ProjectName, ServiceSpec, VolumeId, Workload};

use crate::cluster::Cluster;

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
            let volume = self.volumes.get(&VolumeId::new(project, name));
            volume.is_some_and(|it| !it.is_deleted && it.disk.is_none() && it.directory.is_none())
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
