//! Keeps this node's copies of pushed images: fetches those that too few nodes have, reports the ones that it has, and
//! removes the blobs that no image names any more.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mill_drivers::images::{Blob, BlobFile, ClusterImages as _, PullError, read_document};
use mill_drivers::node_drivers::NodeDrivers;
use mill_fsm::image::PushedImage;
use mill_fsm::{Cluster, Command};
use mill_model::{ImageId, ImageRef, NodeId};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::{Log, Work};
use crate::images::ImageCopies;
use crate::kit::Crash;
use crate::member::MemberContext;

pub(super) fn plan<O: NodeDrivers>(node: Arc<MemberContext<O>>, log: Log) -> Option<Work> {
    let copies = ImageCopies::of(&node);
    let (lacking_since, used, removals) = Default::default();
    Some(Box::pin(CopyJob { node, log, copies, lacking_since, used, removals }.run()))
}

struct CopyJob<O> {
    node: Arc<MemberContext<O>>,
    log: Log,
    copies: ImageCopies,
    /// Images that have too few copies, and that this node could copy.
    lacking_since: BTreeMap<ImageId, Instant>,
    /// Files that an image named at the last look.
    used: BTreeSet<PathBuf>,
    /// Unused files, each with the time of its removal.
    removals: BTreeMap<BlobFile, Instant>,
}

/// The state at one look, and the nodes whose copies counted.
struct Situation(Arc<Cluster>, BTreeSet<NodeId>);

impl<O: NodeDrivers> CopyJob<O> {
    async fn run(mut self) {
        let timings = Arc::clone(&self.node.timings);
        let (mut state, mut down) =
            (self.node.published.cluster.subscribe(), self.node.published.down.subscribe());
        loop {
            let Situation(cluster, keepers) = self.situation();
            let is_idle = cluster.images.is_empty() && self.copies.store.is_unused();
            let has_leftovers = !is_idle
                && self.look().await.unwrap_or_else(|error| {
                    warn!(%error, "the copies of images can't be looked after; another attempt follows");
                    true
                });
            let pause = if self.lacking_since.is_empty() {
                timings.collect_every
            } else {
                timings.image_copy_patience
            };
            let is_due = has_leftovers || !self.lacking_since.is_empty();
            let mut timer = Box::pin(sleep(pause));
            loop {
                tokio::select! {
                    // The node holds their senders.
                    _ = state.changed() => {}
                    _ = down.changed() => {}
                    // A node that was never heard of counts as down after a while, and a push may have begun.
                    () = &mut timer => match is_due || cluster.images.is_empty() {
                        true => break,
                        false => timer = Box::pin(sleep(pause)),
                    },
                }
                let Situation(now, keepers_now) = self.situation();
                if now.images != cluster.images || !now.images.is_empty() && keepers_now != keepers {
                    break;
                }
            }
        }
    }

    fn situation(&self) -> Situation {
        let cluster = self.node.cluster();
        let keepers = cluster.image_keepers(&self.node.published.down_nodes(&self.node.timings));
        Situation(cluster, keepers)
    }

    /// Returns true if some files wait for their removal.
    async fn look(&mut self) -> Result<bool, Crash> {
        // An old state lacks new images, and their blobs would be removed.
        self.log.catch_up().await?;
        let (Situation(cluster, keepers), here) = (self.situation(), self.node.identity.node);
        let mut lacking_since = std::mem::take(&mut self.lacking_since);
        let mut images: Vec<(&ImageId, &PushedImage)> = cluster.images.iter().collect();
        // A deploy waits for the newest.
        images.sort_by_key(|(_, image)| std::cmp::Reverse(image.pushed_at));
        let mut used = BTreeSet::new();
        for (id, image) in images {
            if let Some(turn) = image.turn_to_copy(id, here, &keepers) {
                let since = lacking_since.remove(id).unwrap_or_else(Instant::now);
                self.lacking_since.insert(id.clone(), since);
                let wait = self
                    .node
                    .timings
                    .image_copy_patience
                    .saturating_mul(u32::try_from(turn).unwrap_or(u32::MAX));
                if since.elapsed() >= wait
                    && image.holders.iter().any(|holder| cluster.nodes.contains_key(holder))
                {
                    match self.copy(id).await {
                        Ok(()) => info!(image = %id, "copied an image"),
                        Err(error) => {
                            warn!(image = %id, %error, "an image can't be copied; another attempt follows");
                        }
                    }
                }
            }
            let (blobs, is_held) = self.copies.store.parts(id).await?;
            used.extend(blobs.iter().map(|blob| Path::new(id.repository.project.as_str()).join(blob.hex())));
            if is_held != image.holders.contains(&here) {
                self.log.write(Command::HoldImage { id: id.clone(), node: here, is_held }).await?;
            }
        }
        self.sweep(used).await
    }

    /// Removes the files that have been unused and untouched for long enough. Returns true if others wait for that.
    async fn sweep(&mut self, used: BTreeSet<PathBuf>) -> Result<bool, Crash> {
        let (mut removals, timings) = (BTreeMap::new(), &self.node.timings);
        for file in self.copies.store.files().await?.into_iter().filter(|file| !used.contains(&file.name)) {
            // The blobs of an unfinished push wait for the next one.
            let wait = if self.used.contains(&file.name) { timings.collect_every } else { timings.pull_kept };
            match self.removals.get(&file).copied().unwrap_or_else(|| Instant::now() + wait) {
                due if due <= Instant::now() => self.copies.store.remove(&file).await?,
                due => _ = removals.insert(file, due),
            }
        }
        (self.used, self.removals) = (used, removals);
        Ok(!self.removals.is_empty())
    }

    async fn copy(&self, id: &ImageId) -> Result<(), Crash> {
        let (store, project) = (&self.copies.store, &id.repository.project);
        let image = ImageRef::pushed(&id.repository).pinned(id.digest.clone()).untagged();
        let manifest = read_document(&self.copies, &image, &id.digest).await?;
        let (config, mut blobs) = Blob::of_manifest(&image, &manifest)?;
        blobs.push(config);
        for (blob, mut offset) in store.missing(project, blobs.clone()).await? {
            while offset < blob.size {
                let part = self.copies.read(&image, &blob.digest, offset).await?;
                if part.is_empty() {
                    break;
                }
                offset = store.append(project, &blob.digest, offset, part).await?;
            }
        }
        if let Some((blob, _)) = store.missing(project, blobs).await?.pop() {
            return Err(
                PullError::DigestMismatch { url: format!("a blob of {image}"), wanted: blob.digest }.into()
            );
        }
        store.put(project, manifest.into()).await?;
        Ok(())
    }
}
