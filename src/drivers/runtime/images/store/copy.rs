//! Downloads a registry's image into this node's copies. containerd keeps no compressed layers that could serve for that.

use bytes::BytesMut;
use mill_model::limits::BLOB_PART_BYTES_MAX;
use mill_model::{Digest, ImageRef};

use super::SharedStore;
use crate::images::{Blob, BlobError, PullError, RegistryCopies};

impl SharedStore {
    pub(super) async fn copy(
        &self,
        image: &ImageRef,
        to: &RegistryCopies,
        reserve: u64,
    ) -> Result<(), PullError> {
        let (manifest, documents) = self.remote_documents(image).await?;
        let descriptors = manifest.layers.iter().chain([&manifest.config]);
        let blobs: Vec<Blob> =
            descriptors.map(|it| Blob { digest: it.digest.clone(), size: it.size }).collect();

        let missing = to.blobs.missing(image, blobs.clone()).await?;
        let needed = missing.iter().fold(0, |sum: u64, (blob, here)| sum.saturating_add(blob.size - here));
        if let Some(disk) = to.disk().filter(|disk| needed > disk.free.0.saturating_sub(reserve)) {
            let room = disk.free.0.saturating_sub(reserve);
            return Err(BlobError::NoRoom { path: disk.path, room, needed }.into());
        }
        for (blob, offset) in missing {
            self.copy_blob(image, &blob, offset, to).await?;
        }
        if let Some((blob, _)) = to.blobs.missing(image, blobs.clone()).await?.pop() {
            self.suspect(&blob.digest);
            return Err(PullError::DigestMismatch { url: format!("a blob of {image}"), wanted: blob.digest });
        }

        let mut digests: Vec<Digest> = blobs.into_iter().map(|blob| blob.digest).collect();
        for document in documents {
            digests.push(to.blobs.put(image, document.body.into()).await?);
        }
        Ok(to.complete(image, &digests).await?)
    }

    async fn copy_blob(
        &self,
        image: &ImageRef,
        blob: &Blob,
        mut offset: u64,
        to: &RegistryCopies,
    ) -> Result<(), PullError> {
        let mut body = self.remote_blob(image, &blob.digest, offset).await?;
        let mut pending = BytesMut::new();
        // A registry that sends more than the blob's size mustn't fill the disk.
        while offset <= blob.size {
            let part = body.next().await?;
            pending.extend_from_slice(part.as_deref().unwrap_or_default());
            if part.is_none() || pending.len() >= BLOB_PART_BYTES_MAX {
                offset = to.blobs.append(image, &blob.digest, offset, pending.split().freeze()).await?;
            }
            if part.is_none() {
                break;
            }
        }
        Ok(())
    }
}
