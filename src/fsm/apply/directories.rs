//! Keeps the records of directories and the pins of their users in agreement (see [`crate::directory`]).

use std::sync::Arc;

use mill_model::limits::VOLUMES_MAX;
use mill_model::spec::{Place, pinned_node};
use mill_model::{ContainerSpec, NodeName, ProjectName, ProjectSpec, VolumeId};

use crate::cluster::{Cluster, Runnable};
use crate::directory::access;
use crate::rejected::{DataRefusal, Rejected};
use crate::transfer::Transfer;
use crate::volume::Volume;
use crate::{service_hash, task_hash};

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
                if self.volumes.get(&id).is_some_and(|known| known.directory.is_some() != is_directory) {
                    return Err(DataRefusal::NameTaken(id).into());
                }
            }
        }
        Ok(())
    }

    pub(super) fn check_directory_transfer(
        &self,
        id: &VolumeId,
        transfer: &Transfer,
    ) -> Result<(), Rejected> {
        if self.volumes.get(id).is_none_or(|volume| volume.directory.is_none()) {
            return Ok(());
        }
        if transfer.from().is_some() || transfer.volumes.get(&id.name).is_some_and(Option::is_some) {
            return Err(DataRefusal::FixedDirectory(id.clone()).into());
        }
        self.directory_owner(id).map(drop).ok_or_else(|| DataRefusal::FormerDirectory(id.clone()).into())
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

    /// Pins the users of a restored directory to its new node. Earlier versions are changed too, so that a rollback finds it.
    pub(super) fn follow_directory(
        &mut self,
        project: &ProjectName,
        source: &str,
        from: &NodeName,
        to: &NodeName,
    ) {
        let moved = |container: &ContainerSpec, place: &[Place]| {
            let repin = |place: &Place| match place {
                Place::Node { .. } => Place::Node { name: to.clone() },
                other => other.clone(),
            };
            let is_user = pinned_node(place) == Some(from) && access(container, source).is_some();
            is_user.then(|| place.iter().map(repin).collect::<Vec<_>>())
        };
        let Some(mut config) = self.projects.get(project).cloned() else { return };
        for (name, mut service) in config.services.clone() {
            let Some(place) = moved(&service.spec.container, &service.spec.place) else { continue };
            Arc::make_mut(&mut service.spec).place = place;
            service.version.hash = service_hash(&service.spec);
            self.runnables.insert(service.version.hash, Runnable::Service(Arc::clone(&service.spec)));
            config.services.insert(name, service);
        }
        for (name, mut task) in config.tasks.clone() {
            let Some(place) = moved(&task.spec.container, &task.spec.place) else { continue };
            Arc::make_mut(&mut task.spec).place = place;
            task.hash = task_hash(&task.spec);
            self.runnables.insert(task.hash, Runnable::Task(Arc::clone(&task.spec)));
            config.tasks.insert(name, task);
        }
        for past in config.history.iter_mut() {
            let ProjectSpec { services, tasks, .. } = Arc::make_mut(&mut past.target);
            let services = services.iter_mut().map(|it| (&it.container, &mut it.place));
            for (container, place) in
                services.chain(tasks.iter_mut().map(|it| (&it.container, &mut it.place)))
            {
                if let Some(new) = moved(container, place) {
                    *place = new;
                }
            }
        }
        self.projects.insert(project.clone(), config);
        self.prune_runnables();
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
