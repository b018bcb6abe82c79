//! Asks the registries for the newer images of a tag with `auto-update`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mill_control::image_updates::{UpdateRefusal, WatchedTag};
use mill_drivers_runtime::images::{ImageChange, ImageConfig, Images, PullError};
use mill_fsm::Cluster;
use mill_fsm::image_update::{NewerImage, UpdateStage};
use mill_model::{Digest, Failure, ImageRef, ServiceSpec};
use tokio::time::{Instant, timeout};

/// Time for which a registry that is down or busy isn't asked for other tags.
const REGISTRY_PAUSE_MIN: Duration = Duration::from_mins(1);

/// Longest `Retry-After` that is honoured, so that a wrong one doesn't end the checks.
const REGISTRY_PAUSE_MAX: Duration = Duration::from_hours(24);

pub(super) struct ImageChecker {
    images: Arc<dyn Images>,
    deadline: Duration,
    /// The end of each pause. Its cause isn't kept, because that names an image which may be another project's.
    paused_registries: BTreeMap<String, Instant>,
    /// The digests of one round, so that projects with the same tag share a request.
    digests: BTreeMap<ImageRef, Result<Digest, Failure>>,
}

impl ImageChecker {
    pub(super) const fn new(images: Arc<dyn Images>, deadline: Duration) -> Self {
        Self { images, deadline, paused_registries: BTreeMap::new(), digests: BTreeMap::new() }
    }

    pub(super) fn begin_round(&mut self) {
        self.paused_registries.retain(|_, until| *until > Instant::now());
        self.digests.clear();
    }

    pub(super) async fn find_newer(
        &mut self,
        cluster: &Cluster,
        watched: &WatchedTag<'_>,
    ) -> Result<Option<NewerImage>, Failure> {
        let latest = watched.tag.pinned(self.resolve(&watched.tag).await?);
        let Some(to) = latest.digest.clone() else { return Ok(None) };
        let mut outdated = vec![];
        for spec in watched.outdated(&to) {
            if !self.is_same_here(cluster, &latest, &spec.container.image).await? {
                outdated.push(spec);
            }
        }
        let Some(from) = outdated.first().and_then(|spec| spec.container.image.digest.clone()) else {
            return Ok(None);
        };

        let stage = match watched.stage_by_settings() {
            Some(stage) => stage,
            None => self.stage_by_image(&latest, &outdated).await?,
        };
        let mut newer = NewerImage::new(from, to, stage);
        if newer.stage != UpdateStage::Waiting {
            return Ok(Some(newer));
        }
        for digest in watched.abandoned_digests(&newer.from) {
            if digest != newer.to
                && self.is_same_here(cluster, &latest, &watched.tag.pinned(digest.clone())).await?
            {
                newer.same_as.push(digest);
            }
        }
        for present in watched.project.task_images_following(&watched.tag) {
            let image = present.pinned(self.resolve(&present.unpinned()).await?);
            if image != *present && !newer.task_images.contains(&image) {
                newer.task_images.push(image);
            }
        }
        if let Some(refusal) = self.moved_data(watched, &latest, &newer.task_images).await? {
            newer.stage = refusal.into();
        }
        Ok(Some(newer))
    }

    async fn resolve(&mut self, tag: &ImageRef) -> Result<Digest, Failure> {
        if let Some(known) = self.digests.get(tag) {
            return known.clone();
        }
        let images = Arc::clone(&self.images);
        let resolved = self.ask_registry(tag, images.resolve(tag)).await;
        self.digests.insert(tag.clone(), resolved.clone());
        resolved
    }

    async fn is_same_here(
        &mut self,
        cluster: &Cluster,
        new: &ImageRef,
        old: &ImageRef,
    ) -> Result<bool, Failure> {
        let images = Arc::clone(&self.images);
        self.ask_registry(new, crate::images::is_same_on_all_nodes(&*images, cluster, new, old)).await
    }

    async fn stage_by_image(
        &mut self,
        latest: &ImageRef,
        outdated: &[&ServiceSpec],
    ) -> Result<UpdateStage, Failure> {
        let images = Arc::clone(&self.images);
        let new = self.ask_registry(latest, images.config(latest)).await?;
        for spec in outdated {
            let old = self.ask_registry(latest, images.config(&spec.container.image)).await?;
            if let Some(setting) = changed_setting(spec, &old, &new) {
                return Ok(UpdateRefusal::OtherSettings(setting).into());
            }
        }
        Ok(UpdateStage::Waiting)
    }

    /// Compares each service and task that has data with its new image.
    async fn moved_data(
        &mut self,
        watched: &WatchedTag<'_>,
        latest: &ImageRef,
        task_images: &[ImageRef],
    ) -> Result<Option<UpdateRefusal>, Failure> {
        let images = Arc::clone(&self.images);
        let spec = watched.project.spec();
        for container in spec.containers().filter(|it| it.is_stateful() || it.has_anonymous_volumes()) {
            let mut updates = task_images.iter().chain([latest]);
            let Some(image) = updates.find(|it| it.unpinned() == container.image.unpinned()) else {
                continue;
            };
            let new = self.ask_registry(image, images.config(image)).await?;
            let old = timeout(self.deadline, images.config(&container.image)).await.ok().and_then(Result::ok);
            let change = ImageChange { before: container, after: container, old: old.as_ref(), new: &new };
            if let Some(moved) = change.moved_data() {
                return Ok(Some(UpdateRefusal::MovedData(moved.from.display().to_string())));
            }
        }
        Ok(None)
    }

    async fn ask_registry<T>(
        &mut self,
        image: &ImageRef,
        request: impl Future<Output = Result<T, PullError>>,
    ) -> Result<T, Failure> {
        if self.paused_registries.contains_key(&image.registry) {
            let detail = format!("{} was down or limited requests at an earlier check", image.registry);
            return Err(Failure::PullFailed { detail });
        }
        let (cause, pause) = match timeout(self.deadline, request).await {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(error)) if error.is_permanent() => return Err(Failure::from(&error)),
            Ok(Err(error @ PullError::RateLimited { retry_after: Some(pause), .. })) => {
                (Failure::from(&error), pause)
            }
            Ok(Err(error)) => (Failure::from(&error), REGISTRY_PAUSE_MIN),
            Err(_) => {
                (Failure::PullFailed { detail: "its registry gave no answer".to_owned() }, REGISTRY_PAUSE_MIN)
            }
        };
        let until = Instant::now() + pause.clamp(REGISTRY_PAUSE_MIN, REGISTRY_PAUSE_MAX);
        self.paused_registries.insert(image.registry.clone(), until);
        Err(cause)
    }
}

/// Names a setting that a deploy takes from the image, and in which the new image differs. Only the project's files say what follows from it.
fn changed_setting(spec: &ServiceSpec, old: &ImageConfig, new: &ImageConfig) -> Option<&'static str> {
    let probe = |image: &ImageConfig| image.health().map(|health| health.probe);
    let has_image_probe = spec.health.as_ref().is_some_and(|own| Some(&own.probe) == probe(old).as_ref());
    let has_image_port = spec.container.ports.iter().any(|port| Some(port.number) == old.main_port());

    if old.unmounted_volumes(&spec.container) != new.unmounted_volumes(&spec.container) {
        Some("VOLUME")
    } else if has_image_probe && probe(old) != probe(new) {
        Some("HEALTHCHECK")
    } else if has_image_port && old.main_port() != new.main_port() {
        Some("EXPOSE")
    } else {
        None
    }
}
