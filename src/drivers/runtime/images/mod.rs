//! Images: what a tag means, and getting the layers onto this node.
//!
//! The real one, [`Store`], pulls by itself from registries into containerd's content store, since containerd
//! 1.6 has no transfer service. What containers are made from never leaves containerd.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use mill_drivers_system::host::Disk;
use mill_model::{Digest, ImageRef, Timestamp, limits};

pub use blobs::{Blob, BlobError, BlobFile, BlobStore};
pub use build_cache::BuildCaches;
pub use config::{ImageConfig, ImageHealthCheck};
pub use error::{HelperError, InvalidImage, PullError, RedirectProblem};
#[cfg(any(test, feature = "fakes"))]
pub use fake::FakeImages;
pub use layers::{LayerMatches, Patch};
pub use logins::{CredentialHelper, CredentialHelperError, Login, Logins};
pub use manifest::architecture;
pub use moved_data::{ImageChange, MovedData};
pub use registry::{RegistryMirror, RegistrySettings, is_of_node};
pub use registry_copies::RegistryCopies;
pub use store::Store;
pub(crate) use store::{CHAIN_LABEL, ready};

mod blobs;
mod build_cache;
mod config;
mod error;
#[cfg(any(test, feature = "fakes"))]
mod fake;
mod layers;
mod logins;
mod manifest;
mod moved_data;
mod registry;
mod registry_copies;
mod store;

/// A node's images.
#[async_trait]
pub trait Images: Send + Sync + 'static {
    /// From now on the node is known so to registries, and to others not at all.
    fn know(&self, logins: Logins);

    /// From now on images that the cluster holds come from there.
    fn know_cluster(&self, cluster: Arc<dyn ClusterImages>);

    /// The digest that a tag means now, without getting the image. A pinned reference answers itself.
    async fn resolve(&self, image: &ImageRef) -> Result<Digest, PullError>;

    /// Returns the settings of a pinned image, without getting its layers. An image that is on this node is asked of no
    /// registry.
    async fn config(&self, image: &ImageRef) -> Result<ImageConfig, PullError>;

    /// Returns the manifests that a pinned image has for these kinds of CPU. Two images with the same ones differ only on other machines.
    async fn manifests(
        &self,
        image: &ImageRef,
        architectures: &[String],
    ) -> Result<BTreeSet<Digest>, PullError>;

    /// Pulls a pinned image and makes it ready to start. Returns at once if the image is present. Several calls for
    /// one digest share one pull. A pull stops when no caller waits for it any more, and the next one continues from
    /// there.
    ///
    /// `progress` receives the newest numbers, not every change: at once when the image is missing, then at most
    /// every `Timings::pull_shown_every`, and a last time after success. It receives nothing for an image that is
    /// present.
    async fn pull(
        &self,
        image: &ImageRef,
        progress: &(dyn Fn(Progress) + Send + Sync),
    ) -> Result<(), PullError>;

    /// Makes a copy of a registry's pinned image that other nodes can pull. It continues an interrupted one, and leaves
    /// `reserve` bytes of the disk free.
    async fn copy(&self, image: &ImageRef, to: &RegistryCopies, reserve: u64) -> Result<(), PullError>;

    /// Lists the images that are ready to start.
    async fn list(&self) -> Result<Vec<StoredImage>, PullError>;

    /// Returns the file system that holds the images. `None` if it can't be seen.
    async fn disk(&self) -> Option<Disk>;

    /// Removes the images that aren't in `keep`, and what belonged only to them. What a container still runs from
    /// stays until the container is removed.
    async fn remove_unused(&self, keep: &BTreeSet<Digest>) -> Result<GcReport, PullError>;
}

/// The images that the cluster holds, on whichever node they are.
pub trait ClusterImages: fmt::Debug + Send + Sync {
    /// Returns true if a node that is up has a copy of an image.
    fn has_copy(&self, image: &ImageRef) -> bool;

    /// Returns the next bytes of a manifest, config or layer of an image; none at its end.
    fn read<'a>(
        &'a self,
        image: &'a ImageRef,
        blob: &'a Digest,
        offset: u64,
    ) -> BoxFuture<'a, Result<Bytes, PullError>>;
}

/// Reads a manifest or a config whole, and checks it.
///
/// # Errors
/// No node has it, it is too large, or it isn't what its digest says.
pub async fn read_document(
    cluster: &dyn ClusterImages,
    image: &ImageRef,
    digest: &Digest,
) -> Result<Vec<u8>, PullError> {
    let (mut whole, most) = (vec![], limits::MANIFEST_BYTES_MAX.max(limits::IMAGE_CONFIG_BYTES_MAX));
    while whole.len() as u64 <= most {
        match cluster.read(image, digest, whole.len() as u64).await? {
            part if !part.is_empty() => whole.extend_from_slice(&part),
            _ if config::sha256(&whole) == digest.as_str() => return Ok(whole),
            _ => return Err(PullError::DigestMismatch { url: image.to_string(), wanted: digest.clone() }),
        }
    }
    Err(PullError::Unusable {
        image: image.clone().into(),
        subject: "a document",
        reason: InvalidImage::TooLarge { most },
    })
}

/// This machine's kind, as builders name it: `linux/amd64`.
pub fn platform() -> String {
    manifest::Platform { variant: None, ..manifest::Platform::here() }.to_string()
}

/// Progress of a pull.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Progress {
    /// Layers of the image, the lowest first; none until its manifest is known.
    pub layers: Vec<Layer>,
    /// Error of the last attempt, as long as no data has arrived since. At most `limits::SEEN_CHARS_MAX` characters.
    pub trouble: Option<String>,
}

/// Progress of one layer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layer {
    /// Of its compressed bytes.
    pub digest: Digest,
    /// Bytes that have arrived or were here, compressed.
    pub bytes_done: u64,
    /// All its bytes, compressed.
    pub bytes_total: u64,
    /// True if the image is unpacked, so that containers can be created from it.
    pub unpacked: bool,
}

impl Progress {
    /// Bytes that have arrived or were here, compressed.
    pub fn bytes_done(&self) -> u64 {
        self.layers.iter().map(|layer| layer.bytes_done).sum()
    }

    /// Bytes of all layers, compressed; 0 while not known.
    pub fn bytes_total(&self) -> u64 {
        self.layers.iter().map(|layer| layer.bytes_total).sum()
    }

    /// Layers that are unpacked.
    pub fn unpacked(&self) -> usize {
        self.layers.iter().filter(|layer| layer.unpacked).count()
    }
}

/// An image on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredImage {
    /// Reference of the pulled image: registry, repository and digest, without a tag.
    pub image: ImageRef,
    /// The digest asked for: of the manifest, or of the index that names it.
    pub digest: Digest,
    /// Compressed bytes of its layers.
    pub bytes: u64,
    /// Time at which the pull ended, by the node's clock.
    pub pulled_at: Timestamp,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct GcReport {
    pub images: u32,
    pub snapshots: u32,
    /// Bytes on disk: blobs and unpacked layers.
    pub bytes: u64,
}
