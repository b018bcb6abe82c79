//! Directories: sources of bind mounts that are backed up and restored as volumes.
//!
//! A writable mount with a `volume` gets a volume record on the node to which its workload is pinned. The record gives it an
//! identity, a schedule and transfers.
//!
//! # Why
//! - **The config says where a directory is.** Its record follows when a deploy changes the path or the node, and then counts
//!   as a new volume. Only a restore after the node's loss works the other way, and changes the pins.
//! - **Access comes from the present config, not from the record.** A project that has lost its mount can no
//!   longer back up or replace the directory.

use std::collections::BTreeSet;

use mill_model::names::VolumeName;
use mill_model::spec::{NodeMount, Place, pinned_node};
use mill_model::{ContainerSpec, NodeName, ProjectName, VolumeId, WorkloadName};

use crate::volume::Volume;
use crate::{Alloc, Cluster, Project};

impl Project {
    /// Returns the workloads that are pinned to a node, with that node.
    pub(crate) fn pinned_workloads(
        &self,
    ) -> impl Iterator<Item = (&WorkloadName, &ContainerSpec, &NodeName)> {
        let services = self.services.values().map(|it| (&it.spec.name, &it.spec.container, &it.spec.place));
        let tasks = self.tasks.values().map(|it| (&it.spec.name, &it.spec.container, &it.spec.place));
        services
            .chain(tasks)
            .filter_map(|(name, container, place)| Some((name, container, pinned_node(place)?)))
    }
}

impl Cluster {
    /// Returns the workload and the mount that name a directory in the present config, or in that of a deploy which waits for its backup.
    pub fn directory_owner(&self, id: &VolumeId) -> Option<(&WorkloadName, &NodeMount)> {
        let volume = self.volumes.get(id).filter(|volume| !volume.is_deleted)?;
        let source = volume.directory.as_ref()?;
        let names_it = |mount: &&NodeMount| {
            !mount.read_only && mount.volume.as_ref() == Some(&id.name) && mount.source == *source
        };
        let present = self.projects.get(&id.project).into_iter().flat_map(Project::pinned_workloads);
        let waiting = self.deploys.values().filter(|deploy| {
            deploy.outcome.is_none()
                && deploy.project == id.project
                && deploy.awaited_backups.contains(&id.name)
        });
        let coming = waiting.flat_map(|deploy| deploy.target.workloads());
        present
            .chain(coming.filter_map(|(name, container, place)| Some((name, container, pinned_node(place)?))))
            .filter(|(.., node)| **node == volume.node_name)
            .find_map(|(name, container, _)| Some((name, container.options.mounts.iter().find(names_it)?)))
    }

    /// Returns true for a directory that no config names any more.
    pub fn is_former_directory(&self, id: &VolumeId) -> bool {
        self.volumes.get(id).is_some_and(Volume::is_host_path) && self.directory_owner(id).is_none()
    }

    /// Returns the directories that a container uses on the node with this name. Each comes with a flag that is true if the
    /// container may write to it.
    pub fn directories_on<'a>(
        &'a self,
        project: &ProjectName,
        container: &ContainerSpec,
        node: Option<&NodeName>,
    ) -> Vec<(&'a VolumeId, &'a Volume, bool)> {
        let Some(node) = node.filter(|_| !container.options.mounts.is_empty()) else { return vec![] };
        let here =
            self.volumes.iter().filter(|(id, volume)| id.project == *project && volume.node_name == *node);
        here.filter_map(|(id, volume)| Some((id, volume, access(container, volume.directory.as_ref()?)?)))
            .filter(|(id, ..)| self.directory_owner(id).is_some())
            .collect()
    }

    /// As [`Self::directories_on`], on the node to which a workload is pinned.
    pub fn directories_of<'a>(
        &'a self,
        project: &ProjectName,
        container: &ContainerSpec,
        place: &[Place],
    ) -> Vec<(&'a VolumeId, &'a Volume, bool)> {
        self.directories_on(project, container, pinned_node(place))
    }

    /// The directories of each workload, with its volumes. They need one node.
    pub(crate) fn directory_groups(&self, project: &ProjectName) -> Vec<BTreeSet<VolumeName>> {
        let group = |(_, container, node): (_, &ContainerSpec, _)| {
            let directories =
                self.directories_on(project, container, Some(node)).into_iter().map(|(id, ..)| &id.name);
            directories.chain(container.persistent_volumes().map(|mount| &mount.name)).cloned().collect()
        };
        self.projects.get(project).into_iter().flat_map(Project::pinned_workloads).map(group).collect()
    }

    pub(crate) fn directory_users(&self, id: &VolumeId) -> Vec<(&Alloc, bool)> {
        let Some((volume, source)) = self.volumes.get(id).and_then(|it| Some((it, it.directory.as_ref()?)))
        else {
            return vec![];
        };
        let live = self
            .allocs_on(volume.node)
            .filter(|alloc| alloc.is_live() && alloc.workload.project == id.project);
        live.filter_map(|alloc| {
            Some((alloc.as_ref(), access(self.runnables.get(&alloc.version.hash)?.container(), source)?))
        })
        .collect()
    }
}

/// Returns true if a container may write to a directory. `None` if it doesn't use it.
pub(crate) fn access(container: &ContainerSpec, directory: &str) -> Option<bool> {
    container.options.mounts.iter().filter(|mount| mount.uses(directory)).map(|mount| !mount.read_only).max()
}
