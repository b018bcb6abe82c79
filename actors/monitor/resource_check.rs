//! Warns before this node runs out of a resource, and when its updates need a reboot.
//!
//! The space of the disks for the data directory and for volumes has its own warnings, in [`super::usage`].

use std::sync::Arc;
use std::time::Duration;

use mill_api::status::Alarm;
use mill_drivers_telemetry::gauges::{Gauge, Place, Resource};
use mill_model::NodeName;
use mill_model::limits::{DISK_FILLING_PERCENT, DISK_FULL_PERCENT};
use mill_views::warnings::Warning;
use tokio::time::sleep;

use super::observer::Observer;
use crate::kit::{Job, JobResult};

/// A leak takes hours to reach a limit, and a check reads a dozen small files.
const INTERVAL: Duration = Duration::from_secs(15);

/// Databases and the JVM take most of a node's memory by design. Below a twentieth, the kernel has no cache left to give up.
const MEMORY_LOW_PERCENT: u64 = 95;

pub(super) struct ResourceCheck {
    observer: Arc<Observer>,
}

impl ResourceCheck {
    pub(super) const fn new(observer: Arc<Observer>) -> Self {
        Self { observer }
    }
}

impl Job for ResourceCheck {
    type Work = ();

    async fn next(&mut self) {
        sleep(INTERVAL).await;
    }

    async fn run(&mut self, (): ()) -> JobResult {
        let drivers = self.observer.backend.drivers();
        let mut places = vec![Place::DataDirectory, Place::Volumes, Place::PushedImages];
        places.extend(drivers.images.disk().await.map(|disk| Place::Path(disk.path)));
        let mut gauges = drivers.gauges.read().await;
        gauges.extend(drivers.gauges.disks(places).await);

        let node = self.observer.node_name();
        let mut warnings: Vec<Warning> = gauges.iter().filter_map(|gauge| warning(&node, gauge)).collect();
        if let Some(marker) = drivers.gauges.reboot_marker().await {
            warnings.push(Warning::new(Alarm::Reboot, &node, format!(": {node} has {}", marker.display())));
        }
        let summary = format!("warnings: {}", warnings.len());
        self.observer.records.resources.send_replace(warnings);
        Ok(summary)
    }
}

fn warning(node: &NodeName, gauge: &Gauge) -> Option<Warning> {
    let (threshold, setting) = match gauge.resource {
        Resource::DiskSpace(Place::DataDirectory | Place::Volumes, _) => return None,
        Resource::DiskSpace(..) | Resource::Inodes(_) => (DISK_FILLING_PERCENT, None),
        Resource::Memory => (MEMORY_LOW_PERCENT, None),
        Resource::Threads => (DISK_FILLING_PERCENT, Some("`kernel.pid_max` and `kernel.threads-max`")),
        Resource::OpenFiles => (DISK_FILLING_PERCENT, Some("`fs.file-max`")),
        Resource::DaemonFiles => (DISK_FILLING_PERCENT, Some("`LimitNOFILE` of mill.service")),
        Resource::TrackedConnections => (DISK_FILLING_PERCENT, Some("`net.netfilter.nf_conntrack_max`")),
        Resource::Neighbours => (DISK_FILLING_PERCENT, Some("`net.ipv4.neigh.default.gc_thresh3`")),
    };
    let (resource, percent) = (&gauge.resource, gauge.percent());
    if percent < threshold {
        return None;
    }
    let limit =
        setting.map(|name| format!("; the limit of {} is set by {name}", gauge.limit)).unwrap_or_default();
    let detail = format!(": {node} has used {percent} % of its {resource}{limit}");
    let is_urgent = percent >= DISK_FULL_PERCENT && *resource != Resource::Memory;
    Some(Warning { is_urgent, ..Warning::new(Alarm::Exhaustion, &format!("{resource} of {node}"), detail) })
}
