//! Keeps the records of directories and the pins of their users in agreement (see [`crate::directory`]).

use mill_model::limits::VOLUMES_MAX;
use mill_model::{NodeName, ProjectName, ProjectSpec, VolumeId};

use crate::cluster::Cluster;
use crate::directory::access;
use crate::rejected::{DataRefusal, Rejected};
use crate::volume::Volume;

impl Cluster {
    /// Refuses a name that would stand for a directory and for a volume of Mill's own.
    pub(super) fn check_directory_names(&self, target: &ProjectSpec) -> Result<(), Rejected> {
        for container in target.containers() {
            let directories =
                container.options.mounts.iter().filter_map(|it| Some((it.volume.as_ref()?, true)));
            for (name, is_directory) in
                directories.chain(container.persistent_volumes().map(|it| (&it.name, false)))
            {
                let id = VolumeId::new(&target.name, name);
                if self.volumes.get(&id).is_some_and(|known| known.is_host_path() != is_directory) {
                    return Err(DataRefusal::NameTaken(id).into());
                }
            }
        }
        Ok(())
    }

    /// Gives each directory of a project's present config its record.
    pub(super) fn track_directories(&mut self, project: &ProjectName) {
        let Some(config) = self.projects.get(project).cloned() else { return };
        for (_, container, node) in config.pinned_workloads() {
            let Some(node) = self.node_named(node).map(|node| node.facts.id) else { continue };
            for mount in container.writable_mounts() {
                let Some(id) = mount.volume.as_ref().map(|name| VolumeId::new(project, name)) else {
                    continue;
                };
                let is_due = match self.volumes.get(&id) {
                    Some(known) => !known.is_deleted && self.is_former_directory(&id),
                    None => self.volumes.len() < VOLUMES_MAX,
                };
                if is_due
                    && self.transfer_of(&id).is_none()
                    && let Ok(new) = self.created(node, None)
                {
                    self.volumes.insert(id, Volume { directory: Some(mount.source.clone()), ..new });
                }
            }
        }
    }

    /// Pins the users of a restored directory to its new node.
    pub(super) fn follow_directory(
        &mut self,
        project: &ProjectName,
        source: &str,
        from: &NodeName,
        to: &NodeName,
    ) {
        self.repin(project, from, to, |_, container| access(container, source).is_some());
    }

    /// Does the same for workloads that are pinned to a removed node. A deploy that began before the restore may have
    /// brought such a pin back.
    pub(super) fn follow_restored_directories(&mut self, project: &ProjectName) {
        let Some(config) = self.projects.get(project).cloned() else { return };
        for (_, container, pin) in config.pinned_workloads() {
            for mount in container.writable_mounts() {
                let volume =
                    mount.volume.as_ref().and_then(|name| self.volumes.get(&VolumeId::new(project, name)));
                let is_restored = |volume: &&Volume| {
                    volume.copied_at.is_some()
                        && volume.directory.as_ref() == Some(&mount.source)
                        && self.nodes.contains_key(&volume.node)
                };
                if let Some(to) = volume.filter(is_restored).map(|volume| volume.node_name.clone())
                    && self.node_named(pin).is_none()
                {
                    self.follow_directory(project, &mount.source, pin, &to);
                }
            }
        }
    }
}
