//! Gives the cluster the exact images that Docker's containers run.
//!
//! # Why
//! An image from a registry keeps its name if the node can pull its digest. The next deploy then has no reason to replace the
//! container. Any other image is copied from Docker.

use std::collections::BTreeSet;

use mill_api::adoption::{PREFETCH, PrefetchRequest};
use mill_api::{Api, ClientError};
use mill_local::docker::{self, DockerError, Image};
use mill_local::image::LocalImage;
use mill_model::image::DEFAULT_TAG;
use mill_model::{ImageRef, NodeName, Workload};
use mill_project::Deployment;
use mill_project::deployment::pull::adopted_tag;

use super::docker_project::RunningProject;
use crate::error::CliError;
use crate::storage::image::prebuilt::upload_missing_files;
use crate::storage::image::push_as;
use crate::ui::Ui;

/// Puts the images into a project's request.
pub(super) async fn take(
    ui: &mut Ui<'_>,
    api: &Api,
    node: &NodeName,
    docker: &RunningProject,
    deployment: &mut Deployment,
) -> Result<(), CliError> {
    let platform = api.images().await?.platform;
    let services = deployment.compose.as_ref().map(|project| project.model.summaries()).unwrap_or_default();
    deployment.request.images.clear();
    for service in services.into_iter().filter(|service| service.is_selected) {
        let Some(container) = docker.containers_of(&service.key).next() else { continue };
        ui.say(&format!("adopting the image of {}", service.name))?;
        let stored = docker.images.get(&container.image);
        // With the containerd store, a local build has a digest too. Only a pull shows that an image has an origin.
        let pinned = stored.and_then(|image| in_registry(&service.image, image));
        let tag =
            if service.is_built { None } else { service.image.parse().ok().as_ref().and_then(adopted_tag) };
        let image = match pinned {
            Some(image) if !service.is_built && prefetch(api, node, &image).await.is_ok() => image,
            _ => {
                let id = stored.map_or(&container.image, |image| &image.id);
                let image =
                    LocalImage::from_file(docker::save(id).await?, &platform).map_err(DockerError::from)?;
                let repository =
                    Workload { project: deployment.spec.name.clone(), name: service.name.clone() };
                push_as(ui, api, &image, repository, tag.as_deref().unwrap_or(DEFAULT_TAG)).await?
            }
        };
        deployment.request.images.insert(service.name, image);
    }
    upload_missing_files(ui, api, deployment).await
}

/// Unpacks the images on the node with the data, and on the other nodes that may run them.
pub(super) async fn unpack(api: &Api, node: &NodeName, deployment: &Deployment) -> Result<(), CliError> {
    let request = &deployment.request;
    let forecast = deployment.forecast(api).await?;
    let mut pulls = BTreeSet::new();
    for service in &forecast.services {
        let Some(image) = request.images.get(&service.name) else { continue };
        pulls.extend(
            service.placements.iter().map(|place| &place.node).chain([node]).map(|node| (node, image)),
        );
    }
    futures::future::try_join_all(pulls.into_iter().map(|(node, image)| prefetch(api, node, image))).await?;
    Ok(())
}

/// Returns the name from the Compose file with the digest that Docker has pulled.
fn in_registry(name: &str, image: &Image) -> Option<ImageRef> {
    let named: ImageRef = name.parse().ok()?;
    let mut pulled = image.repo_digests.iter().filter_map(|text| text.parse::<ImageRef>().ok());
    let same = pulled.find(|it| it.registry == named.registry && it.repository == named.repository)?;
    Some(named.pinned(same.digest?))
}

async fn prefetch(api: &Api, node: &NodeName, image: &ImageRef) -> Result<(), ClientError> {
    let api = api.clone().of_node(node.clone());
    while !api.call(PREFETCH, &(), &PrefetchRequest { image: image.clone() }).await?.ready {}
    Ok(())
}
