//! Gives a deploy that has waited the present config of the services and tasks that it leaves as they are.
//!
//! # Why
//! Its request could only guess them. The deploy before it may have been rolled back, and would then be repeated.

use std::sync::Arc;

use mill_model::{ContainerSpec, ServiceSpec};

use crate::cluster::Cluster;
use crate::deploy::Deploy;
use crate::level::LATE_KEPT_SERVICES;

impl Cluster {
    /// Updates the deploy that begins after one that has just ended.
    pub(super) fn update_kept_services(&mut self, ended: &Deploy) {
        let project = &ended.project;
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

        // The request couldn't name a service that was removed at its time, and has returned in a rollback.
        for (name, service) in
            present.services.iter().filter(|(name, _)| ended.target.service(name).is_none())
        {
            if target.workloads().all(|(other, ..)| other != name) {
                target.services.push(service.spec.as_ref().clone());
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
