//! Tags to digests, once per deploy: every replica runs what the tag meant when the deploy was asked for.
//!
//! An image that can't be resolved refuses the deploy before anything changes, with one exception: a service that
//! already runs this very tag keeps its digest, with a warning. So one service can be changed while the registry of
//! another one is down, or has withdrawn the tag. A task that a user runs is content with an image that is on the node.

use std::collections::{BTreeMap, BTreeSet};

use futures::StreamExt as _;
use mill_actors::backend::Backend;
use mill_api::plan::{Warning, WarningCode};
use mill_api::{ApiError, Code};
use mill_drivers_runtime::images::{Images, PullError, is_of_node};
use mill_fsm::Cluster;
use mill_model::limits::{BLOB_ATTEMPTS_MAX, IMAGES_RESOLVED_AT_ONCE};
use mill_model::{ContainerSpec, Digest, Failure, ImageRef, ProjectSpec, Timings, WorkloadName};
use mill_views::plan::Notes;
use tokio::time::{Instant, timeout_at};

use super::grants;
use crate::caller::Caller;

/// An image that can't be resolved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct UnresolvedImage {
    pub(crate) workload: WorkloadName,
    pub(crate) image: ImageRef,
    pub(crate) failure: Failure,
}

/// Refuses images from an address of the node itself to deployers who are held to some projects. Otherwise they could have the node
/// send requests to any of its programs, which may trust it. A registry there that the cluster uses already is no secret.
pub(crate) fn check_registries(
    cluster: &Cluster,
    caller: &Caller,
    spec: &ProjectSpec,
) -> Result<(), ApiError> {
    grants::check_images(cluster, caller, spec)?;
    if caller.role.only().is_none() {
        return Ok(());
    }
    let is_used = |registry: &str| {
        let mut images = cluster.runnables.values().map(|runnable| &runnable.container().image);
        images.any(|image| image.registry == registry)
            || cluster.registries.keys().any(|known| known.as_str() == registry)
    };
    let registries = spec.containers().map(|container| container.image.registry.as_str());
    let mut refused = registries.filter(|registry| is_of_node(registry) && !is_used(registry));
    refused.next().map_or(Ok(()), |registry| {
        let what = format!("this token can't use the registry {registry}");
        Err(ApiError::new(Code::Forbidden, what)
            .because("it is on the node itself, and no project of the cluster uses it yet")
            .hint("the first image from there must be deployed with a token for all projects"))
    })
}

/// Pins every image of `spec`.
///
/// # Errors
/// All that can't be resolved.
pub(crate) async fn pin(
    backend: &dyn Backend,
    timings: &Timings,
    cluster: &Cluster,
    spec: &mut ProjectSpec,
) -> Result<Notes, Vec<UnresolvedImage>> {
    let tags = containers(spec).filter(|(_, container)| container.image.digest.is_none());
    let tags: BTreeSet<ImageRef> = tags.map(|(_, container)| container.image.clone()).collect();
    let resolved = resolve(backend, timings, tags).await;
    let project = spec.name.clone();
    let (mut notes, mut unresolved) = (Notes::new(), vec![]);
    for (name, container) in containers_mut(spec) {
        let image = container.image.clone();
        match resolved.get(&image) {
            None => {}
            Some(Ok(digest)) => container.image = image.pinned(digest.clone()),
            Some(Err(failure)) => match running(cluster, &project, name, &image) {
                Some(digest) => {
                    notes.insert(name.clone(), vec![kept(&image, failure)]);
                    container.image = image.pinned(digest);
                }
                None => unresolved.push(UnresolvedImage {
                    workload: name.clone(),
                    image,
                    failure: failure.clone(),
                }),
            },
        }
    }
    match unresolved.is_empty() {
        true => Ok(notes),
        false => Err(unresolved),
    }
}

/// Pins the image of a task that a user runs now. If its registry can't be asked, the task gets what the tag meant when the
/// cluster last ran it, provided that this node has that image.
///
/// # Errors
/// It can't be resolved, and isn't here.
pub(crate) async fn pin_task(
    backend: &dyn Backend,
    timings: &Timings,
    cluster: &Cluster,
    spec: &mut ProjectSpec,
) -> Result<Notes, Vec<UnresolvedImage>> {
    let unresolved = match pin(backend, timings, cluster, spec).await {
        Err(unresolved) if !unresolved.iter().any(|one| one.failure.is_permanent()) => unresolved,
        pinned => return pinned,
    };
    let stored = backend.drivers().images.list().await.unwrap_or_default();
    let is_here = |image: &ImageRef| stored.iter().any(|stored| stored.image == image.untagged());
    let mut notes = Notes::new();
    for (name, container) in containers_mut(spec) {
        let Some(missing) = unresolved.iter().find(|one| one.workload == *name) else { continue };
        let Some(image) = last_run(cluster, &missing.image).filter(is_here) else { return Err(unresolved) };
        let message = format!(
            "{} can't be resolved ({}): {name} runs the last known digest",
            missing.image, missing.failure
        );
        notes.insert(
            name.clone(),
            vec![Warning { code: WarningCode::ImageUnavailable, diagnostic: None, message, hint: None }],
        );
        container.image = image;
    }
    Ok(notes)
}

/// Returns the image that the cluster ran last by this tag.
fn last_run(cluster: &Cluster, tag: &ImageRef) -> Option<ImageRef> {
    let tasks = cluster.spawns.values().filter_map(|spawn| {
        let runnable = cluster.runnables.get(&spawn.hash)?;
        Some((spawn.asked_at, &runnable.container().image))
    });
    let deploys = cluster.projects.values().flat_map(|project| &project.history);
    let deployed = deploys
        .flat_map(|past| past.target.containers().map(move |container| (past.started_at, &container.image)));
    let same = |(_, image): &(_, &ImageRef)| image.unpinned() == *tag;
    tasks.chain(deployed).filter(same).max_by_key(|(at, _)| *at).map(|(_, image)| image.clone())
}

fn kept(image: &ImageRef, failure: &Failure) -> Warning {
    let hint = if failure.is_permanent() {
        "choose another tag: only the nodes have this image now"
    } else {
        "deploy again when its registry answers, if a newer one is wanted"
    };
    Warning {
        code: WarningCode::ImageUnavailable,
        diagnostic: None,
        message: format!("{image} can't be resolved ({failure}): keeping the current digest"),
        hint: Some(hint.to_owned()),
    }
}

async fn resolve(
    backend: &dyn Backend,
    timings: &Timings,
    tags: BTreeSet<ImageRef>,
) -> BTreeMap<ImageRef, Result<Digest, Failure>> {
    let until = Instant::now() + timings.resolve_deadline;
    let after = humantime::format_duration(timings.resolve_deadline);
    let one = |image: ImageRef| {
        let late = Failure::PullFailed { detail: format!("its registry gave no answer within {after}") };
        async move {
            let asked =
                timeout_at(until, patiently(&*backend.drivers().images, &image, timings, until)).await;
            let digest = asked.map_or(Err(late), |asked| asked.map_err(|error| Failure::from(&error)));
            (image, digest)
        }
    };
    futures::stream::iter(tags).map(one).buffer_unordered(IMAGES_RESOLVED_AT_ONCE).collect().await
}

/// Asks again where the registry answers that it can't just now: a limit of requests, a gateway without a backend. That
/// passes in seconds, and who deploys would only do the same by hand.
async fn patiently(
    images: &dyn Images,
    image: &ImageRef,
    timings: &Timings,
    until: Instant,
) -> Result<Digest, PullError> {
    let mut attempts = 0;
    loop {
        attempts += 1;
        match images.resolve(image).await {
            Err(error) if error.is_busy() && attempts < BLOB_ATTEMPTS_MAX => {
                let Some(delay) = error.retry_delay(timings.blob_delay(attempts)) else { return Err(error) };
                let again = Instant::now() + delay;
                // What the registry said is worth more than that time ran out.
                if again >= until {
                    return Err(error);
                }
                tracing::info!(%image, attempts, %error, "failed to resolve a tag; retrying");
                tokio::time::sleep_until(again).await;
            }
            asked => return asked,
        }
    }
}

/// The digest that a service or task of this name runs, if it was pinned from the same tag.
fn running(
    cluster: &Cluster,
    project: &mill_model::ProjectName,
    name: &WorkloadName,
    image: &ImageRef,
) -> Option<Digest> {
    let project = cluster.projects.get(project)?;
    let service = project.services.get(name).map(|service| &service.spec.container.image);
    let runs = service.or_else(|| project.tasks.get(name).map(|task| &task.spec.container.image))?;
    let same_tag = runs.unpinned() == *image;
    runs.digest.clone().filter(|_| same_tag)
}

fn containers(spec: &ProjectSpec) -> impl Iterator<Item = (&WorkloadName, &ContainerSpec)> {
    let services = spec.services.iter().map(|service| (&service.name, &service.container));
    services.chain(spec.tasks.iter().map(|task| (&task.name, &task.container)))
}

pub(super) fn containers_mut(
    spec: &mut ProjectSpec,
) -> impl Iterator<Item = (&WorkloadName, &mut ContainerSpec)> {
    let services = spec.services.iter_mut().map(|service| (&service.name, &mut service.container));
    services.chain(spec.tasks.iter_mut().map(|task| (&task.name, &mut task.container)))
}
