//! Chooses the node that receives an image, and asks which layers it has.

use std::cmp::Reverse;

use mill_api::images::{Image, Images};
use mill_api::layers::{FIND, FoundLayers, LayerQuery};
use mill_api::{Api, ClientError, Code};
use mill_local::builder::BuilderImage;
use mill_local::image::LocalImage;
use mill_model::{Digest, ImageRef, NodeName, Timings, Workload};
use tokio::time::sleep;

use super::transfer::ATTEMPTS_MAX;
use crate::error::CliError;

/// An image's name in the cluster, and the node that receives it.
pub(crate) struct Destination {
    pub(super) api: Api,
    pub(super) repository: Workload,
    previous: Option<ImageRef>,
}

impl Destination {
    /// Chooses a node with an earlier version, or with that of another environment: it has most of the layers.
    pub(crate) fn choose(api: &Api, known: &Images, repository: Workload) -> Self {
        let previous = most_similar(known, &repository);
        let node = previous.and_then(|image| image.nodes.first());
        let api = node.map_or_else(|| api.clone(), |node| api.clone().of_node(node.clone()));
        Self { api, repository, previous: previous.map(|image| image.image.clone()) }
    }

    pub(super) fn pin(&mut self, node: NodeName) {
        self.api = self.api.clone().of_node(node);
    }

    /// Exports the layers that the node lacks. `None` if a full export is needed, or is faster because the node has no layer.
    pub(crate) async fn export_missing(
        &mut self,
        image: &BuilderImage,
    ) -> Result<Option<LocalImage>, CliError> {
        Ok(match self.find_layers(image.diff_ids.clone()).await? {
            Some(stored) if !stored.found.is_empty() => {
                image.export(|id| !stored.found.contains_key(id)).await
            }
            _ => None,
        })
    }

    /// Returns `None` if the node's version can't search for layers.
    pub(super) async fn find_layers(
        &mut self,
        diff_ids: Vec<Digest>,
    ) -> Result<Option<FoundLayers>, CliError> {
        let query = LayerQuery { diff_ids, previous: self.previous.clone() };
        let mut attempts = 1;
        loop {
            match self.api.call(FIND, &self.repository.project, &query).await {
                Ok(layers) => {
                    self.pin(layers.node.clone());
                    return Ok(Some(layers));
                }
                Err(ClientError::Refused(error)) if error.code == Code::NotFound => return Ok(None),
                Err(error) if error.is_transient() && attempts < ATTEMPTS_MAX => {
                    sleep(Timings::default().reconnect_delay(attempts)).await;
                }
                Err(error) => return Err(error.into()),
            }
            attempts += 1;
        }
    }
}

fn most_similar<'a>(known: &'a Images, repository: &Workload) -> Option<&'a Image> {
    let available = known.images.iter().filter(|image| !image.nodes.is_empty());
    let related = available
        .filter_map(|image| Some((image.image.pushed_repository()?, image)))
        .filter(|(other, _)| other.project == repository.project || other.name == repository.name);
    let (_, image) = related.min_by_key(|(other, _)| {
        let projects = other.project.as_str().bytes().zip(repository.project.as_str().bytes());
        let common_prefix = projects.take_while(|(theirs, ours)| theirs == ours).count();
        (other != repository, other.name != repository.name, Reverse(common_prefix))
    })?;
    Some(image)
}
