//! Sends an image to the cluster. Each layer is skipped, sent as a delta, or sent whole.

use std::collections::{BTreeMap, BTreeSet};

use mill_api::images::{Push, PushRequest};
use mill_api::layers::{FoundLayers, PATCH, PatchRequest, PatchState, SIGNATURE};
use mill_api::{Api, ClientError};
use mill_local::image::delta::{CHUNKS_MAX, Signature};
use mill_local::image::{LayerDelta, LocalBlob, LocalImage, LocalLayer, compress_all, manifest};
use mill_model::{BaseLayer, BlobDescriptor, Digest, ImageRef};

use super::destination::Destination;
use super::steps::Steps;
use super::transfer::{BlobDemand, Transfer};
use super::unreadable;
use crate::error::CliError;
use crate::ui::{Ui, transfer};

/// The upload of one image.
pub(crate) struct Upload<'a> {
    pub(crate) to: Destination,
    pub(crate) tag: &'a str,
    /// Digest of the files that the image was built from.
    pub(crate) source: Option<Digest>,
}

impl Upload<'_> {
    pub(crate) async fn send(
        mut self,
        ui: &mut Ui<'_>,
        steps: &mut Steps,
        image: &LocalImage,
    ) -> Result<ImageRef, CliError> {
        steps.begin(ui, self.to.repository.name.as_str(), "sending")?;
        let diff_ids = image.layers.iter().map(|layer| layer.diff_id.clone()).collect();
        let stored = self.to.find_layers(diff_ids).await?;
        let mut progress = self.transfer();

        let mut descriptors = BTreeMap::new();
        if let Some(mut stored) = stored {
            if let Err(error) = self.send_deltas(steps, &mut progress, image, &mut stored).await {
                steps.warn(
                    ui,
                    &format!("sending whole layers, because a delta failed: {}", error.in_a_line()),
                )?;
            }
            descriptors = stored.found;
        }

        steps.update("compressing");
        let rest = missing_layers(image, &descriptors);
        let mut blobs = compress_all(&rest).map_err(|error| unreadable(&error))?;
        descriptors.extend(
            rest.iter().zip(&blobs).map(|(layer, blob)| (layer.diff_id.clone(), blob.descriptor.clone())),
        );
        blobs.push(image.config.clone());

        let layers: Vec<_> =
            image.layers.iter().filter_map(|layer| descriptors.get(&layer.diff_id)).cloned().collect();
        let push =
            self.add(steps, &mut progress, manifest(&image.config.descriptor, &layers), &blobs).await?;
        let size: u64 = descriptors.values().chain([&image.config.descriptor]).map(|blob| blob.size).sum();
        let present = transfer(size.saturating_sub(progress.sent));
        steps.end(
            ui,
            "sent",
            &format!("{} to {}; {present} already present", transfer(progress.sent), push.node),
        )?;
        Ok(push.image)
    }

    pub(super) fn transfer(&self) -> Transfer {
        Transfer::new(self.to.api.clone(), self.to.repository.project.clone())
    }

    /// Adds a manifest to the cluster. `blobs` are those that the node may lack.
    pub(super) async fn add(
        &self,
        steps: &mut Steps,
        progress: &mut Transfer,
        manifest: String,
        blobs: &[LocalBlob],
    ) -> Result<Push, CliError> {
        let request = PushRequest { manifest, tag: self.tag.to_owned(), source: self.source.clone() };
        let push = async |api: &Api| {
            let push = api.push_image(&self.to.repository, &request).await?;
            if push.missing.is_empty() {
                return Ok(BlobDemand::Satisfied(push));
            }
            Ok(BlobDemand::Missing { node: push.node, blobs: push.missing })
        };
        progress.supply(steps, blobs, push).await
    }

    /// Sends the layers that resemble one of the previous image, and adds them to `stored`.
    async fn send_deltas(
        &self,
        steps: &mut Steps,
        progress: &mut Transfer,
        image: &LocalImage,
        stored: &mut FoundLayers,
    ) -> Result<(), CliError> {
        let mut layers = missing_layers(image, &stored.found);
        layers.retain(|layer| layer.suits_delta());
        if layers.is_empty() {
            return Ok(());
        }

        steps.update("comparing");
        let bases = self.signatures(&stored.bases).await?;
        for layer in layers {
            let Some(LayerDelta { base, blob, size }) =
                layer.delta(&bases).map_err(|error| unreadable(&error))?
            else {
                continue;
            };
            let request =
                PatchRequest { base, delta: blob.descriptor.clone(), diff_id: layer.diff_id.clone(), size };
            let patch = async |api: &Api| match api.call(PATCH, &self.to.repository.project, &request).await {
                Ok(PatchState::Missing(delta)) => {
                    Ok(BlobDemand::Missing { node: stored.node.clone(), blobs: vec![delta] })
                }
                Ok(PatchState::Stored(layer)) => Ok(BlobDemand::Satisfied(Ok(layer))),
                // A node that is too slow for this layer would be so again.
                Err(error @ ClientError::Deadline { .. }) => Ok(BlobDemand::Satisfied(Err(error))),
                Err(error) => Err(error),
            };
            let descriptor = progress.supply(steps, &[blob], patch).await??;
            stored.found.insert(request.diff_id, descriptor);
        }
        Ok(())
    }

    /// Downloads the signatures of as many bases as fit the memory limit.
    async fn signatures(&self, bases: &[BaseLayer]) -> Result<Vec<(BaseLayer, Signature)>, ClientError> {
        let mut signatures = vec![];
        let mut chunks = 0;
        for base in bases {
            let response = self.to.api.call(SIGNATURE, &self.to.repository.project, base).await?;
            let Some(signature) = Signature::from_base64(&response.chunks) else { continue };
            chunks += signature.chunk_count();
            signatures.push((base.clone(), signature));
            if chunks >= CHUNKS_MAX {
                break;
            }
        }
        Ok(signatures)
    }
}

/// An image can have the same layer twice. It is listed once.
fn missing_layers<'a>(
    image: &'a LocalImage,
    stored: &BTreeMap<Digest, BlobDescriptor>,
) -> Vec<&'a LocalLayer> {
    let mut seen = BTreeSet::new();
    image
        .layers
        .iter()
        .filter(|layer| !stored.contains_key(&layer.diff_id) && seen.insert(&layer.diff_id))
        .collect()
}
