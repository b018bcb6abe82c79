//! Keeps the DNS names that a failed deploy has taken away, as aliases.
//!
//! # Why
//! A database keeps its new name when another service fails, because it may have converted its data. Its clients return to their
//! old version, which asks for the old name.

use std::collections::BTreeSet;
use std::sync::Arc;

use mill_model::{ContainerSpec, ServiceSpec, WorkloadName};

use crate::cluster::Cluster;
use crate::deploy::Deploy;
use crate::level::LATE_KEPT_SERVICES;
use crate::project::Project;

impl Cluster {
    /// Applies the rule to the services of a deploy that hasn't succeeded.
    pub(super) fn return_stranded_names(&mut self, deploy: &Deploy) {
        let Some(project) = self.projects.get_mut(&deploy.project) else { return };
        if self.level < LATE_KEPT_SERVICES {
            return;
        }

        let mut taken: BTreeSet<String> = project.services.values().flat_map(|it| names(&it.spec)).collect();
        for earlier in deploy.before.values().map(|service| &*service.spec) {
            let Some(successor) = successor(project, deploy, earlier) else { continue };
            let lost: Vec<String> = names(earlier).filter(|name| taken.insert(name.clone())).collect();
            if let Some(service) = project.services.get_mut(&successor).filter(|_| !lost.is_empty()) {
                Arc::make_mut(&mut service.spec).aliases.extend(lost);
            }
        }
    }
}

fn names(spec: &ServiceSpec) -> impl Iterator<Item = String> {
    [spec.name.to_string()].into_iter().chain(spec.aliases.iter().cloned())
}

/// Returns the service with the same name, or else one that has taken over the data. Among several, the same image decides.
fn successor(project: &Project, deploy: &Deploy, earlier: &ServiceSpec) -> Option<WorkloadName> {
    if project.services.contains_key(&earlier.name) {
        return Some(earlier.name.clone());
    }
    let has_data = |spec: &ServiceSpec| shares_data(&spec.container, &earlier.container);
    let had_data = |spec: &ServiceSpec| deploy.before.get(&spec.name).is_some_and(|old| has_data(&old.spec));
    let specs = project.services.values().map(|service| &*service.spec);
    specs
        .filter(|spec| has_data(spec) && !had_data(spec))
        .max_by_key(|spec| spec.container.image.repository == earlier.container.image.repository)
        .map(|spec| spec.name.clone())
}

fn shares_data(one: &ContainerSpec, other: &ContainerSpec) -> bool {
    one.writes_mount_of(other)
        || one.persistent_volumes().any(|own| other.persistent_volumes().any(|its| its.name == own.name))
}
