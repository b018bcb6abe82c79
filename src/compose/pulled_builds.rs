//! Decides whether a service with both `image` and `build` runs its registry's image.
//!
//! Servers often have only the Compose file, and pull what CI has built from it.

use std::collections::BTreeSet;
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

/// Returns true if a service with `build` and this `pull_policy` runs the registry's image.
pub fn is_pulling(pull_policy: &str) -> bool {
    !matches!(pull_policy, "" | "build" | "never")
}

impl Model {
    /// Gives each service with `image` and `build` the `pull_policy` that follows from the command and the project's images.
    pub(crate) fn settle_pull_policies(&mut self, files: &dyn Files, unpullable: &BTreeSet<WorkloadName>) {
        for (key, service) in self.tree.child_mut("services").and_then(Node::map_mut).into_iter().flatten() {
            let Some(name) = likeness(key).and_then(|name| name.parse::<WorkloadName>().ok()) else {
                continue;
            };
            let Some(build) = service.get("build").filter(|_| !service.text_at("image").is_empty()) else {
                continue;
            };

            let written = service.text_at("pull_policy");
            let is_last_built = self.deployed.built.contains(&name)
                && self.deployed.images.get(&name).is_none_or(|last| last.registry == CLUSTER_REGISTRY);
            let can_build = self.builds != BuildPolicy::Never && has_source(build, &self.directory, files);
            let is_pulled_first =
                self.builds == BuildPolicy::PullFirst && is_publishable(service.text_at("image"));
            let policy = match written {
                _ if is_pulling(written) && self.builds == BuildPolicy::Always && can_build => "build",
                _ if unpullable.contains(&name) && (can_build || is_last_built) => "never",
                _ if is_pulled_first => "always",
                "missing" | "if_not_present" if is_last_built => "never",
                _ => continue,
            };
            service.insert("pull_policy", service.with_text(policy));
        }
    }

    /// Removes `build` from the services that were pulled last, or can't be built.
    pub(crate) fn drop_pulled_builds(&mut self, files: &dyn Files) {
        if matches!(self.builds, BuildPolicy::Current | BuildPolicy::Always) {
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
            let can_build = self.builds != BuildPolicy::Never && has_source(build, &self.directory, files);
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
