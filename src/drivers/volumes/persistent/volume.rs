//! Mounts one volume, and orders the changes of its files.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mill_drivers_storage::volumes::{MountedVolume, StartCounter, VolumeError, system};
use mill_drivers_system::error_chain;
use mill_drivers_system::files::{self, Measurement};
use mill_model::{Bytes, Timestamp, Timings};
use tracing::warn;

use super::has;
use crate::disk::DiskPoint;
use crate::image::Image;
use crate::image_file::sync_parent;
use crate::{copies, stamp};

#[derive(Debug, Default)]
pub(super) struct LocalVolume {
    pub(super) point: PathBuf,
    pub(super) timings: Arc<Timings>,
    /// Held by each change of its files.
    pub(super) turn: tokio::sync::Mutex<()>,
    /// Held by each change of its mirror, before `turn`.
    pub(super) mirror_turn: Arc<tokio::sync::Mutex<()>>,
    /// Held while one of its replaced copies is removed.
    pub(super) removal: tokio::sync::Mutex<()>,
    /// Cloned for each container that is being started with it.
    starts: Arc<()>,
    pub(super) writer_starts: StartCounter,
    /// True once the snapshots of an earlier daemon are removed. Each backup opens its volume before it takes one.
    is_swept: AtomicBool,
    pub(super) used: Measurement<Option<Bytes>>,
}

impl LocalVolume {
    pub(super) fn new(point: PathBuf, timings: Arc<Timings>) -> Self {
        Self { point, timings, ..Self::default() }
    }

    /// Returns true if a container is being started with it, or its files are being read.
    pub(super) fn is_awaited(&self) -> bool {
        Arc::strong_count(&self.starts) > 1
    }

    pub(super) fn is_on_disk(&self) -> bool {
        DiskPoint::beside(&self.point)
            .0
            .symlink_metadata()
            .map_or_else(|error| error.kind() != io::ErrorKind::NotFound, |_| true)
    }

    pub(super) async fn sweep(&self) -> Result<(), VolumeError> {
        if self.is_swept.swap(true, Ordering::Relaxed) {
            return Ok(());
        }
        self.off_thread(copies::remove_snapshots).await
    }

    /// The directory of its files.
    pub(super) fn place(&self) -> Result<PathBuf, VolumeError> {
        if self.is_on_disk() { DiskPoint::beside(&self.point).data() } else { Ok(self.point.clone()) }
    }

    pub(super) async fn mount(
        &self,
        _turn: &tokio::sync::MutexGuard<'_, ()>,
        stamp: Option<Timestamp>,
        size: Option<Bytes>,
    ) -> Result<MountedVolume, VolumeError> {
        let has_files = self.off_thread(move |point| {
            let project = point.parent().unwrap_or(point);
            std::fs::create_dir_all(project).map_err(system("create", project))?;
            copies::claim(point, stamp)?;
            if !point.exists() {
                crate::mirror::spare_directory::create_mount_point(point).map_err(system("create", point))?;
                sync_parent(point)?;
            }
            Ok(!Image::at(point).exists()? && stamp::has_files(point)?)
        });
        let (has_files, point) = (has_files.await?, self.place()?);
        let image = Image::at(&point);
        if let Some(size) = size
            && !has_files
            && !image.exists()?
        {
            // Without its empty directory it doesn't pass for a volume without a size.
            image.create(size, false).await.inspect_err(|_| drop(std::fs::remove_dir(&point)))?;
        }
        if image.exists()? {
            image.mount(size, self.is_awaited(), &self.timings).await?;
        }
        Ok(MountedVolume::new(point, Arc::clone(&self.starts)))
    }

    /// Lets a new copy have the reserved space that the present data doesn't use. [`Volumes::keep_room`] reserves it again if the
    /// copy is discarded.
    pub(super) async fn give_back_free_space(
        &self,
        turn: &tokio::sync::MutexGuard<'_, ()>,
        stamp: Option<Timestamp>,
    ) {
        let trim = async {
            if self.off_thread(move |point| Ok(has(point, stamp)? && Image::at(point).exists()?)).await? {
                let mounted = self.mount(turn, stamp, None).await?;
                Image::at(&mounted.path).trim().await?;
            }
            Ok::<_, VolumeError>(())
        };
        if let Err(error) = trim.await {
            warn!(error = error_chain(&error), "a volume's free space can't be given to its new copy");
        }
    }

    /// Works with its directory on another thread: to unmount is to write what isn't on disk yet.
    pub(super) async fn off_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Path) -> Result<T, VolumeError> + Send + 'static,
    ) -> Result<T, VolumeError> {
        let point = self.place()?;
        files::off_thread(move || work(&point)).await.map_err(system("reach", &self.point))?
    }
}
