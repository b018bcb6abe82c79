//! Uploads the images that a Compose file names and that exist only on this machine.
//!
//! # Why
//! After `docker build -t myapp .`, Docker runs that image for `image: myapp`. In a registry, the same name is a stranger's.

use mill_api::Api;
use mill_api::images::Image;
use mill_api::plan::{Plan, Warning, WarningCode};
use mill_compose::ServiceSummary;
use mill_local::builder::{Builder, CHOICE, ImageOrigin, StoredImage};
use mill_model::image::DEFAULT_TAG;
use mill_model::pushed_image::CLUSTER_REGISTRY;
use mill_model::{Digest, ImageRef, Workload, WorkloadName};

use super::copies::await_copies;
use super::destination::Destination;
use super::push::Upload;
use super::steps::Steps;
use super::{in_builder, open};
use crate::config_file::{Deployment, PullPolicy, adopted_tag};
use crate::error::CliError;
use crate::exit::Exit;
use crate::shell::Shell;
use crate::ui::Ui;

/// The local images that the cluster lacks.
#[derive(Default)]
pub(super) struct LocalImages {
    pub(super) pending: Vec<PendingImage>,
    pub(super) warnings: Vec<Warning>,
}

pub(super) struct PendingImage {
    /// Its name in the file.
    name: String,
    id: Digest,
    repository: Workload,
    tag: String,
    users: Vec<WorkloadName>,
}

impl LocalImages {
    /// Gives a request the local images that the cluster has, and a placeholder for the others.
    pub(super) async fn find(
        api: &Api,
        shell: &Shell,
        deployment: &mut Deployment,
    ) -> Result<Self, CliError> {
        let candidates = candidates(deployment);
        let lookups = candidates.iter().map(|(service, _)| look_up(shell, &service.image));
        let stored = futures::future::join_all(lookups).await;

        let mut pending = vec![];
        let mut warnings = vec![];
        for ((service, image), stored) in candidates.into_iter().zip(stored) {
            let Some(id) = choose(
                &mut warnings,
                shell,
                deployment,
                &Candidate { service: &service, image: &image, stored },
            )
            .await?
            else {
                continue;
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
            deployment.set_image(&[service.name], &pushed);
        }
        Ok(Self { pending, warnings })
    }

    /// Adds the image `name` if Docker has built it after the cluster got `latest`. Returns true in that case.
    pub(super) async fn add_later_build(
        &mut self,
        shell: &Shell,
        name: &str,
        latest: &Image,
        users: &[WorkloadName],
    ) -> bool {
        let Some((builder, stored)) = look_up(shell, name).await else { return false };
        let Some(repository) = latest.image.pushed_repository() else { return false };
        let times = builder.times_of_foreign_build(name, &shell.variable("PATH").unwrap_or_default()).await;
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

    pub(super) async fn upload(
        self,
        ui: &mut Ui<'_>,
        api: &Api,
        deployment: &mut Deployment,
    ) -> Result<(), CliError> {
        for PendingImage { name, id, repository, tag, users } in self.pending {
            let service = repository.name.clone();
            ui.say(&format!("{service} runs this machine's image {name}"))?;
            let known = api.images().await?;
            let mut to = Destination::choose(api, &known, repository);
            let exported = match in_builder(&name, &known.platform).await {
                Some(stored) => to.export_missing(&stored).await?,
                None => None,
            };
            let image = match exported {
                Some(image) => image,
                None => open(id.as_str(), &known.platform).await.map_err(|error| {
                    error.hint(
                        "build it for the nodes' platform, or pass `--pull always` for the registry's image",
                    )
                })?,
            };

            let mut steps = Steps::new(ui, service.as_str().len());
            let sent = Upload { to, tag: &tag, source: Some(id) }.send(ui, &mut steps, &image).await?;
            await_copies(ui, &mut steps, api, &sent).await?;
            deployment.set_image(&users, &sent);
        }
        Ok(())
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

async fn look_up(shell: &Shell, name: &str) -> Option<(Builder, StoredImage)> {
    let path = shell.variable("PATH")?;
    for builder in [Builder::Docker, Builder::Podman] {
        if shell.variable(CHOICE).is_none_or(|chosen| chosen == builder.program())
            && let Some(stored) = builder.stored_image(name, &path).await
        {
            return Some((builder, stored));
        }
    }
    None
}

/// Returns the ID of the local image if the service is to run it.
async fn choose(
    warnings: &mut Vec<Warning>,
    shell: &Shell,
    deployment: &Deployment,
    candidate: &Candidate<'_>,
) -> Result<Option<Digest>, CliError> {
    let ServiceSummary { key, name, image: written, pull_policy, .. } = candidate.service;
    let is_never_pulled = deployment.pull.policy(pull_policy) == PullPolicy::Never;
    let last = deployment.compose.as_ref().and_then(|project| project.model.deployed().images.get(name));
    let was_pulled = last.is_some_and(|last| ImageRef { digest: None, ..last.clone() } == *candidate.image);
    let was_uploaded = deployment.adopted_images().iter().any(|(own, _)| own == name);

    let Some((builder, stored)) = &candidate.stored else {
        if is_never_pulled && !was_pulled && !was_uploaded {
            return Err(CliError::new(Exit::Refused, format!("there is no image {written} for {key}"))
                .because("it must not be pulled, and neither this machine nor the cluster has it")
                .hint("build it, or pass `--pull always`"));
        }
        if was_uploaded && !is_never_pulled {
            warnings.push(Warning::new(
                WarningCode::Other,
                format!("{key} keeps the image {written} that was uploaded, or adopted from Docker"),
                "to update it, build it on this machine, or pass `--pull always` for the registry's",
            ));
        }
        return Ok(None);
    };

    let is_local = match stored.origin {
        ImageOrigin::Local => true,
        ImageOrigin::Unknown if is_never_pulled => {
            last.is_none_or(|last| !was_pulled || last.digest.as_ref() != Some(&stored.id))
        }
        _ if was_pulled => false,
        _ if is_never_pulled || was_uploaded => true,
        ImageOrigin::Registry => false,
        // In doubt the local image runs, as it would under Docker.
        ImageOrigin::Unknown => {
            let path = shell.variable("PATH").unwrap_or_default();
            !builder.is_published(&candidate.image.pinned(stored.id.clone()), &path).await
        }
    };
    // An experiment on a laptop must not replace the image that production has from a registry.
    if is_local && was_pulled && !is_never_pulled {
        let message = format!("{key} keeps the registry's {written}, not this machine's");
        warnings.push(Warning::new(WarningCode::Other, message, "`pull_policy: never` uploads that"));
        return Ok(None);
    }
    Ok(is_local.then(|| stored.id.clone()))
}
