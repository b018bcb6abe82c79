//! Implements [`ReplacedCopies`] on the node's disk, and frees the space of reclaimable ones.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use mill_drivers_storage::volumes::{
    NewCopy, ReplacedCopies, ReplacedCopy, StandbyCopies as _, VolumeError, Volumes as _, system,
};
use mill_drivers_system::{error_chain, files, host};
use mill_model::limits::DISK_RECLAIM_PERCENT;
use mill_model::volume::FormerRole;
use mill_model::volume::{percent_full, reservable};
use mill_model::{Bytes, Timestamp, VolumeId};
use tokio::sync::MutexGuard;
use tracing::{info, warn};

use super::{LocalVolume, LocalVolumes};
use crate::image::Image;
use crate::{copies, directory, image_file, replaced};

#[async_trait]
impl ReplacedCopies for LocalVolumes {
    async fn keep_replaced(
        &self,
        id: &VolumeId,
        stamp: Option<Timestamp>,
        at: Timestamp,
    ) -> Result<(), VolumeError> {
        let volume = self.volume(id);
        let _turn = volume.turn.lock().await;
        volume.off_thread(move |point| replaced::keep(point, stamp, at)).await
    }

    async fn replaced(&self) -> Result<Vec<ReplacedCopy>, VolumeError> {
        let directory = self.directory.clone();
        files::off_thread(move || replaced::list(&directory)).await.map_err(system("read", &self.directory))
    }

    async fn stage_replaced(&self, source: &ReplacedCopy, copy: NewCopy) -> Result<PathBuf, VolumeError> {
        let volume = self.volume(&source.volume);
        let at = source.replaced_at;
        let turn = volume.turn.lock().await;
        let data = volume.off_thread(move |point| replaced::stage(point, at, copy)).await?;
        if source.size.is_none() {
            return Ok(data);
        }

        // The image may have given its free space back, and a sparse one loses writes on a full disk. That space comes from
        // the present data, and never from deleted data, which the user may want to bring back next.
        if let Some(present) = copy.replaces {
            volume.give_back_free_space(&turn, present).await;
        }
        volume.off_thread(move |point| image_file::fill_holes(&replaced::image(point, at).file)).await?;
        Ok(data)
    }

    async fn remove_replaced(&self, copy: &ReplacedCopy) -> Result<(), VolumeError> {
        let volume = self.volume(&copy.volume);
        let at = copy.replaced_at;
        let _removal = volume.removal.lock().await;
        let turn = volume.turn.lock().await;
        // Deleted data is on the node's own disk, also if a cloud volume has taken its name.
        let point = if copy.reclaimable.is_some() { volume.point.clone() } else { volume.place()? };
        let unreachable = || system("reach", &volume.point);
        let expired =
            files::off_thread(move || replaced::expire(&point, at)).await.map_err(unreachable())??;
        // The volume may be mounted while the files are removed.
        drop(turn);
        files::off_thread(move || copies::remove_all(&expired)).await.map_err(unreachable())?
    }

    async fn keep_deleted(
        &self,
        id: &VolumeId,
        stamp: Option<Timestamp>,
        at: Timestamp,
    ) -> Result<(), VolumeError> {
        let volume = self.volume(id);
        let turn = volume.turn.lock().await;
        volume.give_back_free_space(&turn, stamp).await;
        let keep = move |point: &Path| {
            if !point.parent().is_some_and(Path::exists) {
                return Ok(());
            }
            copies::remove_snapshots(point)?;
            copies::claim(point, stamp)?;
            directory::keep_old_files(point, at)?;
            replaced::keep_deleted(point, stamp, at)?;
            directory::remove_marker(point)
        };
        let kept = volume.off_thread(keep).await;
        drop(turn);

        match kept {
            // Deleting a volume is a way out of a full disk.
            Err(VolumeError::System { source, .. }) if source.kind() == ErrorKind::StorageFull => {
                warn!(volume = %id, "the disk is too full to keep a deleted volume");
                volume.off_thread(replaced::remove_all).await?;
                self.remove(id, stamp).await
            }
            kept => kept.map(|()| self.forget(id)),
        }
    }

    async fn keep_standby(&self, id: &VolumeId, stamp: Timestamp, at: Timestamp) -> Result<(), VolumeError> {
        if let Err(error) = self.keep_last_sync(id, stamp, at).await {
            warn!(volume = %id, error = error_chain(&error), "a dropped standby copy can't be kept");
        }
        self.discard_standby(id, stamp).await
    }

    async fn keep_reclaimable(
        &self,
        id: &VolumeId,
        stamp: Option<Timestamp>,
        at: Timestamp,
        source: FormerRole,
    ) -> Result<(), VolumeError> {
        let volume = self.volume(id);
        let turn = volume.turn.lock().await;
        let kept = volume.off_thread(move |point| replaced::keep_reclaimable(point, stamp, at, source)).await;
        drop(turn);

        match kept {
            // The new copy waits for this step, and needs the space.
            Err(VolumeError::System { source, .. }) if source.kind() == ErrorKind::StorageFull => {
                self.discard(id, stamp).await
            }
            kept => kept,
        }
    }

    async fn next_to_reclaim(&self) -> Option<ReplacedCopy> {
        let disk = self.measure_disk().await?;
        if percent_full(Bytes(disk.size.0.saturating_sub(disk.free.0)), disk.free) < DISK_RECLAIM_PERCENT {
            return None;
        }
        let copies = self.reclaimable(&disk).await;
        if is_negligible(copies.iter().map(bytes).sum(), &disk) {
            return None;
        }
        copies.into_iter().next()
    }
}

impl LocalVolumes {
    /// Removes reclaimable copies until this much can be reserved. Removes none if all of them wouldn't be enough.
    /// The caller must hold no volume's turn.
    pub(super) async fn make_room(&self, needed: Bytes) {
        let Some(disk) = self.measure_disk().await else { return };
        let mut lacking = needed.0.saturating_sub(reservable(disk.free, disk.size).0);
        if lacking == 0 {
            return;
        }
        let copies = self.reclaimable(&disk).await;
        if copies.iter().map(bytes).sum::<u64>() < lacking {
            return;
        }

        for copy in &copies {
            match self.remove_replaced(copy).await {
                Ok(()) => {
                    info!(volume = %copy.volume, "removed deleted data early, because its space is needed");
                    lacking = lacking.saturating_sub(bytes(copy));
                }
                Err(error) => {
                    warn!(volume = %copy.volume, error = error_chain(&error), "deleted data can't be removed");
                }
            }
            if lacking == 0 {
                return;
            }
        }
    }

    /// Makes room for the part of an image that isn't reserved yet. An incoming copy with this stamp is that image.
    pub(super) async fn make_room_for_image(&self, id: &VolumeId, stamp: Option<Timestamp>, size: Bytes) {
        let measure = move |point: &Path| {
            let mut data = point.to_owned();
            if copies::is_incoming(point, stamp)? {
                data = copies::source_of(point, &copies::beside(point, "incoming", stamp))?.join("data");
            }
            Ok(Image::at(&data).file.metadata().map_or(0, |file| files::disk_bytes(&file)))
        };
        if let Ok(reserved) = self.volume(id).off_thread(measure).await {
            self.make_room(Bytes(size.0.saturating_sub(reserved))).await;
        }
    }

    async fn keep_last_sync(
        &self,
        id: &VolumeId,
        stamp: Timestamp,
        at: Timestamp,
    ) -> Result<(), VolumeError> {
        let volume = self.volume(id);
        let find = move |point: &Path| {
            let image = Image::at(&copies::beside(point, "incoming", Some(stamp)).join("data"));
            let size = image.status().and_then(|status| status.size);
            Ok(copies::is_incoming(point, Some(stamp))?.then_some(NewCopy::new(stamp, size)))
        };
        let Some(copy) = volume.off_thread(find).await? else { return Ok(()) };

        // Opening it completes a sync that was being applied.
        let standby = self.open_standby(id, copy, None).await?;
        if standby.synced().is_none() {
            return Ok(());
        }
        let _turn = volume.turn.lock().await;
        volume.off_thread(move |point| replaced::keep_standby(point, stamp, at)).await
    }

    /// Lists the copies in the order of their removal: second copies before the only ones, then the oldest first, but tiny ones last.
    async fn reclaimable(&self, disk: &host::Disk) -> Vec<ReplacedCopy> {
        let mut copies = self.replaced().await.unwrap_or_default();
        copies.retain(|copy| copy.reclaimable.is_some());
        copies.sort_by_key(|copy| (is_negligible(bytes(copy), disk), !copy.is_standby));
        copies
    }

    async fn measure_disk(&self) -> Option<host::Disk> {
        let directory = self.directory.clone();
        files::off_thread(move || host::disk(&directory)).await.ok()?
    }
}

impl LocalVolume {
    /// Frees the space that a revert with this stamp has reserved, because the present data needs it again.
    pub(super) async fn release_staged_image(
        &self,
        _turn: &MutexGuard<'_, ()>,
        stamp: Timestamp,
    ) -> Result<(), VolumeError> {
        let find = move |point: &Path| {
            let incoming = copies::beside(point, "incoming", Some(stamp));
            let source = copies::source_of(point, &incoming)?;
            let data = source.join("data");
            if source == incoming || !Image::at(&data).exists()? {
                return Ok(None);
            }
            std::fs::create_dir_all(&data).map_err(system("create", &data))?;
            Ok(Some(Image::at(&data)))
        };
        let Some(image) = self.off_thread(find).await? else { return Ok(()) };

        image.mount(None, false, &self.timings).await?;
        let trimmed = image.trim().await;
        self.off_thread(move |_| image.release()).await.and(trimmed)
    }
}

fn bytes(copy: &ReplacedCopy) -> u64 {
    copy.reclaimable.unwrap_or_default().0
}

/// Returns true if freeing this much wouldn't even change the disk's use by one percent.
const fn is_negligible(bytes: u64, disk: &host::Disk) -> bool {
    bytes < disk.size.0 / 100
}
