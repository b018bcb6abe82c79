//! The real [`Images`]: registries on one side, containerd's stores on the other.
//!
//! What a pull leaves: the index (if there was one), the manifest and the config in the content store, each
//! labelled with what it refers to; one snapshot per layer, referred to by the config; an image record, which is
//! the collector's root. The compressed layers aren't kept: they would double the disk that an image takes, and a
//! layer that is unpacked isn't downloaded again for another image of its registry.
//!
//! Until the record exists, a lease holds all of it. It ends by itself, so that a dead process's half is resumed
//! or, in the end, collected.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use async_trait::async_trait;
use containerd_client::services::v1 as api;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared, WeakShared};
use mill_model::{Digest, ImageRef, Timings, limits};
use tokio::sync::watch;

use super::config::{self, ImageConfig};
use super::error::PullError;
use super::registry::{Registry, RegistrySettings};
use super::{ClusterImages, GcReport, Images, InvalidImage, Logins, Progress, RegistryCopies, StoredImage};
use crate::containerd::{Containerd, RuntimeError};
use blob_progress::BlobProgress;
use mill_drivers_system::files::NamedLocks;
use mill_drivers_system::host::Disk;

mod blob_progress;
mod collect;
mod copy;
mod fetch;
mod origin;
mod pull;
mod source;

/// Label of an image record: the name of its topmost snapshot; empty for an image without layers.
pub(crate) const CHAIN_LABEL: &str = "mill.chain";
/// Label of an image record: the digest of its config.
const CONFIG_LABEL: &str = "mill.config";
/// Label of an image record: compressed bytes of its layers.
const BYTES_LABEL: &str = "mill.bytes";

/// The images of one containerd. Clones share their pulls.
#[derive(Clone, Debug)]
pub struct Store {
    shared: Arc<SharedStore>,
}

#[derive(Debug)]
struct SharedStore {
    containerd: Containerd,
    registry: Registry,
    /// `None` until the node is a member.
    cluster: Mutex<Option<Arc<dyn ClusterImages>>>,
    /// Blobs that arrived damaged.
    suspect_blobs: Mutex<BTreeSet<Digest>>,
    /// Pulls under way, by the name of the image record.
    flights: Mutex<BTreeMap<String, Flight>>,
    /// Images of several names may have one manifest, and with it one lease.
    manifests: NamedLocks,
    blobs: NamedLocks,
    arrivals: BlobProgress,
    layers: NamedLocks,
}

type Outcome = Shared<BoxFuture<'static, Result<(), PullError>>>;

/// A pull that several callers may wait for. It moves while one of them does.
#[derive(Debug)]
struct Flight {
    outcome: WeakShared<BoxFuture<'static, Result<(), PullError>>>,
    progress: watch::Receiver<Progress>,
}

/// Snapshot and config from which a container is created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct UnpackedImage {
    /// The snapshot to put its writable layer on; empty for an image without layers.
    pub(crate) chain: String,
    /// Settings of the image for running it.
    pub(crate) config: ImageConfig,
}

impl Store {
    /// Images of the containerd at `socket`.
    pub fn new(socket: &Path, registries: RegistrySettings, timings: Arc<Timings>) -> Self {
        let registry = Registry::new(registries, Arc::clone(&timings));
        let containerd = Containerd::new(socket, timings);
        let shared = SharedStore {
            containerd,
            registry,
            cluster: Mutex::default(),
            suspect_blobs: Mutex::default(),
            flights: Mutex::default(),
            blobs: NamedLocks::default(),
            arrivals: BlobProgress::default(),
            manifests: NamedLocks::default(),
            layers: NamedLocks::default(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// The pull of this image: the one under way, else a new one.
    fn flight(&self, image: &ImageRef, name: &str) -> (Outcome, watch::Receiver<Progress>) {
        let mut flights = self.shared.flights.lock().unwrap_or_else(PoisonError::into_inner);
        flights.retain(|_, flight| flight.outcome.upgrade().is_some_and(|outcome| outcome.peek().is_none()));
        if let Some(flight) = flights.get(name)
            && let Some(outcome) = flight.outcome.upgrade()
        {
            return (outcome, flight.progress.clone());
        }
        let (sender, progress) = watch::channel(Progress::default());
        let store = self.clone();
        let image = image.clone();
        let outcome: Outcome = async move { store.shared.pull(&image, &sender).await }.boxed().shared();
        if let Some(weak) = outcome.downgrade() {
            flights.insert(name.to_owned(), Flight { outcome: weak, progress: progress.clone() });
        }
        (outcome, progress)
    }
}

#[async_trait]
impl Images for Store {
    fn know(&self, logins: Logins) {
        self.shared.registry.know(logins);
    }

    fn know_cluster(&self, cluster: Arc<dyn ClusterImages>) {
        *self.shared.cluster.lock().unwrap_or_else(PoisonError::into_inner) = Some(cluster);
    }

    async fn resolve(&self, image: &ImageRef) -> Result<Digest, PullError> {
        match &image.digest {
            Some(digest) => Ok(digest.clone()),
            None => self.shared.registry.resolve(image).await,
        }
    }

    async fn config(&self, image: &ImageRef) -> Result<ImageConfig, PullError> {
        // A node without containerd still knows the registry.
        match ready(&self.shared.containerd, image).await {
            Ok(Some(unpacked)) => Ok(unpacked.config),
            _ => self.shared.remote_config(image).await,
        }
    }

    async fn manifests(
        &self,
        image: &ImageRef,
        architectures: &[String],
    ) -> Result<BTreeSet<Digest>, PullError> {
        self.shared.remote_manifests(image, architectures).await
    }

    async fn pull(
        &self,
        image: &ImageRef,
        progress: &(dyn Fn(Progress) + Send + Sync),
    ) -> Result<(), PullError> {
        let name = record_name(image)?;
        if self.shared.is_ready(&name).await? {
            return Ok(());
        }
        let (mut outcome, mut numbers) = self.flight(image, &name);
        let every = self.shared.containerd.timings().pull_shown_every;
        loop {
            // Each is a copy: not of every half megabyte.
            let news = numbers.borrow_and_update().clone();
            progress(news);
            let next = async {
                tokio::time::sleep(every).await;
                // A pull that has ended says so by its outcome.
                if numbers.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
            };
            let ended = tokio::select! {
                result = &mut outcome => Some(result),
                () = next => None,
            };
            if let Some(result) = ended {
                if result.is_ok() {
                    let news = numbers.borrow().clone();
                    progress(news);
                }
                return result;
            }
        }
    }

    async fn copy(&self, image: &ImageRef, to: &RegistryCopies, reserve: u64) -> Result<(), PullError> {
        self.shared.copy(image, to, reserve).await
    }

    async fn list(&self) -> Result<Vec<StoredImage>, PullError> {
        let records = self.shared.records().await?;
        Ok(records.iter().filter_map(stored).collect())
    }

    async fn disk(&self) -> Option<Disk> {
        let root = self.shared.containerd.snapshot_root().await;
        let root = root.inspect_err(|error| tracing::debug!(%error, "the images' disk isn't known")).ok()?;
        mill_drivers_system::host::disk(&root)
    }

    async fn remove_unused(&self, keep: &BTreeSet<Digest>) -> Result<GcReport, PullError> {
        self.shared.remove_unused(keep).await
    }
}

impl SharedStore {
    /// Returns true if the image can be started: its record exists, and so does the snapshot that the record names.
    async fn is_ready(&self, name: &str) -> Result<bool, PullError> {
        let Some(record) = record(&self.containerd, name).await? else { return Ok(false) };
        match record.labels.get(CHAIN_LABEL).map(String::as_str) {
            None => Ok(false),
            Some("") => Ok(true),
            Some(chain) => Ok(self.containerd.snapshot_labels(chain).await?.is_some()),
        }
    }

    async fn records(&self) -> Result<Vec<api::Image>, RuntimeError> {
        let request = api::ListImagesRequest { filters: vec![] };
        let answer = self.containerd.call("list images", self.containerd.images().list(request)).await?;
        Ok(answer.images)
    }

    /// Names of the images that are being pulled.
    fn flying(&self) -> BTreeSet<String> {
        let flights = self.flights.lock().unwrap_or_else(PoisonError::into_inner);
        let flying = flights.iter().filter(|(_, f)| f.outcome.upgrade().is_some_and(|o| o.peek().is_none()));
        flying.map(|(name, _)| name.clone()).collect()
    }
}

/// Returns the snapshot and config for a container of this image. `None` if the image isn't present (any more).
pub(crate) async fn ready(
    containerd: &Containerd,
    image: &ImageRef,
) -> Result<Option<UnpackedImage>, PullError> {
    let name = record_name(image)?;
    let Some(record) = record(containerd, &name).await? else { return Ok(None) };
    let Some(chain) = record.labels.get(CHAIN_LABEL) else { return Ok(None) };
    let Some(digest) = record.labels.get(CONFIG_LABEL).and_then(|text| text.parse::<Digest>().ok()) else {
        return Ok(None);
    };
    let most = limits::IMAGE_CONFIG_BYTES_MAX;
    let Some(blob) = RuntimeError::unless_not_found(containerd.read_blob(&digest, most).await)? else {
        return Ok(None);
    };
    let blob = config::read(image, &blob)?;
    Ok(Some(UnpackedImage { chain: chain.clone(), config: blob.config.unwrap_or_default() }))
}

fn unusable(image: &ImageRef, subject: &'static str, reason: InvalidImage) -> PullError {
    PullError::Unusable { image: image.clone().into(), subject, reason }
}

async fn record(containerd: &Containerd, name: &str) -> Result<Option<api::Image>, RuntimeError> {
    let request = api::GetImageRequest { name: name.to_owned() };
    let result = containerd.call("inspect an image", containerd.images().get(request)).await;
    Ok(RuntimeError::unless_not_found(result)?.and_then(|answer| answer.image))
}

/// `registry/repository@digest`: without the tag, which may mean something else tomorrow.
fn record_name(image: &ImageRef) -> Result<String, PullError> {
    match &image.digest {
        Some(digest) => Ok(format!("{}/{}@{digest}", image.registry, image.repository)),
        None => Err(PullError::NotPinned { image: image.clone().into() }),
    }
}

fn stored(record: &api::Image) -> Option<StoredImage> {
    let image: ImageRef = record.name.parse().ok()?;
    let digest = image.digest.clone()?;
    let bytes = record.labels.get(BYTES_LABEL)?.parse().ok()?;
    let pulled_at = crate::containerd::timestamp(record.created_at.as_ref());
    Some(StoredImage { image, digest, bytes, pulled_at })
}

/// Labels from pairs.
fn labels<const N: usize>(pairs: [(&str, String); N]) -> HashMap<String, String> {
    pairs.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}
