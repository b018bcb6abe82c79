//! Keeps this node's copies of pushed images: fetches those that too few nodes have, also from the backup store, reports the ones that it has, and
//! removes the blobs that no image names any more.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use mill_control::backups::History;
use mill_drivers_runtime::images::{BlobFile, BlobStore, BuildCaches};
use mill_fsm::image::PushedImage;
use mill_fsm::{Cluster, Command};
use mill_model::{Digest, ImageId, NodeId};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use crate::backups::images;
use crate::backups::store::{OpenStore, location};
use crate::images::{ImageCopies, disk_reserve};
use crate::kit::{Crash, Job, JobError, JobResult};
use crate::member::{JobContext, MemberContext};
use crate::raft::LogClient;

/// Room that a release needs, in sizes of its image: for the delta, its unpacked base, the rebuilt layer, and that unpacked.
const RELEASE_ROOM_FACTOR: u64 = 4;

/// Time for which a nearly full disk keeps the blobs of an unfinished push. It covers the upload of that image's other layers.
const TIGHT_UPLOAD_KEPT: Duration = Duration::from_mins(30);

pub(super) struct CopyJob {
    node: Arc<MemberContext>,
    log: LogClient,
    copies: ImageCopies,
    /// Images that have too few copies, and that this node could copy.
    lacking_since: BTreeMap<ImageId, Instant>,
    /// Files that an image named at the last look.
    used: BTreeSet<PathBuf>,
    /// Unused files, each with the time of its removal.
    removals: BTreeMap<BlobFile, Instant>,
    /// The store that was last searched for images, and the earliest time for another search.
    restore_rest: Option<(Option<String>, Instant)>,
    /// The situation of the last run. `None` if that failed.
    handled: Option<Situation>,
}

/// The state at one look, and the nodes whose copies counted.
pub(super) struct Situation(Arc<Cluster>, BTreeSet<NodeId>);

impl Job for CopyJob {
    type Work = Situation;

    async fn next(&mut self) -> Situation {
        let mut state = self.node.published.cluster.subscribe();
        let mut down = self.node.published.down.subscribe();
        let Some(Situation(cluster, keepers)) = self.handled.take() else { return self.situation() };
        let timings = &self.node.timings;
        let pause =
            if self.lacking_since.is_empty() { timings.collect_every } else { timings.image_copy_patience };
        // A push may have begun while there is no image.
        let is_due = !self.removals.is_empty() || !self.lacking_since.is_empty() || cluster.images.is_empty();
        let mut timer = Box::pin(sleep(pause));
        loop {
            let now = self.situation();
            let has_other_nodes = || now.1 != keepers || !now.0.has_zones_of(&cluster);
            if now.0.images != cluster.images || !now.0.images.is_empty() && has_other_nodes() {
                return now;
            }
            tokio::select! {
                // The node holds their senders.
                _ = state.changed() => {}
                _ = down.changed() => {}
                // A node that was never heard of counts as down after a while.
                () = &mut timer => {
                    if is_due {
                        return self.situation();
                    }
                    timer = Box::pin(sleep(pause));
                }
            }
        }
    }

    async fn run(&mut self, situation: Situation) -> JobResult {
        let here = self.node.identity.node;
        let has_caches = BuildCaches::in_directory(self.node.home.path()).directory().exists();
        if !situation.0.images.is_empty() || !self.copies.store.is_unused() || has_caches {
            let failed =
                |error| JobError::new(format_args!("the copies of images can't be updated: {error}"));
            self.look().await.map_err(failed)?;
        }
        self.handled = Some(situation);
        let held = self.node.cluster().images.values().filter(|image| image.holders.contains(&here)).count();
        Ok(format!("images on this node: {held}"))
    }
}

impl CopyJob {
    pub(super) fn new(JobContext { node, log }: JobContext) -> Self {
        Self {
            copies: ImageCopies::of(&node),
            node,
            log,
            lacking_since: BTreeMap::new(),
            used: BTreeSet::new(),
            removals: BTreeMap::new(),
            restore_rest: None,
            handled: None,
        }
    }

    fn situation(&self) -> Situation {
        let cluster = self.node.cluster();
        let keepers = cluster.image_keepers(&self.node.published.down_nodes(&self.node.timings));
        Situation(cluster, keepers)
    }

    async fn look(&mut self) -> Result<(), Crash> {
        // An old state lacks new images, and their blobs would be removed.
        self.log.catch_up().await?;
        let (Situation(cluster, keepers), here) = (self.situation(), self.node.identity.node);
        let mut lacking_since = std::mem::take(&mut self.lacking_since);
        let mut images: Vec<(&ImageId, &PushedImage)> = cluster.images.iter().collect();
        // A deploy waits for the newest.
        images.sort_by_key(|(_, image)| std::cmp::Reverse(image.pushed_at));
        let down = self.node.published.down_nodes(&self.node.timings);
        let mut lost = vec![];
        for &(id, image) in &images {
            let Some(turn) = cluster.turn_to_copy((id, image), here, &keepers) else { continue };
            let since = lacking_since.remove(id).unwrap_or_else(Instant::now);
            self.lacking_since.insert(id.clone(), since);
            let patience = self.node.timings.image_copy_patience;
            if since.elapsed() < patience.saturating_mul(u32::try_from(turn).unwrap_or(u32::MAX)) {
                continue;
            }
            if cluster.live_holders(image, &down).next().is_none() {
                lost.push(id);
                continue;
            }
            self.node.yield_to_failovers().await;
            match self.copies.copy_to(id, &self.copies.store).await {
                Ok(()) => info!(image = %id, "copied an image"),
                Err(error) => warn!(image = %id, %error, "an image can't be copied; retrying"),
            }
            self.report(id, image).await?;
        }
        self.restore(&cluster, &lost).await;
        self.sweep().await?;
        while self.is_disk_tight()
            && let Some(id) = self.node.cluster().dispensable_image(here).cloned()
        {
            info!(image = %id, "the disk is nearly full; deleting an old version of an image");
            self.log.write(Command::DeleteImage(id)).await?;
            self.sweep().await?;
        }
        self.remove_build_caches().await
    }

    /// Returns true if the disk lacks room for the next release of the image that was pushed last.
    fn is_disk_tight(&self) -> bool {
        let cluster = self.node.cluster();
        let newest = cluster.images.values().max_by_key(|image| image.pushed_at);
        let needed = newest.map_or(0, |image| image.bytes.0.saturating_mul(RELEASE_ROOM_FACTOR));
        self.copies.store.disk().is_some_and(|disk| disk.free.0 < disk_reserve(&disk).saturating_add(needed))
    }

    /// A purge removes a project's images, and its cache follows them.
    async fn remove_build_caches(&self) -> Result<(), Crash> {
        let cluster = self.node.cluster();
        let with_images = cluster.images.keys().map(|id| &id.repository.project);
        let running = cluster
            .allocs_on(self.node.identity.node)
            .filter(|alloc| alloc.is_live())
            .map(|alloc| &alloc.workload.project);
        let projects = with_images.chain(running).cloned().collect();
        Ok(BuildCaches::in_directory(self.node.home.path()).retain(projects).await?)
    }

    /// Tells the cluster if it is wrong about this node's copy of an image. Returns the image's blobs.
    async fn report(&self, id: &ImageId, image: &PushedImage) -> Result<Vec<Digest>, Crash> {
        let here = self.node.identity.node;
        let (blobs, is_held) = self.copies.store.parts(id).await?;
        if is_held != image.holders.contains(&here) {
            self.log.write(Command::HoldImage { id: id.clone(), node: here, is_held }).await?;
        }
        Ok(blobs)
    }

    /// Reports this node's copies, and removes the files that have been unused and untouched for long enough.
    async fn sweep(&mut self) -> Result<(), Crash> {
        let mut used = BTreeSet::new();
        for (id, image) in &self.node.cluster().images {
            let blobs = self.report(id, image).await?;
            used.extend(blobs.iter().flat_map(|blob| BlobStore::files_of(&id.repository.project, blob)));
        }

        let (mut removals, timings) = (BTreeMap::new(), &self.node.timings);
        let (grace, upload_kept) = if self.is_disk_tight() {
            (Duration::ZERO, TIGHT_UPLOAD_KEPT.min(timings.pull_kept))
        } else {
            (timings.collect_every, timings.pull_kept)
        };
        for file in self.copies.store.files().await?.into_iter().filter(|file| !used.contains(&file.name)) {
            // The blobs of an unfinished push wait for the next one.
            let wait = if self.used.contains(&file.name) { grace } else { upload_kept };
            let latest = Instant::now() + wait;
            match self.removals.get(&file).map_or(latest, |due| latest.min(*due)) {
                due if due <= Instant::now() => self.copies.store.remove(&file).await?,
                due => _ = removals.insert(file, due),
            }
        }
        (self.used, self.removals) = (used, removals);
        Ok(())
    }

    /// Fetches images that no running node has from the backup store.
    async fn restore(&mut self, cluster: &Cluster, lost: &[&ImageId]) {
        let drivers = &self.node.outside.drivers;
        let location = location(cluster);
        let is_resting = self
            .restore_rest
            .as_ref()
            .is_some_and(|(tried, until)| *tried == location && Instant::now() < *until);
        if lost.is_empty() || location.is_none() || is_resting || drivers.seal.is_sealed() {
            return;
        }
        let restore = async {
            let store = OpenStore::of(cluster, &drivers.stores, &*drivers.seal)?;
            let snapshots = store.list().await?.snapshots;
            let history = History::new(cluster, &snapshots);
            let mut outcome = Ok::<_, Crash>(());
            for id in lost {
                let Some(snapshot) = history.image(id) else { continue };
                let restored = images::restore(&self.node, &store, id, snapshot).await;
                outcome = outcome.and(
                    restored.inspect(|()| info!(image = %id, "restored an image from the backup store")),
                );
            }
            outcome
        };
        let outcome = tokio::select! {
            outcome = restore => outcome,
            () = self.node.until(|cluster| self::location(cluster) != location) => return,
        };
        let rest = match outcome {
            Ok(()) => self.node.timings.backup_retry,
            Err(error) => {
                warn!(%error, "an image can't be restored from the backup store; retrying");
                self.node.timings.backup_look
            }
        };
        self.restore_rest = Some((location, Instant::now() + rest));
    }
}
