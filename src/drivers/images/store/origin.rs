//! Reads the parts of an image from where they are: in its registry, or on the cluster's nodes.

use std::sync::{Arc, PoisonError};

use bytes::Bytes;
use mill_model::{Digest, ImageRef};

use super::SharedStore;
use crate::images::registry::{Body, RawManifest};
use crate::images::{Blob, ClusterImages, ImageConfig, PullError, config, read_document};

/// The bytes of a blob from some offset on.
pub(super) enum BlobBody<'a> {
    Registry(Box<Body>),
    Cluster { cluster: Arc<dyn ClusterImages>, image: &'a ImageRef, blob: &'a Digest, offset: u64 },
}

impl SharedStore {
    pub(super) async fn remote_manifest(
        &self,
        image: &ImageRef,
        digest: &Digest,
    ) -> Result<RawManifest, PullError> {
        let Some(cluster) = self.cluster_of(image)? else {
            return self.registry.manifest(image, digest.as_str()).await;
        };
        Ok(RawManifest {
            digest: digest.clone(),
            media_type: None,
            body: read_document(&*cluster, image, digest).await?,
        })
    }

    pub(super) async fn remote_config(&self, image: &ImageRef) -> Result<ImageConfig, PullError> {
        let Some((cluster, digest)) = self.cluster_of(image)?.zip(image.digest.as_ref()) else {
            return self.registry.config(image).await;
        };
        let (config, _) = Blob::of_manifest(image, &read_document(&*cluster, image, digest).await?)?;
        Ok(config::read(image, &read_document(&*cluster, image, &config.digest).await?)?
            .config
            .unwrap_or_default())
    }

    pub(super) async fn remote_blob<'a>(
        &self,
        image: &'a ImageRef,
        blob: &'a Digest,
        offset: u64,
    ) -> Result<BlobBody<'a>, PullError> {
        Ok(match self.cluster_of(image)? {
            Some(cluster) => BlobBody::Cluster { cluster, image, blob, offset },
            None => BlobBody::Registry(Box::new(self.registry.blob(image, blob, offset).await?)),
        })
    }

    /// `None` for an image of a registry.
    fn cluster_of(&self, image: &ImageRef) -> Result<Option<Arc<dyn ClusterImages>>, PullError> {
        let cluster = || self.cluster.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let alone = || PullError::NoCopy {
            image: image.clone().into(),
            reason: "this node belongs to no cluster".to_owned(),
        };
        image.pushed_repository().map(|_| cluster().ok_or_else(alone)).transpose()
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
            Self::Cluster { cluster, image, blob, offset } => {
                let part = cluster.read(image, blob, *offset).await?;
                *offset += part.len() as u64;
                Ok((!part.is_empty()).then_some(part))
            }
        }
    }
}
