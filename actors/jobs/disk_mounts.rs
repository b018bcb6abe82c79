//! Mounts the cloud volumes that belong to this node, and unmounts those that leave it (see `mill_fsm::cloud`).

use std::collections::BTreeSet;
use std::sync::Arc;

use mill_drivers::error_chain;
use mill_drivers::node_drivers::{Drivers as _, NodeDrivers};
use mill_drivers::volumes::{Disk, VolumeError, Volumes as _};
use mill_fsm::Cluster;
use mill_fsm::cloud::{CloudDisk, DiskPhase, DiskStep};
use mill_model::VolumeId;
use mill_model::limits::VOLUME_REASON_CHARS_MAX;
use mill_model::text::cut;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::each::each;
use super::{Log, Work};
use crate::member::MemberContext;

/// One cloud volume on this node.
struct Watcher<'a, O> {
    node: &'a MemberContext<O>,
    log: &'a Log,
    id: VolumeId,
    /// Time at which its device was last seen, or first looked for.
    seen_at: Instant,
    /// The failure that was reported last in this phase.
    reported: Option<(DiskPhase, String)>,
}

pub(super) fn plan<O: NodeDrivers>(node: Arc<MemberContext<O>>, log: Log) -> Option<Work> {
    own(&node, &node.cluster()).first()?;
    Some(Box::pin(async move {
        let watch =
            |id| Watcher { node: &node, log: &log, id, seen_at: Instant::now(), reported: None }.run();
        each(&node, |cluster| own(&node, cluster), watch).await;
    }))
}

/// The cloud volumes that this node has by the state, or still has mounted.
fn own<O: NodeDrivers>(node: &MemberContext<O>, cluster: &Cluster) -> BTreeSet<VolumeId> {
    let own =
        cluster.disks().filter(|(_, volume, _)| volume.node == node.identity.node).map(|(id, ..)| id.clone());
    own.chain(node.outside.drivers().volumes().disks().into_keys()).collect()
}

impl<O: NodeDrivers> Watcher<'_, O> {
    async fn run(mut self) {
        let (node, id) = (self.node, self.id.clone());
        let own = |cluster: &Cluster| {
            cluster
                .disk(&id)
                .filter(|(volume, _)| volume.node == node.identity.node)
                .map(|(_, disk)| disk.clone())
        };
        loop {
            let cluster = node.cluster();
            let Some(disk) = own(&cluster) else { break };
            let step =
                self.next_step(&cluster, &disk).await.unwrap_or_else(|error| self.trouble(&disk, &error));
            if let Some(step) = step {
                info!(volume = %id, ?step, "a cloud volume has changed on this node");
                if self.log.write(cluster.disk_step([id.clone()], step)).await.is_err() {
                    self.reported = None;
                }
            }
            let is_awaited =
                matches!(disk.phase, DiskPhase::Attaching | DiskPhase::Leaving(_)) && self.reported.is_none();
            let pause = if is_awaited { node.timings.readiness_look } else { node.timings.usage_every };
            let _ = timeout(pause, node.until(|now| own(now).as_ref() != Some(&disk))).await;
        }
        // After a restart the state may be one in which this node doesn't have it yet.
        if self.log.catch_up().await.is_ok() && own(&node.cluster()).is_none() {
            match node.outside.drivers().volumes().unmount_disk(&id).await {
                Ok(()) => return,
                Err(error) => {
                    warn!(volume = %id, error = error_chain(&error), "a volume that has left this node is still mounted");
                }
            }
        }
        sleep(node.timings.transfer_rest).await;
    }

    async fn next_step(
        &mut self,
        cluster: &Cluster,
        disk: &CloudDisk,
    ) -> Result<Option<DiskStep>, VolumeError> {
        let (volumes, is_attaching) =
            (self.node.outside.drivers().volumes(), disk.phase == DiskPhase::Attaching);
        let block = match (disk.phase, &disk.block) {
            (DiskPhase::Leaving(_), _) if cluster.volume_users(&self.id).next().is_none() => {
                return volumes.unmount_disk(&self.id).await.map(|()| Some(DiskStep::Unmounted));
            }
            (DiskPhase::Attaching | DiskPhase::Mounted, Some(block)) => block,
            _ => return Ok(None),
        };
        let grows = disk.usable.is_some_and(|usable| usable < cluster.needed_size(&self.id).min(block.size));
        let wanted = Disk {
            device: block.device.clone().into(),
            epoch: disk.since,
            is_new: disk.usable.is_none(),
            may_replace: is_attaching,
            // A new one may have been formatted before it was enlarged.
            grows_to: (grows || disk.usable.is_none()).then_some(block.size),
        };
        let size = wanted.grows_to.or(disk.usable).filter(|_| is_attaching || grows);
        let is_overdue = self.seen_at.elapsed() >= self.node.timings.disk_appears_within;
        match volumes.mount_disk(&self.id, wanted).await {
            Ok(()) => {
                (self.seen_at, self.reported) = (Instant::now(), None);
                Ok(size
                    .or(disk
                        .trouble
                        .as_ref()
                        .and(disk.usable)
                        .filter(|_| cluster.needed_size(&self.id) <= block.size))
                    .map(DiskStep::Mounted))
            }
            // udev may be making the link anew.
            Err(VolumeError::NoDevice { .. } | VolumeError::DeviceGone) if is_attaching || !is_overdue => {
                Ok(None)
            }
            Err(VolumeError::NoDevice { .. } | VolumeError::DeviceGone) => Ok(Some(DiskStep::Lost)),
            Err(error) => Err(error),
        }
    }

    /// The step that reports a failure, unless it is the last one again.
    fn trouble(&mut self, disk: &CloudDisk, error: &VolumeError) -> Option<DiskStep> {
        let reason =
            cut(format!("{}: {}", self.node.identity.name, error_chain(error)), VOLUME_REASON_CHARS_MAX);
        let news = Some((disk.phase, reason.clone()));
        (std::mem::replace(&mut self.reported, news.clone()) != news).then_some(DiskStep::Trouble(reason))
    }
}
