//! Stops the mirrors of a machine that goes down.

use std::time::Duration;

use mill_drivers_storage::volumes::{MirroredCopies as _, VolumeError};
use mill_drivers_system::error_chain;
use mill_model::VolumeId;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::LocalVolumes;

/// Time for which a secondary waits for primaries that may be shutting down too. Their containers have 10 s to stop by default.
const PRIMARIES_STOP_WITHIN: Duration = Duration::from_secs(20);

const INSPECTION_INTERVAL: Duration = Duration::from_millis(500);

impl LocalVolumes {
    /// Stops the mirrors of a machine that goes down, so that their peers needn't wait for it, and no unmount hangs on a frozen device.
    /// Returns false if a volume's cache couldn't be written. `is_drained` says that the cluster expects this node to go down.
    pub async fn stop_mirrors(&self, is_drained: bool) -> bool {
        let mut is_written = true;
        // A peer disconnects all volumes as soon as the first is released.
        let mut in_sync = vec![];
        for id in self.marked_copies().into_keys() {
            if self.volume(&id).on_mirror("look at", |device, _| device.is_in_sync()).await.unwrap_or(false) {
                in_sync.push(id);
            }
        }
        for id in self.marked_copies().keys() {
            if self.unmount_copy(id).await.is_ok() {
                continue;
            }
            in_sync.retain(|other| other != id);
            if let Err(error) = self.unmount_alone(id).await {
                warn!(volume = %id, error = error_chain(&error), "a volume is stopped with unwritten changes");
                is_written = false;
            }
        }
        for id in self.marked_copies().keys() {
            if let Err(error) = self.release_copy(id).await {
                warn!(volume = %id, error = error_chain(&error), "a volume can't be handed over");
                in_sync.retain(|other| other != id);
            }
        }
        if !is_drained && timeout(PRIMARIES_STOP_WITHIN, self.outlast_primaries(&in_sync)).await.is_err() {
            info!("the other nodes of the mirrors keep running");
        }
        for id in &in_sync {
            let volume = self.volume(id);
            let shut_down = volume.on_mirror("stop", |device, _| device.shut_down());
            if let Err(error) = self.unless_disk_hangs(shut_down).await {
                warn!(volume = %id, error = error_chain(&error), "a mirror is compared in full after the boot");
            }
        }
        for id in self.marked_copies().keys() {
            if let Err(error) = self.stop_copy(id).await {
                warn!(volume = %id, error = error_chain(&error), "a mirror can't be stopped");
            }
        }
        is_written
    }

    /// If all nodes shut down at once, none can let a primary continue alone. Its containers' last writes would hang.
    async fn outlast_primaries(&self, ids: &[VolumeId]) {
        for id in ids {
            let volume = self.volume(id);
            while volume.on_mirror("look at", |device, _| device.has_primary_peer()).await.unwrap_or(false) {
                sleep(INSPECTION_INTERVAL).await;
            }
        }
    }

    /// Writes a frozen volume's cache to this disk only, as when its peer has shut down first. No client hears of those writes, so they
    /// need no permission. The copy is compared in full before the mirror is in sync again.
    async fn unmount_alone(&self, id: &VolumeId) -> Result<(), VolumeError> {
        let parent = self.cgroup_parent.clone();
        let volume = self.volume(id);
        let resume = volume.on_mirror("resume", move |device, _| device.resume_without_users(&parent));
        self.unless_disk_hangs(resume).await?;
        self.unmount_copy(id).await
    }
}
