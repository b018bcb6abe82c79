//! Finds the data and the rules that keep a service on a node that has failed.

use std::collections::BTreeSet;

use mill_model::names::VolumeName;
use mill_model::spec::{UpdateOrder, is_disposable, pinned_node};
use mill_model::{ContainerSpec, NodeId, ProjectName, ServiceSpec, TaskSpec, VolumeId};

use super::{Layout, Obstacle};
use crate::leader::affinity;
use crate::leader::lost_replicas::is_interchangeable;

impl<'a> Layout<'a> {
    /// Lists the things that keep a service on a node that is down.
    pub(super) fn ties(
        &self,
        project: &ProjectName,
        owner: &'a ServiceSpec,
        node: NodeId,
        failed: &BTreeSet<NodeId>,
    ) -> Vec<Obstacle> {
        let services = || self.specs(project);
        let mut ties = vec![];
        let mut disposable = false;
        for spec in self.with_sidecars(project, owner) {
            let container = &spec.container;
            if pinned_node(&spec.place).is_some() {
                ties.extend(
                    container.writable_mounts().map(|mount| Obstacle::Directory(mount.source.clone())),
                );
            }
            for mount in container.persistent_volumes().filter(|mount| !mount.cloud) {
                if self.is_mirrored(project, &mount.name) {
                    ties.extend(self.mirror_obstacle(project, Some(&mount.name), node));
                } else if is_disposable(services(), &mount.name) {
                    disposable = true;
                    ties.extend(self.set_up_task(project, &mount.name));
                } else if self.has_standby(project, spec, &mount.name, failed) {
                    ties.push(Obstacle::Standby(mount.name.clone()));
                } else {
                    ties.push(Obstacle::Volume { name: mount.name.clone(), path: mount.path.clone() });
                }
            }
            // A standby copy includes the anonymous volumes of its service. One of several replicas starts without its own.
            let is_copied = ties.iter().any(|tie| matches!(tie, Obstacle::Standby(_)));
            if !is_copied && !owner.per_node && (owner.replicas <= 1 || disposable) {
                let kept =
                    container.options.anonymous_volumes.iter().filter(|it| !spec.is_disposable(&it.path));
                ties.extend(
                    kept.filter_map(|volume| self.anonymous_obstacle(project, spec, &volume.path, node)),
                );
            }
        }
        if disposable && ties.is_empty() {
            ties.extend(
                self.with_sidecars(project, owner).find_map(|spec| self.kept_neighbour(project, spec)),
            );
        }

        // Taking a volume from a node also ends the replicas that use it there.
        let all = || self.with_sidecars(project, owner);
        let has_volume = |spec: &ServiceSpec| {
            spec.container.persistent_volumes().next().is_some()
                || spec.container.has_anonymous_volumes() && owner.replicas <= 1
        };
        let is_fenced = has_volume(owner)
            || !owner.stops_first() && all().skip(1).filter(|it| it.stops_first()).all(has_volume);
        let runs_once =
            owner.update.order == UpdateOrder::StopFirst || all().skip(1).any(ServiceSpec::stops_first);
        let is_given_up = all().all(|spec| spec.container.options.lease)
            || is_interchangeable(self.cluster, owner, owner.replicas) && all().count() == 1;
        let can_return = ties.iter().all(Obstacle::needs_command);
        if can_return && runs_once && !is_fenced && !is_given_up && !owner.per_node {
            ties.push(Obstacle::RunsOnce);
        }
        ties
    }

    /// Finds a task that writes to a volume in a deploy. Mill never repeats one automatically, because it may also reset a database.
    fn set_up_task(&self, project: &ProjectName, volume: &VolumeName) -> Option<Obstacle> {
        let writes = |task: &&TaskSpec| {
            task.schedule.is_none()
                && task.on_deploy != Some(false)
                && task.container.persistent_volumes().any(|it| it.name == *volume && !it.read_only)
        };
        let task = self.tasks(project).into_iter().find(writes)?;
        Some(Obstacle::SetUp { task: task.name.clone(), volume: volume.clone() })
    }

    pub(super) fn tasks(&self, project: &ProjectName) -> Vec<&'a TaskSpec> {
        if self.planned == Some(project) {
            return self.planned_tasks.iter().collect();
        }
        let tasks = self.cluster.projects.get(project).into_iter().flat_map(|it| it.tasks.values());
        tasks.map(|task| &*task.spec).collect()
    }

    /// Finds a volume that isn't disposable, and that a chain of services and tasks ties to this one's volumes.
    fn kept_neighbour(&self, project: &ProjectName, spec: &'a ServiceSpec) -> Option<Obstacle> {
        let names = |container: &'a ContainerSpec| container.persistent_volumes().map(|mount| &mount.name);
        let mut others: Vec<&ContainerSpec> = self.specs(project).map(|it| &it.container).collect();
        others.extend(self.tasks(project).into_iter().map(|task| &task.container));

        let mut tied: Vec<&VolumeName> = names(&spec.container).collect();
        while let Some(at) = others.iter().position(|other| names(other).any(|name| tied.contains(&name))) {
            tied.extend(names(others.swap_remove(at)));
        }
        let kept = tied.into_iter().find(|name| !is_disposable(self.specs(project), name))?;
        Some(Obstacle::KeptNeighbour(kept.clone()))
    }

    fn has_standby(
        &self,
        project: &ProjectName,
        user: &ServiceSpec,
        name: &VolumeName,
        failed: &BTreeSet<NodeId>,
    ) -> bool {
        if self.planned == Some(project) {
            let mut all = self.specs(project);
            return !user.standbys.is_empty()
                || all.any(|it| {
                    !it.standbys.is_empty() && it.container.persistent_volumes().any(|it| it.name == *name)
                });
        }
        let standby = self.cluster.standby(&VolumeId::new(project, name));
        standby.is_some_and(|it| {
            it.synced.is_some()
                && !failed.contains(&it.node)
                && !self.down.contains(&it.node)
                && !affinity::has_rival_data(self.cluster, project, user, it.node)
        })
    }
}
