//! Decides whether an image may use a layer that the node already has.
//!
//! # Why
//! A digest is no proof of access: any config or manifest can name a private layer of another project. A registry, and the cluster for
//! pushed images, accepts a manifest only from a client that has its blobs. So a stored layer is labelled with each registry that has
//! served it, and is used without a download only for that registry's images with the same blobs.

use mill_local::image::ContentHasher;
use mill_model::{Digest, ImageRef};

use super::fetch::BlobFetch;
use super::{SharedStore, labels};
use crate::containerd::Labels;
use crate::images::PullError;
use crate::images::config::sha256;

/// Identifies a registry, and optionally a repository or the blobs of an image's lowest layers in it.
#[derive(Clone)]
pub(super) struct Source(String);

impl Source {
    pub(super) fn registry_of(image: &ImageRef) -> Self {
        Self(sha256(image.registry.as_bytes()))
    }

    pub(super) fn repository_of(image: &ImageRef) -> Self {
        Self(sha256(format!("{}/{}", image.registry, image.repository).as_bytes()))
    }

    /// Adds the next layer.
    pub(super) fn with(&self, blob: &Digest) -> Self {
        Self(sha256(format!("{} {blob}", self.0).as_bytes()))
    }

    pub(super) fn label(&self) -> Labels {
        labels([(self.key().as_str(), "verified".to_owned())])
    }

    pub(super) fn is_among(&self, labels: &Labels) -> bool {
        labels.contains_key(&self.key())
    }

    fn key(&self) -> String {
        format!("mill.source.{}", self.0)
    }
}

impl SharedStore {
    /// Reads a blob from the image's origin without storing it, and checks its digest.
    pub(super) async fn verify_at_origin(&self, wanted: BlobFetch<'_>) -> Result<(), PullError> {
        let digest = &wanted.blob.digest;
        let mut body = self.remote_blob(wanted.image, digest, 0).await?;
        let mut hasher = ContentHasher::default();
        let mut size = 0;
        while size <= wanted.blob.size
            && let Some(part) = body.next().await?
        {
            size += part.len() as u64;
            hasher.update(&part);
        }

        if hasher.finish() != *digest {
            return Err(PullError::DigestMismatch { url: body.url(), wanted: digest.clone() });
        }
        Ok(())
    }
}
