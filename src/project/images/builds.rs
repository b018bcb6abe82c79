//! Finds the images of a project that the cluster doesn't have.

use std::collections::BTreeMap;

use mill_api::Api;
use mill_api::deploys::DeployRequest;
use mill_api::images::Image;
use mill_api::plan::{Change, Plan, Warning};
use mill_compose::BuildPolicy;
use mill_model::image::DEFAULT_TAG;
use mill_model::pushed_image::CLUSTER_REGISTRY;
use mill_model::{ImageRef, Workload, WorkloadName};

use super::files::PendingFiles;
use super::local::{ImageStores, LocalImages};
use super::order::{self, PlannedBuild};
use crate::deployment::Deployment;
use crate::error::ProjectError;

/// Stands for an image that is still to be built, in a plan.
const UNBUILT_TAG: &str = "to-be-built";

/// The options that say which images are built, and where they are sent.
#[derive(Debug, Default, Clone, Copy)]
pub struct BuildOptions {
    /// True if images are built even though their source files are unchanged.
    pub build: bool,
    /// True if a missing image is an error.
    pub no_build: bool,
    /// True if the image that was built last is used even though the files have changed, as under Docker.
    pub reuses_latest: bool,
    /// True if images with an `image` name are pushed to their registry instead of the cluster.
    pub registry: bool,
}

impl BuildOptions {
    pub(crate) const fn policy(self) -> BuildPolicy {
        if self.no_build {
            BuildPolicy::Never
        } else if self.build {
            BuildPolicy::Always
        } else if self.reuses_latest && !self.registry {
            BuildPolicy::Missing
        } else {
            BuildPolicy::Current
        }
    }
}

/// The images that have to be built, uploaded from this machine's store, or packed from large files.
#[derive(Default)]
pub struct PendingBuilds {
    pub files: PendingFiles,
    pub local: LocalImages,
    pub builds: Vec<PlannedBuild>,
    /// The platform of the nodes. It is only read if a service has `build`.
    pub platform: String,
    pub to_registry: bool,
    /// The image of each service with `build`: the cluster's image of the same files, or a placeholder.
    images: BTreeMap<WorkloadName, ImageRef>,
}

impl PendingBuilds {
    /// Compares the project's sources with the images that the cluster has.
    pub async fn find(
        api: &Api,
        stores: &ImageStores,
        deployment: &Deployment,
        options: BuildOptions,
    ) -> Result<Self, ProjectError> {
        let mut all =
            deployment.compose.as_ref().map(|project| project.conversion.builds.clone()).unwrap_or_default();
        // `--image` goes before `build`.
        all.iter_mut()
            .for_each(|build| build.users.retain(|user| !deployment.request.images.contains_key(user)));
        let files = PendingFiles::find(api, deployment).await?;
        let local = Box::pin(LocalImages::find(api, stores, deployment)).await?;
        let mut pending = Self { files, local, to_registry: options.registry, ..Self::default() };
        if all.iter().all(|build| build.users.is_empty()) {
            return Ok(pending);
        }
        let known = api.images().await?;
        pending.platform.clone_from(&known.platform);
        pending.builds = order::bases_first(&deployment.spec.name, &all);
        for PlannedBuild { build, source, is_sent, .. } in &mut pending.builds {
            let latest = ImageRef::pushed(&Workload {
                project: deployment.spec.name.clone(),
                name: build.name.clone(),
            });
            let is_published = options.registry && build.spec.image.is_some();
            let follows_sources = build.follows_sources;
            let may_reuse = !options.build && !is_published;
            let mut versions = known
                .images
                .iter()
                .filter(|known| known.image.repository == latest.repository && !known.nodes.is_empty());
            let is_current = |known: &Image| {
                if follows_sources {
                    source.as_ref().is_some_and(|it| known.source.as_ref() == Some(&it.digest))
                } else {
                    known.tags.iter().any(|tag| tag == DEFAULT_TAG)
                }
            };
            let mut same = versions.find(|known| may_reuse && is_current(known));
            *is_sent = same.is_none() && !build.users.is_empty();
            if options.reuses_latest
                && !follows_sources
                && let Some((name, known)) = build.spec.image.as_ref().zip(same)
                && pending.local.add_later_build(stores, name, known, &build.users).await
            {
                same = None;
            }
            let same = same.and_then(|known| known.image.digest.clone());
            let is_first = known.images.iter().all(|known| known.image.repository != latest.repository);
            let unbuilt = ImageRef {
                tag: Some(if is_first { DEFAULT_TAG } else { UNBUILT_TAG }.to_owned()),
                ..latest.clone()
            };
            let image = same.map_or(unbuilt, |digest| latest.pinned(digest));
            pending.images.extend(build.users.iter().map(|user| (user.clone(), image.clone())));
        }
        order::retain_needed(&mut pending.builds);
        if options.reuses_latest {
            pending.tag_as_docker();
        }
        if let Some(missing) = pending.builds.first().filter(|_| options.no_build) {
            return Err(ProjectError::NotBuilt { service: missing.build.name.clone() });
        }
        Ok(pending)
    }

    /// The same for the large files alone.
    pub(crate) async fn of_files(api: &Api, deployment: &Deployment) -> Result<Self, ProjectError> {
        Ok(Self { files: PendingFiles::find(api, deployment).await?, ..Self::default() })
    }

    /// Names the images in a request.
    pub fn add_to(&self, request: &mut DeployRequest) {
        self.files.add_to(request);
        request.images.extend(self.local.images.clone());
        request.images.extend(self.images.clone());
    }

    /// Returns the warnings about local images that aren't used.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = Warning> {
        self.local.warnings.clone().into_iter()
    }

    /// Scripts look for the name that Docker Compose gives an image.
    fn tag_as_docker(&mut self) {
        for PlannedBuild { build, .. } in
            self.builds.iter_mut().filter(|it| it.build.spec.image.is_none() && !it.is_base)
        {
            build.spec.flags.push(("tag", Some(build.default_image.clone())));
        }
    }

    pub fn is_empty(&self) -> bool {
        self.builds.is_empty() && self.files.is_empty() && self.local.pending.is_empty()
    }

    /// Replaces the placeholders in a plan, and the warnings that the cluster lacks their images.
    pub(crate) fn explain(&self, plan: &mut Plan) {
        self.files.explain(plan);
        self.local.explain(plan);
        let is_built = |name: &_| self.builds.iter().any(|it| it.is_sent && it.build.users.contains(name));
        for service in plan.services.iter_mut().filter(|service| is_built(&service.name)) {
            service.warnings.retain(|warning| !warning.message.starts_with(CLUSTER_REGISTRY));
            if let Change::Change { fields } | Change::Run { fields } = &mut service.change {
                let images = fields.iter_mut().filter(|field| field.field == "image");
                images.for_each(|field| field.to = Some("a new build".to_owned()));
            }
        }
    }
}
