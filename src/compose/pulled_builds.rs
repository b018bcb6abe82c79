//! Decides whether a service with both `image` and `build` runs its registry's image.
//!
//! Servers often have only the Compose file, and pull what CI has built from it.

use std::path::Path;

use mill_config::authoring::likeness;
use mill_model::image::DEFAULT_TAG;
use mill_model::pushed_image::CLUSTER_REGISTRY;
use mill_model::{ImageRef, WorkloadName};

use crate::tree::Node;
use crate::{BuildPolicy, Files, Model, PathKind, paths};

/// Returns true if a registry may have the build of this name. A name without a `/` is one of Docker's official images there.
pub fn is_publishable(image: &str) -> bool {
    image.contains('/')
}

impl Model {
    /// Removes `build` from the services that were pulled last, or can't be built.
    pub(crate) fn drop_pulled_builds(&mut self, files: &dyn Files) {
        if self.builds == BuildPolicy::Current {
            return;
        }
        for (key, service) in self.tree.child_mut("services").and_then(Node::map_mut).into_iter().flatten() {
            let Some(name) = likeness(key).and_then(|name| name.parse::<WorkloadName>().ok()) else {
                continue;
            };
            let Some((build, image)) =
                service.get("build").zip(service.text_at("image").parse::<ImageRef>().ok())
            else {
                continue;
            };

            let is_same = |last: &ImageRef| {
                last.registry != CLUSTER_REGISTRY
                    && (&last.registry, &last.repository) == (&image.registry, &image.repository)
                    && last.tag.as_deref().unwrap_or(DEFAULT_TAG) == image.reference()
            };
            let last = self.deployed.images.get(&name);
            let is_publishable = is_publishable(service.text_at("image"));
            let can_build = self.builds == BuildPolicy::Missing && has_source(build, &self.directory, files);
            let has_build =
                self.deployed.built.contains(&name) && last.is_none_or(|it| it.registry == CLUSTER_REGISTRY);
            let is_pulled = is_publishable && last.is_some_and(is_same) || !can_build && !has_build;
            if is_pulled && matches!(service.text_at("pull_policy"), "" | "never") {
                service.remove("build");
                if !is_publishable {
                    service.insert("pull_policy", service.with_text("never"));
                }
            }
        }
    }
}

/// Returns true if the Dockerfile exists, or isn't on this machine.
fn has_source(build: &Node, directory: &Path, files: &dyn Files) -> bool {
    let context = build.get("context").map_or(directory, |context| Path::new(context.text()));
    let dockerfile = paths::absolute(build.get("dockerfile").map_or("Dockerfile", Node::text), context);
    paths::is_remote(build.text_at("context"))
        || build.get("dockerfile_inline").is_some()
        || files.kind(&dockerfile) != PathKind::Missing
}
