//! Decides which images of a Compose project are built, and in which order.
//!
//! # Why
//! A builder takes a base from its own store, where the tag points to the last build on this machine. That build may come from other
//! files than the cluster's image. So each base is built again before its dependents, which the builder's cache makes cheap.

use std::collections::BTreeSet;

use mill_compose::Build;
use mill_local::builder::{BuildSource, base_images};
use mill_model::image::DEFAULT_TAG;
use mill_model::{Digest, ImageRef, ProjectName, Workload, WorkloadName};

/// An image that a service runs, or a base of such an image.
pub struct PlannedBuild {
    pub build: Build,
    /// Its files and bases before the build.
    pub source: Option<BuildSource>,
    pub bases: Vec<WorkloadName>,
    /// True if the cluster needs this image.
    pub is_sent: bool,
    /// True if a later build needs this image in the builder's store.
    pub is_base: bool,
}

impl PlannedBuild {
    pub fn source_digest(&self) -> Option<&Digest> {
        self.source.as_ref().map(|source| &source.digest)
    }

    /// Returns the digest by which later deploys may reuse the finished build. `None` if the builder may have read other files.
    pub fn verified_source(&self) -> Option<Digest> {
        self.source.as_ref().filter(|source| source.is_unchanged()).map(|source| source.digest.clone())
    }
}

/// Returns the builds that have users and their bases, each after its own bases.
pub(super) fn bases_first(project: &ProjectName, all: &[Build]) -> Vec<PlannedBuild> {
    let mut search = BaseSearch { project, all, visited: BTreeSet::new(), ordered: vec![] };
    all.iter().filter(|build| !build.users.is_empty()).for_each(|build| search.visit(build));
    search.ordered
}

/// Keeps the builds that are sent, and their bases.
pub(super) fn retain_needed(builds: &mut Vec<PlannedBuild>) {
    let mut bases = BTreeSet::new();
    for planned in builds.iter_mut().rev() {
        planned.is_base = bases.contains(&planned.build.name);
        if planned.is_base || planned.is_sent {
            bases.extend(planned.bases.iter().cloned());
        }
        if planned.is_base && planned.build.spec.image.is_none() {
            planned.build.spec.flags.push(("tag", Some(planned.build.default_image.to_lowercase())));
        }
    }
    builds.retain(|planned| planned.is_base || planned.is_sent);
}

/// A depth-first search from images to their bases.
struct BaseSearch<'a> {
    project: &'a ProjectName,
    all: &'a [Build],
    visited: BTreeSet<&'a WorkloadName>,
    ordered: Vec<PlannedBuild>,
}

impl<'a> BaseSearch<'a> {
    fn visit(&mut self, build: &'a Build) {
        if !self.visited.insert(&build.name) {
            return;
        }
        let wanted: Vec<ImageRef> =
            base_images(&build.spec).iter().filter_map(|name| normalize(name)).collect();
        let mut bases = vec![];
        for other in self.all {
            if self.tags(other).iter().any(|tag| wanted.contains(tag)) {
                self.visit(other);
                bases.push(other.name.clone());
            }
        }
        let earlier = self.ordered.iter().filter(|planned| bases.contains(&planned.build.name));
        let sources: Vec<_> = earlier.map(|planned| planned.source.as_ref()).collect();
        let source = BuildSource::read(&build.spec, &sources);
        self.ordered.push(PlannedBuild {
            build: build.clone(),
            source,
            bases,
            is_sent: false,
            is_base: false,
        });
    }

    /// Returns the names by which a Dockerfile can refer to the image.
    fn tags(&self, build: &Build) -> Vec<ImageRef> {
        let flags = build.spec.flags.iter().filter(|(flag, _)| *flag == "tag");
        let image = build.spec.image.as_ref().unwrap_or(&build.default_image);
        let names = flags.filter_map(|(_, name)| name.as_ref()).chain([image]);
        let pushed = ImageRef::pushed(&Workload { project: self.project.clone(), name: build.name.clone() });
        names.filter_map(|name| normalize(name)).chain([pushed]).collect()
    }
}

/// Podman and Buildah store an image without a registry under `localhost/`.
fn normalize(name: &str) -> Option<ImageRef> {
    let mut image: ImageRef = name.trim_start_matches("localhost/").parse().ok()?;
    image.tag.get_or_insert_with(|| DEFAULT_TAG.to_owned());
    Some(image)
}

#[cfg(test)]
mod tests {
    use mill_compose::{ConvertOptions, Request};

    use super::*;
    use crate::deployment::disk::Disk;

    const FILE: &str = "name: shop
services:
  web: {build: {context: src, dockerfile_inline: 'FROM base:latest'}}
  base: {image: base, build: {context: src, dockerfile_inline: FROM shop-root}}
  root: {profiles: [build], build: {context: src, dockerfile_inline: FROM SYSTEM}}
  other: {build: {context: src, dockerfile_inline: FROM database}}
  broken: {profiles: [build], build: missing}";

    /// Returns the builds for a cluster that lacks only the image of one service.
    fn builds(system: &str, lacking: &str) -> Vec<PlannedBuild> {
        let directory = tempfile::tempdir().unwrap();
        std::fs::create_dir(directory.path().join("src")).unwrap();
        std::fs::write(directory.path().join("compose.yaml"), FILE.replace("SYSTEM", system)).unwrap();
        let request = Request { working_directory: directory.path().to_owned(), ..Request::default() };
        let disk = Disk::default();
        let model = mill_compose::read(&request, &disk).unwrap();
        let conversion =
            model.convert(ConvertOptions { files: &disk, directory: model.directory(), is_on_node: true });
        let mut builds = bases_first(&model.project().unwrap(), &conversion.builds);
        builds.iter_mut().for_each(|planned| planned.is_sent = planned.build.name.as_str() == lacking);
        retain_needed(&mut builds);
        builds
    }

    #[test]
    fn bases_are_built_first_even_if_the_cluster_has_them_or_they_are_not_selected() {
        for (lacking, expected) in [("web", &["root", "base", "web"][..]), ("other", &["other"])] {
            let builds = builds("debian", lacking);
            assert_eq!(
                builds.iter().map(|planned| planned.build.name.as_str()).collect::<Vec<_>>(),
                expected
            );
        }
    }

    #[test]
    fn changed_base_changes_the_digest_of_its_dependents() {
        let digest = |system| builds(system, "web").pop().unwrap().source.unwrap().digest;
        assert_eq!(digest("debian"), digest("debian"));
        assert_ne!(digest("debian"), digest("alpine"));
    }
}
