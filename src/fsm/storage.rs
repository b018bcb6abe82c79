//! Records which service and path of a project have which data.
//!
//! # Why
//! Data outlives its service, and the project's history too. A service that is deployed again, from any client, must get the
//! same data, or the user must be asked.

use std::collections::BTreeSet;
use std::sync::Arc;

use mill_model::limits::{VOLUMES_MAX, WORKLOADS_PER_PROJECT_MAX};
use mill_model::names::VolumeName;
use mill_model::spec::Place;
use mill_model::{ContainerSpec, ProjectName, ProjectSpec, ServiceSpec, VolumeId, WorkloadName};

use crate::level::{STORAGE_RECORDS, WRITTEN_PATHS};
use crate::{Cluster, Outcome, Project};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProjectStorage {
    /// The services and tasks that have data, as they were last deployed. Each is listed as a service, with only its image, its
    /// writable storage and its placement. Deployed ones come first, then the most recently removed.
    pub users: ProjectSpec,
    /// The existing named volumes that a service or task has mounted.
    pub used_volumes: BTreeSet<VolumeName>,
}

impl Cluster {
    /// Returns a project's present storage. Without a record, as before an upgrade, its history stands in.
    pub fn storage_of(&self, name: &ProjectName) -> ProjectStorage {
        let project = self.projects.get(name);
        let present = project.map(Project::spec);
        let record = self.storage.get(name);
        let earlier: Vec<&ProjectSpec> = match record {
            Some(record) => vec![&record.users],
            None => project.into_iter().flat_map(successful_targets).collect(),
        };

        let mut used_volumes = record.map(|record| record.used_volumes.clone()).unwrap_or_default();
        let mut users = vec![];
        let mut seen = BTreeSet::new();
        for (workload, container, place) in present.iter().chain(earlier).flat_map(ProjectSpec::workloads) {
            used_volumes.extend(container.persistent_volumes().map(|mount| mount.name.clone()));
            if !seen.insert(workload) {
                continue;
            }
            let mut user = storage_only(workload, container, place);
            if project
                .is_none_or(|it| !it.services.contains_key(workload) && !it.tasks.contains_key(workload))
            {
                self.drop_deleted_data(name, &mut user);
            }
            if has_storage(&user.container) {
                users.push(user);
            }
        }

        // As many removed ones as deployed ones.
        users.truncate(2 * WORKLOADS_PER_PROJECT_MAX);
        used_volumes.retain(|volume| self.has_volume(name, volume));
        ProjectStorage {
            users: ProjectSpec { name: name.clone(), services: users, tasks: vec![] },
            used_volumes,
        }
    }

    pub(crate) fn record_storage(&mut self, project: &ProjectName) {
        if self.level >= STORAGE_RECORDS {
            self.storage.insert(project.clone(), Arc::new(self.storage_of(project)));
        }
        if self.level >= WRITTEN_PATHS {
            self.record_written_paths(project);
        }
    }

    /// A new volume with the name of a deleted one has never been mounted.
    pub(crate) fn forget_use_of(&mut self, volume: &VolumeId) {
        if let Some(record) = self.storage.get_mut(&volume.project) {
            Arc::make_mut(record).used_volumes.remove(&volume.name);
        }
    }

    fn record_written_paths(&mut self, project: &ProjectName) {
        let containers = self.storage.get(project).into_iter().flat_map(|record| record.users.containers());
        for mount in containers.flat_map(ContainerSpec::writable_mounts) {
            let entry = (project.clone(), mount.source.clone());
            if !self.written_paths.contains(&entry) {
                self.written_paths.push_back(entry);
            }
            if self.written_paths.len() > VOLUMES_MAX {
                self.written_paths.pop_front();
            }
        }
    }

    fn drop_deleted_data(&self, project: &ProjectName, user: &mut ServiceSpec) {
        let ServiceSpec { name, container, .. } = user;
        container.volumes.retain(|mount| self.has_volume(project, &mount.name));
        container
            .options
            .mounts
            .retain(|mount| mount.volume.as_ref().is_none_or(|it| self.has_volume(project, it)));
        container.options.anonymous_volumes.retain(|volume| {
            self.anonymous_volumes(project)
                .any(|(.., owner)| owner.service == *name && owner.path == volume.path)
        });
    }

    fn has_volume(&self, project: &ProjectName, name: &VolumeName) -> bool {
        self.volumes.get(&VolumeId::new(project, name)).is_some_and(|volume| !volume.is_deleted)
    }
}

/// Newest first.
fn successful_targets(project: &Project) -> impl Iterator<Item = &ProjectSpec> {
    let successful = project.history.iter().rev().filter(|past| past.outcome == Outcome::Succeeded);
    successful.map(|past| past.target.as_ref())
}

fn storage_only(name: &WorkloadName, container: &ContainerSpec, place: &[Place]) -> ServiceSpec {
    let mut user = ServiceSpec::new(name.clone(), container.image.clone());
    user.place = place.to_vec();
    user.container.volumes = container.persistent_volumes().cloned().collect();
    user.container.options.mounts = container.writable_mounts().cloned().collect();
    user.container.options.anonymous_volumes.clone_from(&container.options.anonymous_volumes);
    user
}

fn has_storage(container: &ContainerSpec) -> bool {
    !container.volumes.is_empty() || !container.options.mounts.is_empty() || container.has_anonymous_volumes()
}
