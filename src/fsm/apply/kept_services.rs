//! Gives a deploy that has waited the present config of the services and tasks that it leaves as they are.
//!
//! # Why
//! Its request could only guess them. The deploy before it may have been rolled back, and would then be repeated.

use std::sync::Arc;

use mill_model::{ContainerSpec, ProjectName, ServiceSpec};

use crate::cluster::Cluster;
use crate::level::LATE_KEPT_SERVICES;

impl Cluster {
    /// Updates the project's deploy that begins next.
    pub(super) fn update_kept_services(&mut self, project: &ProjectName) {
        let next = self.waiting_deploys(project).next().filter(|deploy| !deploy.kept.is_empty());
        let Some((next, present)) = next.zip(self.projects.get(project)) else { return };
        if self.level < LATE_KEPT_SERVICES {
            return;
        }

        let mut target = next.target.as_ref().clone();
        target.services.retain(|spec| !next.kept.contains(&spec.name));
        target.tasks.retain(|spec| !next.kept.contains(&spec.name));
        for name in &next.kept {
            if let Some(service) = present.services.get(name) {
                let mut spec = service.spec.as_ref().clone();
                if let Some(ServiceSpec { replicas, container, .. }) = next.target.service(name) {
                    keep_sharing(container, &mut spec.container);
                    // `compose up --no-recreate` still scales a service.
                    if next.kind.run_action(name).is_some() {
                        spec.replicas = *replicas;
                    }
                }
                target.services.push(spec);
            } else if let Some(task) = present.tasks.get(name) {
                let mut spec = task.spec.as_ref().clone();
                if let Some(requested) = next.target.tasks.iter().find(|it| it.name == *name) {
                    keep_sharing(&requested.container, &mut spec.container);
                }
                target.tasks.push(spec);
            }
        }

        super::stranded_routes::keep(&mut target, &next.target, present.services.values());

        let mut deploy = next.as_ref().clone();
        deploy.target = Arc::new(target);
        self.deploys.insert(deploy.id, Arc::new(deploy));
    }
}

/// The deploy may give a kept workload's volume to another one too.
fn keep_sharing(requested: &ContainerSpec, present: &mut ContainerSpec) {
    for mount in &mut present.volumes {
        mount.shared |= requested.persistent_volumes().any(|it| it.name == mount.name && it.shared);
    }
}
