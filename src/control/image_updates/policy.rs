//! Records in a deploy's `auto-update` settings what only its request knows: which digests were asked for.
//!
//! # Why
//! Once the tags are resolved, each image has a digest, whether or not a user has chosen it.

use std::collections::BTreeSet;

use mill_model::pushed_image::CLUSTER_REGISTRY;
use mill_model::spec::UpdateAction;
use mill_model::{ImageRef, ProjectSpec, ServiceSpec, TaskSpec, WorkloadName};

/// `pinned` has the services and tasks whose digests a user has named.
pub fn set_policies(target: &mut ProjectSpec, pinned: &BTreeSet<WorkloadName>) {
    if target.services.iter().all(|service| service.auto_update.is_none()) {
        return;
    }
    let spec = target.clone();
    let is_pinned = |image: &ImageRef| {
        spec.workloads().any(|(name, it, _)| pinned.contains(name) && it.image.unpinned() == image.unpinned())
    };
    // A tag that a service has follows that service's own setting.
    let has_own_tag = |task: &&TaskSpec| {
        let image = &task.container.image;
        image.tag.is_some()
            && image.registry != CLUSTER_REGISTRY
            && !is_pinned(image)
            && spec.services.iter().all(|service| service.container.image.unpinned() != image.unpinned())
    };

    for service in &mut target.services {
        let Some(policy) = service.auto_update.as_mut().filter(|it| it.action == UpdateAction::Deploy) else {
            continue;
        };
        let runs_with_it = |task: &&TaskSpec| follows(&spec, task, &service.name);
        policy.is_pinned = is_pinned(&service.container.image);
        policy.tasks =
            spec.tasks.iter().filter(has_own_tag).filter(runs_with_it).map(|it| it.name.clone()).collect();
    }
}

/// Lists the services that wait for a task, directly or through other tasks.
pub fn dependents<'a>(project: &'a ProjectSpec, task: &WorkloadName) -> Vec<&'a ServiceSpec> {
    let leads_to_it = |name: &WorkloadName| project.service(name).is_none() && project.needs(name, task);
    project.services.iter().filter(|service| service.depends_on.iter().any(leads_to_it)).collect()
}

/// A migration must not move on without a service that uses its schema. If none waits for it, any without data of its own may.
fn follows(project: &ProjectSpec, task: &TaskSpec, service: &WorkloadName) -> bool {
    let is_updated =
        |spec: &ServiceSpec| spec.auto_update.as_ref().is_some_and(|it| it.action == UpdateAction::Deploy);
    let users = dependents(project, &task.name);
    if users.is_empty() {
        let mut stateless = project.services.iter().filter(|spec| !spec.container.is_stateful());
        return task.on_deploy == Some(true) && stateless.all(is_updated);
    }
    users.iter().any(|user| user.name == *service) && users.into_iter().all(is_updated)
}
