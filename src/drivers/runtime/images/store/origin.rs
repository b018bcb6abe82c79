//! Reads the parts of an image from where they are: on the cluster's nodes, or in its registry.
//!
//! # Why
//! The cluster is asked first. A registry that is down may take long to say so, and a failover waits meanwhile.

use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError};

use bytes::Bytes;
use mill_model::{Digest, ImageRef, limits};

use super::{SharedStore, unusable};
use crate::images::manifest::{Document, Manifest, Platform, choose, for_architectures, read};
use crate::images::registry::{Body, RawManifest};
use crate::images::{ClusterImages, ImageConfig, InvalidImage, PullError, config, read_document};

/// The bytes of a blob from some offset on.
pub(super) enum BlobBody<'a> {
    Registry(Box<Body>),
    Cluster {
        cluster: Arc<dyn ClusterImages>,
        image: &'a ImageRef,
        blob: &'a Digest,
        offset: u64,
        /// The bytes at the offset, if they have been read.
        first: Option<Bytes>,
    },
}

impl SharedStore {
    pub(super) async fn remote_manifest(
        &self,
        image: &ImageRef,
        digest: &Digest,
    ) -> Result<RawManifest, PullError> {
        if let Some(cluster) = self.cluster_of(image)? {
            let body = read_document(&*cluster, image, digest).await;
            if let Some(body) = unless_registry_is_left(image, body)? {
                return Ok(RawManifest { digest: digest.clone(), media_type: None, body });
            }
        }
        self.registry.manifest(image, digest.as_str()).await
    }

    pub(super) async fn remote_manifests(
        &self,
        image: &ImageRef,
        architectures: &[String],
    ) -> Result<BTreeSet<Digest>, PullError> {
        let digest =
            image.digest.as_ref().ok_or_else(|| PullError::NotPinned { image: image.clone().into() })?;
        let given = self.remote_manifest(image, digest).await?;
        Ok(match read(image, given.media_type.as_deref(), &given.body)? {
            Document::Manifest(_) => [digest.clone()].into(),
            Document::Index(entries) => for_architectures(&entries, architectures),
        })
    }

    /// Returns the manifest for this machine, and the documents that lead to it.
    pub(super) async fn remote_documents(
        &self,
        image: &ImageRef,
    ) -> Result<(Manifest, Vec<RawManifest>), PullError> {
        let digest =
            image.digest.as_ref().ok_or_else(|| PullError::NotPinned { image: image.clone().into() })?;
        let given = self.remote_manifest(image, digest).await?;
        let entry = match read(image, given.media_type.as_deref(), &given.body)? {
            Document::Manifest(manifest) => return Ok((manifest, vec![given])),
            Document::Index(entries) => choose(image, &entries, &Platform::here())?,
        };
        let inner = self.remote_manifest(image, &entry.digest).await?;
        match read(image, Some(&entry.media_type), &inner.body)? {
            Document::Manifest(manifest) => Ok((manifest, vec![given, inner])),
            Document::Index(_) => {
                Err(unusable(image, "the manifest", InvalidImage::MediaType { found: entry.media_type }))
            }
        }
    }

    pub(super) async fn remote_config(&self, image: &ImageRef) -> Result<ImageConfig, PullError> {
        if let Some(cluster) = self.cluster_of(image)? {
            let (manifest, _) = self.remote_documents(image).await?;
            let blob = read_document(&*cluster, image, &manifest.config.digest).await;
            if let Some(blob) = unless_registry_is_left(image, blob)? {
                return Ok(config::read(image, &blob)?.config.unwrap_or_default());
            }
        }
        self.registry.config(image).await
    }

    pub(super) async fn remote_blob<'a>(
        &self,
        image: &'a ImageRef,
        blob: &'a Digest,
        offset: u64,
    ) -> Result<BlobBody<'a>, PullError> {
        let is_suspect = image.pushed_repository().is_none()
            && self.suspect_blobs.lock().unwrap_or_else(PoisonError::into_inner).contains(blob);
        if !is_suspect && let Some(cluster) = self.cluster_of(image)? {
            let first = unless_registry_is_left(image, cluster.read(image, blob, offset).await)?;
            if first.is_some() {
                return Ok(BlobBody::Cluster { cluster, image, blob, offset, first });
            }
        }
        Ok(BlobBody::Registry(Box::new(self.registry.blob(image, blob, offset).await?)))
    }

    /// Has a blob that arrived damaged read from its registry from now on. A node's copy may be the cause.
    pub(super) fn suspect(&self, blob: &Digest) {
        let mut suspects = self.suspect_blobs.lock().unwrap_or_else(PoisonError::into_inner);
        if suspects.len() >= limits::PUSHED_IMAGES_MAX {
            suspects.pop_first();
        }
        suspects.insert(blob.clone());
    }

    /// `None` for an image that only its registry has.
    fn cluster_of(&self, image: &ImageRef) -> Result<Option<Arc<dyn ClusterImages>>, PullError> {
        let cluster = self.cluster.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if image.pushed_repository().is_none() {
            return Ok(cluster.filter(|cluster| image.digest.is_some() && cluster.has_copy(image)));
        }
        let alone = || PullError::NoCopy {
            image: image.clone().into(),
            reason: "this node belongs to no cluster".to_owned(),
        };
        cluster.ok_or_else(alone).map(Some)
    }
}

/// Turns the failure of a read from the cluster into `None` if the image has a registry.
fn unless_registry_is_left<T>(image: &ImageRef, read: Result<T, PullError>) -> Result<Option<T>, PullError> {
    match read {
        Err(error) if image.pushed_repository().is_none() => {
            tracing::debug!(%image, %error, "the cluster's copy can't be read; asking the registry");
            Ok(None)
        }
        read => read.map(Some),
    }
}

impl BlobBody<'_> {
    /// Its origin, for errors.
    pub(super) fn url(&self) -> String {
        match self {
            Self::Registry(body) => body.url(),
            Self::Cluster { image, blob, .. } => format!("blob {blob} of {image}"),
        }
    }

    /// The next bytes, `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, PullError> {
        match self {
            Self::Registry(body) => body.next().await,
            Self::Cluster { cluster, image, blob, offset, first } => {
                let part = match first.take() {
                    Some(part) => part,
                    None => cluster.read(image, blob, *offset).await?,
                };
                *offset += part.len() as u64;
                Ok((!part.is_empty()).then_some(part))
            }
        }
    }
}
