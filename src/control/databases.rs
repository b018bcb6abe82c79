//! Tells databases from an application's own services.

use mill_model::pushed_image::CLUSTER_REGISTRY;
use mill_model::{ContainerSpec, ProjectSpec};

/// Returns true if a container has data, and its image isn't the application's own. An image is the application's own if it was built
/// for the project, or if a service without data runs it too.
pub fn is_database(container: &ContainerSpec, project: &ProjectSpec) -> bool {
    let image = &container.image;
    let mut others = project.services.iter().map(|service| &service.container);
    let is_built = image.registry == CLUSTER_REGISTRY;
    container.is_stateful()
        && !is_built
        && !others.any(|other| {
            !other.is_stateful()
                && other.image.registry == image.registry
                && other.image.repository == image.repository
        })
}
