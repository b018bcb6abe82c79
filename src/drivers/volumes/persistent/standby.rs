//! Implements [`StandbyCopies`] on the node's disk.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use mill_drivers_storage::tree::sync::ChangeLog;
use mill_drivers_storage::volumes::{
    MountedVolume, NewCopy, StandbyCopies, StandbyCopy, StandbySpace, VolumeError, Volumes as _, system,
};
use mill_drivers_system::files;
use mill_model::volume::{SyncMark, SyncNumber};
use mill_model::{Timestamp, VolumeId};

use super::{LocalVolumes, has};
use crate::image::Image;
use crate::image_file::sync_parent;
use crate::{copies, stamp};

const DIVERGED: &str = "before-failover";

/// Times that a full copy grows by a quarter while it is opened. Together they more than double it.
const GROWTHS_MAX: usize = 4;

#[async_trait]
impl StandbyCopies for LocalVolumes {
    async fn open_standby(
        &self,
        id: &VolumeId,
        copy: NewCopy,
        committed: Option<u64>,
    ) -> Result<StandbyCopy, VolumeError> {
        let lock = self.standby_locks.take(&id.to_string()).await;
        let volumes = self.clone();
        let id = id.clone();
        let open = async move {
            // Otherwise the record of the last sync would vouch for an empty copy.
            if volumes.volume(&id).off_thread(move |point| has_lost_files(point, copy)).await? {
                volumes.discard_incoming(&id, copy.stamp).await?;
            }
            let data = volumes.stage(&id, copy).await?;
            let directory = data.parent().unwrap_or(&data).to_owned();
            let image = Image::at(&data);
            let space = match copy.size {
                Some(_) => StandbySpace::Own { enlarge: |data| Image::at(data).grow_by_a_quarter() },
                None => StandbySpace::NodeDisk,
            };
            let mut standby = StandbyCopy::new(directory.clone(), data.clone(), space, lock);
            let mut growths = 0;
            loop {
                if copy.size.is_some() {
                    image.mount(copy.size, false, &volumes.timings).await?;
                }
                let settle = files::off_thread(move || (standby.settle(committed), standby));
                match settle.await.map_err(system("reach", &directory))? {
                    (Err(_), back) if image.grows() && growths < GROWTHS_MAX => standby = back,
                    (settled, back) => return settled.map(|()| back).map_err(system("update", &directory)),
                }
                growths += 1;
            }
        };
        self.detached(open).await
    }

    async fn discard_standby(&self, id: &VolumeId, stamp: Timestamp) -> Result<(), VolumeError> {
        let _lock = self.standby_locks.take(&id.to_string()).await;
        self.discard_incoming(id, stamp).await
    }

    async fn open_for_sync(
        &self,
        id: &VolumeId,
        stamp: Option<Timestamp>,
        was_synced: bool,
    ) -> Result<MountedVolume, VolumeError> {
        let mounted = self.open(id, stamp).await?;
        let mark = move |point: &Path| match stamp::read_sync_mark(point)? {
            SyncMark::Absent if was_synced => Err(VolumeError::Recreated),
            SyncMark::Absent => stamp::mark_as_synced(point, None),
            SyncMark::Unnumbered | SyncMark::Numbered(_) => Ok(()),
        };
        self.volume(id).off_thread(mark).await.map(|()| mounted)
    }

    async fn sync_mark(&self, id: &VolumeId, _: Option<Timestamp>) -> Result<SyncMark, VolumeError> {
        self.volume(id).off_thread(stamp::read_sync_mark).await
    }

    async fn mark_sync(
        &self,
        id: &VolumeId,
        stamp: Option<Timestamp>,
        number: SyncNumber,
    ) -> Result<(), VolumeError> {
        let mark = move |point: &Path| {
            if !stamp::matches(point, stamp)? {
                return Err(VolumeError::NoData);
            }
            stamp::mark_as_synced(point, Some(number))
        };
        self.volume(id).off_thread(mark).await
    }

    fn temporary_log(&self) -> io::Result<ChangeLog> {
        tempfile::tempfile_in(&self.directory).map(ChangeLog::new)
    }

    async fn keep_diverged(
        &self,
        id: &VolumeId,
        stamp: Option<Timestamp>,
        at: Timestamp,
    ) -> Result<(), VolumeError> {
        let volume = self.volume(id);
        let _turn = volume.turn.lock().await;
        let keep = move |point: &Path| {
            // It may be a copy that no container has mounted yet.
            if has(point, stamp)? {
                copies::claim(point, stamp)?;
            }
            copies::retire(point, stamp)?;
            let retired = copies::beside(point, "retired", stamp);
            match fs::rename(&retired, copies::beside(point, DIVERGED, Some(at))) {
                Ok(()) => sync_parent(point)?,
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(system("rename", &retired)(error)),
            }
            copies::remove_snapshots(point)
        };
        volume.off_thread(keep).await
    }

    async fn diverged(&self) -> Vec<(VolumeId, PathBuf)> {
        let directory = self.directory.clone();
        let list = move || super::with_extension(&directory, |it| it.starts_with(DIVERGED)).collect();
        files::off_thread(list).await.unwrap_or_default()
    }
}

/// Returns true if a copy has had a sync, and its image or the directory of its files was deleted since.
fn has_lost_files(point: &Path, copy: NewCopy) -> Result<bool, VolumeError> {
    let directory = copies::beside(point, "incoming", Some(copy.stamp));
    let data = directory.join("data");
    let content = if copy.size.is_some() { Image::at(&data).file } else { data };
    let exists = |path: &Path| path.try_exists().map_err(system("look at", path));
    Ok(exists(&directory.join(StandbyCopy::SYNCED_FILE))? && !exists(&content)?)
}
