//! Manages the node's images. Each image is pulled once, for any number of requests. An image is removed when it hasn't been
//! used for a while and no rollback may need it, sooner on a disk that is nearly full.
//!
//! - owns: pulls under way; the time at which each image was last used
//! - messages from: allocs (pull), the agent (prefetch; images in use)
//! - fails when: a pull can't be supervised any more
//! - restarted by: the agent; callers that wait for a pull learn that it has no answer, and ask again

mod copies;
mod pull;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mill_drivers::node_drivers::Drivers;
use mill_drivers_runtime::images::{GcReport, PullError};
use mill_drivers_system::error_chain;
use mill_drivers_system::host::Disk;
use mill_fsm::Cluster;
use mill_model::limits::{IMAGES_LEAVE_FREE_BYTES, VERSIONS_WITH_IMAGES, VERSIONS_WITH_IMAGES_MIN};
use mill_model::{Digest, Failure, ImageRef, Timings};
use serde_json::{Value, json};
use strum::IntoStaticStr;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{debug, info, warn};

use crate::channels::PullProgress;
use crate::kit::{Actor, ActorContext, Address, AskError, Crash, Reply, Restart, TaskHandle, TaskPanicked};

pub use copies::ImageCopies;

#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Msg {
    /// Get a pinned image.
    Pull {
        image: ImageRef,
        /// Told when it is here, or why it can't be had.
        reply: Reply<Result<(), Failure>>,
    },
    /// A pull has ended.
    Pulled {
        /// Of which image, without its tag.
        image: ImageRef,
        result: Result<(), Failure>,
    },
    /// Removes images that are not in use and haven't been for `Timings::images_kept`.
    Collect { used: BTreeSet<Digest> },
    /// Images on the node. Those that are new to this actor are also kept for the full time.
    Listed { used: BTreeSet<Digest>, here: Result<Result<LocalImages, PullError>, TaskPanicked> },
    /// A collection has ended.
    Collected(Result<Result<GcReport, PullError>, TaskPanicked>),
}

#[derive(Debug)]
pub struct LocalImages {
    digests: Vec<Digest>,
    /// True if their disk is nearly full.
    is_disk_tight: bool,
}

#[derive(Clone)]
pub struct Args {
    /// The node's hands.
    pub drivers: Drivers,
    /// Cluster state that the node knows: the projects' history.
    pub cluster: watch::Receiver<Arc<Cluster>>,
    /// Board on which pulls publish their progress.
    pub pulls: PullProgress,
}

pub struct Images {
    drivers: Drivers,
    cluster: watch::Receiver<Arc<Cluster>>,
    /// Versions of each project whose images are kept for a rollback.
    versions: usize,
    pulls: PullProgress,
    /// By image, without its tag. The same digest of two repositories is two: each is kept under its own name.
    waiting: BTreeMap<ImageRef, Vec<Reply<Result<(), Failure>>>>,
    last_used: BTreeMap<Digest, Instant>,
    collecting: Option<TaskHandle>,
    /// Asked for while images are being removed: one that is here now may be gone in a moment.
    put_off: Option<Vec<ImageRef>>,
    collected: GcReport,
}

impl Actor for Images {
    type Msg = Msg;
    type Args = Args;

    async fn start(_me: &ActorContext<Self>, args: Args) -> Result<Self, Crash> {
        Ok(Self {
            drivers: args.drivers,
            cluster: args.cluster,
            versions: VERSIONS_WITH_IMAGES,
            pulls: args.pulls,
            waiting: BTreeMap::new(),
            last_used: BTreeMap::new(),
            collecting: None,
            put_off: None,
            collected: GcReport::default(),
        })
    }

    async fn handle(&mut self, ctx: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        match msg {
            Msg::Pull { image, reply } => self.pull(ctx, image, reply)?,
            Msg::Pulled { image, result } => self.pulled(ctx, &image, &result),
            Msg::Collect { used } => self.look(ctx, used),
            Msg::Listed { used, here } => self.collect(ctx, used, here?),
            Msg::Collected(result) => self.collected(ctx, result?)?,
        }
        Ok(())
    }

    fn observe(&self) -> Value {
        json!({
            "pulls": self.waiting.iter().map(|(image, waiting)| (image.to_string(), waiting.len())).collect::<BTreeMap<_, _>>(),
            "images": self.last_used.len(),
            "versions_kept": self.versions,
            "collected_images": self.collected.images,
            "collected_bytes": self.collected.bytes,
        })
    }
}

/// Gets an image from the room at `images`, however often that is between two lives: nothing is wrong with the image
/// then.
///
/// # Errors
/// Why it can't be had; also when it took longer than `Timings::pull_deadline`.
pub async fn get(images: &Address<Msg>, image: &ImageRef, timings: &Timings) -> Result<(), Failure> {
    loop {
        let ask = |reply| Msg::Pull { image: image.clone(), reply };
        match images.ask(timings.pull_deadline, ask).await {
            Ok(result) => return result,
            Err(error @ AskError::Deadline { .. }) => {
                return Err(Failure::PullFailed { detail: error.to_string() });
            }
            Err(error) => debug!(%error, "asking for the image again"),
        }
        tokio::time::sleep(timings.actor_delay(2)).await;
    }
}

/// Returns true if two pinned images differ only for platforms that no node has.
///
/// # Errors
/// A registry can't be asked. An `old` image that it has lost counts as different.
pub async fn is_same_on_all_nodes(
    images: &dyn mill_drivers_runtime::images::Images,
    cluster: &Cluster,
    new: &ImageRef,
    old: &ImageRef,
) -> Result<bool, PullError> {
    if new.digest == old.digest {
        return Ok(true);
    }
    let Some(architectures) = cluster.architectures() else { return Ok(false) };
    let manifests = images.manifests(new, &architectures).await?;
    match images.manifests(old, &architectures).await {
        Ok(earlier) => Ok(earlier == manifests),
        Err(error) if error.is_permanent() => Ok(false),
        Err(error) => Err(error),
    }
}

/// Returns the bytes of a disk that spare images leave free.
pub(crate) fn disk_reserve(disk: &Disk) -> u64 {
    IMAGES_LEAVE_FREE_BYTES.min(disk.size.0 / 10)
}

pub(crate) fn is_tight(disk: &Disk) -> bool {
    disk.free.0 < disk_reserve(disk)
}

/// The name of the child that pulls an image. Paths of actors are cut at slashes.
fn child(image: &ImageRef) -> String {
    let hex = image.digest.as_ref().map_or("", Digest::hex);
    let repository = format!("{}/{}", image.registry, image.repository).replace('/', ".");
    format!("pull-{repository}-{}", hex.get(..12).unwrap_or(hex))
}

impl Images {
    fn pull(
        &mut self,
        ctx: &ActorContext<Self>,
        image: ImageRef,
        reply: Reply<Result<(), Failure>>,
    ) -> Result<(), Crash> {
        let Some(digest) = image.digest.clone() else {
            let detail = PullError::NotPinned { image: Box::new(image) }.to_string();
            reply.send(Err(Failure::PullFailed { detail }));
            return Ok(());
        };
        self.last_used.insert(digest, Instant::now());
        let waiting = self.waiting.entry(image.untagged()).or_default();
        waiting.retain(|reply| !reply.is_abandoned());
        waiting.push(reply);
        match &mut self.put_off {
            Some(put_off) => put_off.push(image),
            None => self.begin(ctx, image)?,
        }
        Ok(())
    }

    fn begin(&self, ctx: &ActorContext<Self>, image: ImageRef) -> Result<(), Crash> {
        let name = child(&image);
        if !ctx.has_child(&name) {
            let (drivers, pulls) = (self.drivers.clone(), self.pulls.clone());
            let args = pull::Args { drivers, image, pulls, images: ctx.address() };
            ctx.spawn_child::<pull::Pull>(name, args, Restart::Forever)?;
        }
        Ok(())
    }

    fn pulled(&mut self, ctx: &ActorContext<Self>, image: &ImageRef, result: &Result<(), Failure>) {
        ctx.stop_child(&child(image));
        self.last_used.extend(image.digest.clone().map(|digest| (digest, Instant::now())));
        for reply in self.waiting.remove(image).unwrap_or_default() {
            reply.send(result.clone());
        }
    }

    fn look(&mut self, ctx: &ActorContext<Self>, used: BTreeSet<Digest>) {
        if self.collecting.as_ref().is_some_and(|task| !task.is_finished()) {
            return;
        }
        let images = self.drivers.images.clone();
        let list = async move {
            let digests = images.list().await?.into_iter().map(|stored| stored.digest).collect();
            Ok(LocalImages {
                digests,
                is_disk_tight: images.disk().await.is_some_and(|disk| is_tight(&disk)),
            })
        };
        self.collecting = Some(ctx.spawn_task("list", list, |here| Msg::Listed { used, here }));
    }

    fn collect(
        &mut self,
        ctx: &ActorContext<Self>,
        mut used: BTreeSet<Digest>,
        here: Result<LocalImages, PullError>,
    ) {
        let LocalImages { digests: here, is_disk_tight } = match here {
            Ok(here) => here,
            Err(error) => return warn!(error = error_chain(&error), "images can't be listed"),
        };
        let now = Instant::now();
        // On a tight disk one version less is kept at each look, until there is room.
        let (kept_for, versions) = match is_disk_tight {
            true => {
                (ctx.timings().collect_every, self.versions.saturating_sub(1).max(VERSIONS_WITH_IMAGES_MIN))
            }
            false => (ctx.timings().images_kept, VERSIONS_WITH_IMAGES),
        };
        self.versions = versions;
        let cluster = Arc::clone(&self.cluster.borrow());
        used.extend(cluster.projects.values().flat_map(|project| project.recent_images(versions)).cloned());
        for digest in &here {
            self.last_used.entry(digest.clone()).or_insert(now);
        }
        let awaited: BTreeSet<Digest> =
            self.waiting.keys().filter_map(|image| image.digest.clone()).collect();
        for (digest, last) in &mut self.last_used {
            if used.contains(digest) || awaited.contains(digest) {
                *last = now;
            }
        }
        let fresh = |last: &Instant| now.duration_since(*last) < kept_for;
        // One that isn't here was asked for and didn't come, or not whole: what there is of it goes too.
        if self.last_used.values().all(fresh) {
            return;
        }
        self.last_used.retain(|digest, last| here.contains(digest) || fresh(last));
        let keep: BTreeSet<Digest> =
            self.last_used.iter().filter(|(_, last)| fresh(last)).map(|(digest, _)| digest.clone()).collect();
        let images = self.drivers.images.clone();
        let remove = async move { images.remove_unused(&keep).await };
        self.put_off = Some(vec![]);
        self.collecting = Some(ctx.spawn_task("collect", remove, Msg::Collected));
    }

    fn collected(
        &mut self,
        ctx: &ActorContext<Self>,
        result: Result<GcReport, PullError>,
    ) -> Result<(), Crash> {
        for image in self.put_off.take().unwrap_or_default() {
            self.begin(ctx, image)?;
        }
        match result {
            Ok(collected) => {
                info!(images = collected.images, bytes = collected.bytes, "removed unused images");
                self.collected.images = self.collected.images.saturating_add(collected.images);
                self.collected.bytes = self.collected.bytes.saturating_add(collected.bytes);
            }
            Err(error) => warn!(error = error_chain(&error), "unused images can't be removed"),
        }
        Ok(())
    }
}
