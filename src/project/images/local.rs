//! Finds the images that a Compose file names and that exist only on this machine.
//!
//! # Why
//! After `docker build -t myapp .`, Docker runs that image for `image: myapp`. In a registry, the same name is a stranger's.

use std::collections::BTreeMap;

use mill_api::Api;
use mill_api::images::Image;
use mill_api::plan::{Plan, Warning, WarningCode};
use mill_compose::ServiceSummary;
use mill_local::builder::{Builder, ImageOrigin, StoredImage};
use mill_model::image::DEFAULT_TAG;
use mill_model::pushed_image::CLUSTER_REGISTRY;
use mill_model::{Digest, ImageRef, Workload, WorkloadName};

use super::origin::{Origin, StoreEntry};
use crate::deployment::Deployment;
use crate::deployment::pull::{PullPolicy, adopted_tag};
use crate::error::ProjectError;

/// The stores of Docker and Podman on this machine.
#[derive(Debug, Default, Clone)]
pub struct ImageStores {
    /// The value of `PATH`. Without it, no store is read.
    pub path: Option<String>,
    /// The name of the only builder to use, if the user has chosen one.
    pub builder: Option<String>,
}

/// The local images that the cluster lacks.
#[derive(Default)]
pub struct LocalImages {
    pub pending: Vec<PendingImage>,
    /// The image of each service that runs a local one: the cluster's copy, or a placeholder.
    pub(super) images: BTreeMap<WorkloadName, ImageRef>,
    pub(super) warnings: Vec<Warning>,
}

pub struct PendingImage {
    /// Its name in the file.
    pub name: String,
    pub id: Digest,
    pub repository: Workload,
    pub tag: String,
    pub users: Vec<WorkloadName>,
}

impl LocalImages {
    pub(super) async fn find(
        api: &Api,
        stores: &ImageStores,
        deployment: &Deployment,
    ) -> Result<Self, ProjectError> {
        let candidates = candidates(deployment);
        let lookups = candidates.iter().map(|(service, _)| stores.look_up(&service.image));
        let stored = futures::future::join_all(lookups).await;

        let mut pending = vec![];
        let mut images = BTreeMap::new();
        let mut warnings = vec![];
        for ((service, image), stored) in candidates.into_iter().zip(stored) {
            let candidate = Candidate { service: &service, image: &image, stored };
            let id = match choose(api, stores, deployment, &candidate).await? {
                Choice::Upload(id) => id,
                Choice::Pin(pinned) => {
                    images.insert(service.name, pinned);
                    continue;
                }
                Choice::Keep(warning) => {
                    warnings.extend(warning);
                    continue;
                }
            };
            let Some(tag) = adopted_tag(&image) else { continue };
            let repository = Workload { project: deployment.spec.name.clone(), name: service.name.clone() };
            let mut pushed = ImageRef { tag: Some(tag.clone()), ..ImageRef::pushed(&repository) };

            let mut known = api.images().await?.images.into_iter();
            let same = known.find(|it| {
                it.image.repository == pushed.repository
                    && it.source.as_ref() == Some(&id)
                    && !it.nodes.is_empty()
            });
            match same {
                Some(same) => pushed.digest = same.image.digest,
                None => {
                    pushed.tag = Some("to-be-uploaded".to_owned());
                    pending.push(PendingImage {
                        name: service.image,
                        id,
                        repository,
                        tag,
                        users: vec![service.name.clone()],
                    });
                }
            }
            images.insert(service.name, pushed);
        }
        Ok(Self { pending, images, warnings })
    }

    /// Adds the image `name` if Docker has built it after the cluster got `latest`. Returns true in that case.
    pub(super) async fn add_later_build(
        &mut self,
        stores: &ImageStores,
        name: &str,
        latest: &Image,
        users: &[WorkloadName],
    ) -> bool {
        let Some((builder, stored)) = stores.look_up(name).await else { return false };
        let Some(repository) = latest.image.pushed_repository() else { return false };
        let times = builder.times_of_foreign_build(name, stores.path()).await;
        let mut times = times.iter().filter_map(|time| time.parse::<jiff::Timestamp>().ok());
        let is_later = latest.source.as_ref() != Some(&stored.id)
            && times.any(|time| time.as_millisecond() > latest.pushed_at.0.cast_signed());
        if is_later {
            self.pending.push(PendingImage {
                name: name.to_owned(),
                id: stored.id,
                repository,
                tag: DEFAULT_TAG.to_owned(),
                users: users.to_vec(),
            });
        }
        is_later
    }

    /// Removes the warnings that the cluster lacks the placeholders.
    pub(super) fn explain(&self, plan: &mut Plan) {
        for service in plan
            .services
            .iter_mut()
            .filter(|it| self.pending.iter().any(|image| image.users.contains(&it.name)))
        {
            service.warnings.retain(|warning| !warning.message.starts_with(CLUSTER_REGISTRY));
        }
    }
}

struct Candidate<'a> {
    service: &'a ServiceSummary,
    image: &'a ImageRef,
    stored: Option<(Builder, StoredImage)>,
}

/// Lists the services whose image is a tag that needn't be pulled.
fn candidates(deployment: &Deployment) -> Vec<(ServiceSummary, ImageRef)> {
    let candidate = |service: ServiceSummary| {
        let (_, container, _) = deployment.spec.workloads().find(|(name, ..)| **name == service.name)?;
        let image = container.image.clone();
        let is_pulled = deployment.pull.policy(&service.pull_policy) == PullPolicy::Always;
        let is_tag = image.registry != CLUSTER_REGISTRY && image.digest.is_none();
        (is_tag && !is_pulled && !deployment.overridden.contains(&service.name)).then_some((service, image))
    };
    deployment.compose.iter().flat_map(|project| project.model.summaries()).filter_map(candidate).collect()
}

impl ImageStores {
    fn path(&self) -> &str {
        self.path.as_deref().unwrap_or_default()
    }

    async fn look_up(&self, name: &str) -> Option<(Builder, StoredImage)> {
        let path = self.path.as_ref()?;
        for builder in [Builder::Docker, Builder::Podman] {
            if self.builder.as_ref().is_none_or(|chosen| chosen == builder.program())
                && let Some(stored) = builder.stored_image(name, path).await
            {
                return Some((builder, stored));
            }
        }
        None
    }
}

/// The image that a service runs.
enum Choice {
    /// This machine's, by its ID.
    Upload(Digest),
    /// The registry's image that this machine has under the service's tag.
    Pin(ImageRef),
    /// The one that it would run without this machine's store.
    Keep(Option<Warning>),
}

impl Choice {
    fn keep_and_warn(message: String, hint: &str) -> Self {
        Self::Keep(Some(Warning::new(WarningCode::Other, message, hint)))
    }
}

async fn choose(
    api: &Api,
    stores: &ImageStores,
    deployment: &Deployment,
    candidate: &Candidate<'_>,
) -> Result<Choice, ProjectError> {
    let ServiceSummary { key, name, image: written, pull_policy, .. } = candidate.service;
    let is_never_pulled = deployment.pull.policy(pull_policy) == PullPolicy::Never;
    let last = deployment.compose.as_ref().and_then(|project| project.model.deployed().images.get(name));
    let pulled = last.filter(|last| last.unpinned() == *candidate.image);
    let was_uploaded = deployment.adopted_images().iter().any(|(own, _)| own == name);

    let Some((builder, stored)) = &candidate.stored else {
        if is_never_pulled && pulled.is_none() && !was_uploaded {
            return Err(ProjectError::NoImage { image: written.clone(), service: key.clone() });
        }
        if was_uploaded && !is_never_pulled {
            let message =
                format!("{key} keeps the image {written} that was uploaded, or adopted from Docker");
            let hint = "to update it, build it on this machine, or pass `--pull always` for the registry's";
            return Ok(Choice::keep_and_warn(message, hint));
        }
        return Ok(Choice::Keep(None));
    };
    if pulled.and_then(|image| image.digest.as_ref()).is_some_and(|digest| stored.digests.contains(digest)) {
        return Ok(Choice::Keep(None));
    }
    if was_uploaded || is_never_pulled && (pulled.is_none() || stored.origin != ImageOrigin::Registry) {
        return Ok(Choice::Upload(stored.id.clone()));
    }

    let entry = StoreEntry { name: candidate.image, builder: *builder, stored, path: stores.path() };
    let project = &deployment.spec.name;
    let is_local = entry.is_local(api, project).await;
    if pulled.is_none() && is_local.as_ref().is_ok_and(|is_local| *is_local) {
        return Ok(Choice::Upload(stored.id.clone()));
    }
    match is_local {
        // An experiment on a laptop must not replace the image that production has from a registry.
        Ok(true) => {
            let message = format!("{key} keeps the registry's {written}, not this machine's");
            Ok(Choice::keep_and_warn(message, "`pull_policy: never` uploads that"))
        }
        Ok(false) if stored.is_retagged && deployment.pull.keeps_by_default => {
            follow_tag(api, deployment, candidate.service, &entry, pulled.is_some()).await
        }
        Err(error) if pulled.is_none() => Err(error),
        Ok(false) | Err(_) => Ok(Choice::Keep(None)),
    }
}

/// Follows `docker tag app:v1 app:latest`, as Docker does. A tag that is older than the last deploy says nothing about that deploy.
async fn follow_tag(
    api: &Api,
    deployment: &Deployment,
    service: &ServiceSummary,
    entry: &StoreEntry<'_>,
    was_pulled: bool,
) -> Result<Choice, ProjectError> {
    let ServiceSummary { key, image: written, .. } = service;
    let mut is_current = true;
    if was_pulled
        && let Some(id) = deployment.compose.as_ref().and_then(|project| project.model.deployed().revision)
    {
        let deployed_at = api.deploy_status(id).await.ok().map(|deploy| deploy.started_at.0.cast_signed());
        let tagged_at = entry.builder.tagged_at(written, entry.path).await;
        let tagged_at = tagged_at.and_then(|time| time.parse::<jiff::Timestamp>().ok());
        is_current =
            tagged_at.zip(deployed_at).is_some_and(|(tagged, deployed)| tagged.as_millisecond() > deployed);
    }
    if is_current
        && let Origin::Registry(Some(pinned)) = entry.ask_registry(api, &deployment.spec.name).await?
    {
        return Ok(Choice::Pin(pinned));
    }
    let message =
        format!("{key} runs the registry's {written}, not the image that has this tag on this machine");
    Ok(Choice::keep_and_warn(message, "to run that one, name its other tag in the file"))
}
