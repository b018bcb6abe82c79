//! Finds the volumes that are backed up before a deploy.
//!
//! # Why
//! A new version of a database may convert its files, and the old version can't read those. The user's own builds change too often
//! for a backup each time.

use std::collections::BTreeSet;

use mill_fsm::{Cluster, Project};
use mill_model::names::VolumeName;
use mill_model::pushed_image::CLUSTER_REGISTRY;
use mill_model::schedule::NEVER;
use mill_model::{ProjectName, ProjectSpec, ServiceSpec, VolumeId};

use super::{is_excluded, schedule_of};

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
    for spec in target.services.iter().filter(is_updated) {
        names.extend(written_volumes(cluster, &target.name, spec).into_iter().map(|(name, _)| name));
    }
    names.into_iter().filter(is_scheduled).collect()
}

/// Lists the volumes that are backed up before an automatic update: all of the project that have a schedule, because an application
/// may convert its database too.
///
/// # Errors
/// Returns a volume without a schedule that a service writes, and that its config neither excludes nor calls disposable.
pub fn due_before_update(cluster: &Cluster, project: &Project) -> Result<Vec<VolumeId>, VolumeId> {
    let expected =
        cluster.volumes.iter().filter(|(id, it)| id.project == project.name && !is_excluded(cluster, id, it));
    let (scheduled, unscheduled): (Vec<VolumeId>, Vec<VolumeId>) = expected
        .map(|(id, _)| id.clone())
        .partition(|id| cluster.writable_store().is_some() && schedule_of(cluster, id).is_some());

    for service in project.services.values() {
        for (name, is_disposable) in written_volumes(cluster, &project.name, &service.spec) {
            let id = VolumeId::new(&project.name, &name);
            if !is_disposable && unscheduled.contains(&id) {
                return Err(id);
            }
        }
    }
    Ok(scheduled)
}

/// Lists the volumes that a service may write, and whether each is disposable.
fn written_volumes(cluster: &Cluster, project: &ProjectName, spec: &ServiceSpec) -> Vec<(VolumeName, bool)> {
    let named = spec.container.persistent_volumes().filter(|mount| !mount.read_only);
    let anonymous = cluster.anonymous_volumes(project).filter(|(.., owner)| owner.service == spec.name);
    let directories = cluster.directories_of(project, &spec.container, &spec.place).into_iter();
    named
        .map(|mount| (mount.name.clone(), spec.is_disposable(&mount.path)))
        .chain(anonymous.map(|(id, _, owner)| (id.name.clone(), spec.is_disposable(&owner.path))))
        .chain(directories.filter(|(.., may_write)| *may_write).map(|(id, ..)| (id.name.clone(), false)))
        .collect()
}
