//! Pins workloads to another node without a deploy, because theirs is lost.

use std::sync::Arc;

use mill_model::spec::{Place, pinned_node};
use mill_model::{ContainerSpec, NodeName, ProjectName, ProjectSpec, Workload, WorkloadName};

use crate::cluster::{Cluster, Runnable};
use crate::{service_hash, task_hash};

impl Cluster {
    /// Pins the workloads of removed nodes to this one, and returns them. Those that use a directory follow its restore instead.
    /// Those that write to another bind mount stay, because they would start without their data.
    pub fn take_over_pins(&mut self, to: &NodeName) -> Vec<Workload> {
        let mut lost = vec![];
        for project in self.projects.values() {
            for (name, container, pin) in project.pinned_workloads() {
                let has_data = container.writable_mounts().next().is_some()
                    || !self.directories_on(&project.name, container, Some(pin)).is_empty();
                if !has_data && self.node_named(pin).is_none() {
                    lost.push((Workload { project: project.name.clone(), name: name.clone() }, pin.clone()));
                }
            }
        }
        for (workload, from) in &lost {
            self.repin(&workload.project, from, to, |name, _| *name == workload.name);
        }
        lost.into_iter().map(|(workload, _)| workload).collect()
    }

    /// Changes the pins of the selected workloads. Earlier versions are changed too, so that a rollback can run.
    pub(super) fn repin(
        &mut self,
        project: &ProjectName,
        from: &NodeName,
        to: &NodeName,
        selects: impl Fn(&WorkloadName, &ContainerSpec) -> bool,
    ) {
        let moved = |name: &WorkloadName, container: &ContainerSpec, place: &[Place]| {
            let repin = |place: &Place| match place {
                Place::Node { .. } => Place::Node { name: to.clone() },
                other => other.clone(),
            };
            let is_selected = pinned_node(place) == Some(from) && selects(name, container);
            is_selected.then(|| place.iter().map(repin).collect::<Vec<_>>())
        };
        let Some(mut config) = self.projects.get(project).cloned() else { return };
        for (name, mut service) in config.services.clone() {
            let Some(place) = moved(&name, &service.spec.container, &service.spec.place) else { continue };
            Arc::make_mut(&mut service.spec).place = place;
            let former = service.version;
            service.version.hash = service_hash(&service.spec);
            self.carry_completions(
                &Workload { project: project.clone(), name: name.clone() },
                former,
                service.version,
            );
            self.runnables.insert(service.version.hash, Runnable::Service(Arc::clone(&service.spec)));
            config.services.insert(name, service);
        }
        for (name, mut task) in config.tasks.clone() {
            let Some(place) = moved(&name, &task.spec.container, &task.spec.place) else { continue };
            Arc::make_mut(&mut task.spec).place = place;
            task.hash = task_hash(&task.spec);
            self.runnables.insert(task.hash, Runnable::Task(Arc::clone(&task.spec)));
            config.tasks.insert(name, task);
        }
        for past in config.history.iter_mut() {
            let ProjectSpec { services, tasks, .. } = Arc::make_mut(&mut past.target);
            let services = services.iter_mut().map(|it| (&it.name, &it.container, &mut it.place));
            let tasks = tasks.iter_mut().map(|it| (&it.name, &it.container, &mut it.place));
            for (name, container, place) in services.chain(tasks) {
                if let Some(new) = moved(name, container, place) {
                    *place = new;
                }
            }
        }
        self.projects.insert(project.clone(), config);
        self.prune_runnables();
    }
}
