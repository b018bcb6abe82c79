//! Keeps this node's copies of the deployed images of registries (see [`mill_fsm::registry_copy`]).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mill_drivers_runtime::images::RegistryCopies;
use mill_drivers_system::error_chain;
use mill_fsm::level::REGISTRY_COPIES;
use mill_fsm::registry_copy::CopyDuty;
use mill_fsm::{Cluster, Command};
use mill_model::ImageRef;
use tokio::time::{Instant, timeout_at};
use tracing::{info, warn};

use crate::images::disk_reserve;
use crate::kit::{Job, JobError, JobResult};
use crate::member::{JobContext, MemberContext};
use crate::raft::LogClient;

/// Longest pause between two attempts. A registry may have lost an image permanently, and counts each request.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(3600);

/// The images that this node keeps or should fetch.
type Duties = BTreeMap<ImageRef, CopyDuty>;

pub(super) struct RegistryCopyJob {
    node: Arc<MemberContext>,
    log: LogClient,
    copies: RegistryCopies,
    attempts: BTreeMap<ImageRef, Attempts>,
    /// The duties of the last run, and the images that the state listed for this node. `None` if that run failed.
    handled: Option<(Duties, BTreeSet<ImageRef>)>,
}

struct Attempts {
    /// The time since which the image lacks a copy, or of the last failure.
    since: Instant,
    failures: u32,
}

impl Job for RegistryCopyJob {
    type Work = ();

    async fn next(&mut self) {
        let handled = self.handled.take();
        let duties = handled.iter().flat_map(|(duties, _)| duties);
        let due = duties.filter_map(|(image, duty)| self.due(image, *duty)).min();
        // A later look finds a copy that has vanished from the disk.
        let due = due.unwrap_or_else(|| Instant::now() + RETRY_PAUSE_MAX);

        // Most changes of the state are reports of allocs, which needn't make this job read all projects.
        let mut seen: Option<(Arc<Cluster>, BTreeSet<_>)> = None;
        let changed = self.node.until_some(|| {
            let (cluster, keepers) = (self.node.cluster(), self.keepers());
            let is_same = seen.as_ref().is_some_and(|(before, their_keepers)| {
                before.level == cluster.level
                    && before.projects.ptr_eq(&cluster.projects)
                    && before.registry_copies.ptr_eq(&cluster.registry_copies)
                    && before.has_zones_of(&cluster)
                    && *their_keepers == keepers
            });
            let is_due = !is_same && is_supported(&cluster) && Some(self.situation()) != handled;
            seen = Some((cluster, keepers));
            is_due.then_some(())
        });
        _ = timeout_at(due, changed).await;
    }

    async fn run(&mut self, (): ()) -> JobResult {
        if !is_supported(&self.node.cluster()) {
            return Ok("the cluster keeps no copies yet".to_owned());
        }
        // An old state may lack an image whose copy is the last one.
        if !self.copies.blobs.is_unused() {
            self.log.catch_up().await?;
        }
        let (duties, listed) = self.situation();
        self.attempts.retain(|image, _| matches!(duties.get(image), Some(CopyDuty::Fetch { .. })));
        for image in listed.iter().filter(|image| !duties.contains_key(image)) {
            self.report(image, false).await?;
        }

        let held = self.retain(&duties).await?;
        for (image, duty) in &duties {
            let is_held = held.contains(image) || self.fetch_if_due(image, *duty).await;
            if is_held != listed.contains(image) {
                self.report(image, is_held).await?;
            }
        }
        let held = self.retain(&duties).await?;
        self.handled = Some((duties, listed));
        Ok(format!("registry images on this node: {}", held.len()))
    }
}

impl RegistryCopyJob {
    pub(super) fn new(JobContext { node, log }: JobContext) -> Self {
        let copies = RegistryCopies::in_directory(node.home.path());
        Self { node, log, copies, attempts: BTreeMap::new(), handled: None }
    }

    fn keepers(&self) -> BTreeSet<mill_model::NodeId> {
        self.node.cluster().image_keepers(&self.node.published.down_nodes(&self.node.timings))
    }

    fn situation(&self) -> (Duties, BTreeSet<ImageRef>) {
        let (cluster, keepers, here) = (self.node.cluster(), self.keepers(), self.node.identity.node);
        let duties = cluster.deployed_registry_images().into_iter().filter_map(|image| {
            let duty = cluster.copy_duty(&image, here, &keepers);
            (duty != CopyDuty::None).then_some((image, duty))
        });
        let listed = cluster.registry_copies.iter().filter(|(_, holders)| holders.contains(&here));
        let mut situation = (Duties::new(), BTreeSet::new());
        situation.0.extend(duties);
        situation.1.extend(listed.map(|(image, _)| image.clone()));
        situation
    }

    fn due(&self, image: &ImageRef, duty: CopyDuty) -> Option<Instant> {
        let CopyDuty::Fetch { turn } = duty else { return None };
        let Attempts { since, failures } = self.attempts.get(image)?;
        let steps = match failures {
            0 => u32::try_from(turn).unwrap_or(u32::MAX),
            _ => 2u32.saturating_pow(*failures),
        };
        Some(*since + self.node.timings.image_copy_patience.saturating_mul(steps).min(RETRY_PAUSE_MAX))
    }

    /// Returns true if this node has the image afterwards.
    async fn fetch_if_due(&mut self, image: &ImageRef, duty: CopyDuty) -> bool {
        self.attempts.entry(image.clone()).or_insert_with(|| Attempts { since: Instant::now(), failures: 0 });
        if self.due(image, duty).is_none_or(|due| due > Instant::now()) {
            return false;
        }
        self.node.yield_to_failovers().await;
        let reserve = self.copies.disk().map_or(0, |disk| disk_reserve(&disk));
        let Err(error) = self.node.outside.drivers.images.copy(image, &self.copies, reserve).await else {
            info!(%image, "copied an image");
            return true;
        };
        warn!(%image, error = error_chain(&error), "an image can't be copied; retrying");
        if let Some(attempts) = self.attempts.get_mut(image) {
            *attempts = Attempts { since: Instant::now(), failures: attempts.failures.saturating_add(1) };
        }
        false
    }

    async fn retain(&self, duties: &Duties) -> Result<BTreeSet<ImageRef>, JobError> {
        let mut wanted = BTreeSet::new();
        wanted.extend(duties.keys().cloned());
        let held = self.copies.retain(wanted).await;
        held.map_err(|error| JobError::because("the copies of images can't be updated", &error))
    }

    async fn report(&self, image: &ImageRef, is_held: bool) -> Result<(), JobError> {
        let node = self.node.identity.node;
        self.log.write(Command::HoldRegistryImage { image: image.clone(), node, is_held }).await?;
        Ok(())
    }
}

fn is_supported(cluster: &Cluster) -> bool {
    cluster.is_bootstrapped() && cluster.level >= REGISTRY_COPIES
}
