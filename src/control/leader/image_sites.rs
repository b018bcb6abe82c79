//! Finds the nodes on which a task needs no pull.

use std::collections::BTreeSet;
use std::sync::Arc;

use mill_fsm::{Alloc, Cluster};
use mill_model::{ImageRef, NodeId, Phase, Workload};

/// Returns the nodes that have started an image for a task, or for a service of its project.
pub(super) fn nodes_with_image(cluster: &Cluster, task: &Workload, image: &ImageRef) -> BTreeSet<NodeId> {
    let services =
        cluster.projects.get(&task.project).into_iter().flat_map(|project| project.services.values());
    let mut users: Vec<Workload> = services
        .filter(|service| service.spec.container.image == *image)
        .map(|service| Workload { project: task.project.clone(), name: service.spec.name.clone() })
        .collect();
    users.push(task.clone());

    let has_image = |alloc: &&Arc<Alloc>| {
        matches!(alloc.status.phase, Phase::Running | Phase::Healthy | Phase::Unhealthy | Phase::Completed)
            && cluster
                .runnables
                .get(&alloc.version.hash)
                .is_some_and(|runnable| runnable.container().image == *image)
    };
    users.iter().flat_map(|user| cluster.allocs_of(user)).filter(has_image).map(|alloc| alloc.node).collect()
}
