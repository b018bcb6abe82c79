//! Finds the volumes that are backed up before a deploy.
//!
//! # Why
//! A new version of a database may convert its files, and the old version can't read those. The user's own builds change too often
//! for a backup each time.

use std::collections::BTreeSet;

use mill_fsm::Cluster;
use mill_model::names::VolumeName;
use mill_model::pushed_image::CLUSTER_REGISTRY;
use mill_model::schedule::NEVER;
use mill_model::{ProjectSpec, ServiceSpec, VolumeId};

use super::is_excluded;

/// Lists the scheduled volumes of the services that get another image from a registry, also after the project was taken down.
pub fn due_before(cluster: &Cluster, target: &ProjectSpec) -> Vec<VolumeName> {
    let Some(store) = cluster.writable_store() else { return vec![] };
    let earlier = cluster.storage_of(&target.name).users;
    let is_updated = |spec: &&ServiceSpec| {
        let image = &spec.container.image;
        image.registry != CLUSTER_REGISTRY
            && earlier.service(&spec.name).is_some_and(|old| old.container.image.digest != image.digest)
    };
    let is_scheduled = |name: &VolumeName| {
        let own = target.services.iter().flat_map(|spec| &spec.backups).find(|policy| policy.volume == *name);
        let id = VolumeId::new(&target.name, name);
        own.map_or(store.schedule.backups.is_some(), |policy| policy.schedule != NEVER)
            && cluster.volumes.get(&id).is_some_and(|it| !it.is_missing() && !is_excluded(cluster, &id, it))
    };

    let mut names = BTreeSet::new();
    for ServiceSpec { name, container, place, .. } in target.services.iter().filter(is_updated) {
        names.extend(container.persistent_volumes().filter(|it| !it.read_only).map(|it| it.name.clone()));
        let anonymous = cluster.anonymous_volumes(&target.name).filter(|(.., owner)| owner.service == *name);
        names.extend(anonymous.map(|(id, ..)| id.name.clone()));
        let directories = cluster.directories_of(&target.name, container, place).into_iter();
        names.extend(directories.filter(|(.., may_write)| *may_write).map(|(id, ..)| id.name.clone()));
    }
    names.into_iter().filter(is_scheduled).collect()
}
