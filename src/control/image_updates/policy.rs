//! Records in a deploy's `auto-update` settings what only its request knows: which digests were asked for.
//!
//! # Why
//! Once the tags are resolved, each image has a digest, whether or not a user has chosen it.

use std::collections::BTreeSet;

use mill_model::pushed_image::CLUSTER_REGISTRY;
use mill_model::spec::UpdateAction;
use mill_model::{ImageRef, ProjectSpec, TaskSpec, WorkloadName};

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
        let runs_with_it =
            |task: &&TaskSpec| task.on_deploy == Some(true) || spec.needs(&service.name, &task.name);
        policy.is_pinned = is_pinned(&service.container.image);
        policy.tasks =
            spec.tasks.iter().filter(has_own_tag).filter(runs_with_it).map(|it| it.name.clone()).collect();
    }
}
