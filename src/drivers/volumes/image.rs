//! A persistent volume with a size: ext4 in a file of that size, mounted through a loop device. Where the kernel has
//! device-mapper, a [`MappedImage`] lies between the two.
//!
//! # Why
//! - **The whole size is reserved.** A sparse file on a full disk would give a database I/O errors instead of "no space left".
//! - **The file has its name only once it is formatted.** A crash leaves no half-made volume behind, and a volume with data
//!   is never formatted again.
//! - **`VOLUME.grows` lies beside it while it is enlarged**, with the former size. After a crash the next mount finds that mark
//!   and ends the work.
//! - **It stays mounted** after its container has ended. A container that still holds it open can't be cut off, and the next
//!   one starts sooner.
//! - **It is checked only while no loop device has it.** A container keeps its own mount when the node's is gone, and e2fsck
//!   wouldn't notice that.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use mill_drivers_storage::volumes::{VolumeError, VolumeStatus, system};
use mill_drivers_system::{error_chain, files};
use mill_model::{Bytes, Timings, limits};
use rustix::io::Errno;
use rustix::mount::UnmountFlags;
use tracing::{info, warn};

use super::block::{OpenDevice, has_large_sectors};
use super::image_file::{self, file_system_size, reserve, sync_parent};
use super::loopback::{is_mounted, remove_lost_and_found};
use super::mapped_image::{self, MappedImage};
use super::mirror::{self, Mark};
use super::programs::{enlarge, rewrite, run};

/// After an error the kernel stops writing, so that the damage doesn't spread.
const MOUNT_OPTIONS: &str = "loop,nodev,nosuid,errors=remount-ro";

/// The layout that mke2fs gives to file systems below 512 MB, with the smallest of their journals.
const DENSE_OPTIONS: [&str; 6] = ["-b", "1024", "-i", "4096", "-J", "size=1"];

/// Blocks of [`image_file::LARGE_BLOCK_BYTES`].
const LARGE_BLOCK_OPTIONS: [&str; 2] = ["-b", "4096"];

/// The image that is mounted at a directory, and lies beside it.
#[derive(Debug, Clone)]
pub(super) struct Image {
    pub(super) file: PathBuf,
    point: PathBuf,
    growth_mark: PathBuf,
}

impl Image {
    pub(super) fn at(point: &Path) -> Self {
        Self {
            file: image_file::path(point),
            point: point.to_owned(),
            growth_mark: point.with_extension("grows"),
        }
    }

    pub(super) fn exists(&self) -> Result<bool, VolumeError> {
        self.file.try_exists().map_err(system("look at", &self.file))
    }

    pub(super) async fn create(&self, size: Bytes, is_dense: bool) -> Result<(), VolumeError> {
        let least = Bytes(limits::SCRATCH_BYTES_MIN);
        if size < least {
            return Err(VolumeError::TooSmall { size, least });
        }
        let fresh = self.file.with_extension("new");
        // A program of an earlier daemon may still write to the old one.
        files::remove(&fresh).map_err(system("remove", &fresh))?;
        let file = image_file::create(&fresh)?;
        let made = async {
            reserve(&fresh, size)?;
            // No blocks are kept for root. Discarding would give the reserved room back.
            let mut options = vec!["-q", "-F", "-m", "0", "-E", "nodiscard"];
            if is_dense {
                options.extend(DENSE_OPTIONS);
            } else if has_large_sectors(&fresh) {
                options.extend(LARGE_BLOCK_OPTIONS);
            }
            run("mkfs.ext4", &options, &[&fresh]).await
        };
        made.await.inspect_err(|_| drop(std::fs::remove_file(&fresh)))?;
        file.sync_all().map_err(system("write", &fresh))?;
        std::fs::rename(&fresh, &self.file).map_err(system("name", &self.file))?;
        sync_parent(&self.file)
    }

    /// Creates its file without any content, for a mirror to fill.
    pub(super) fn create_empty(&self) -> Result<(), VolumeError> {
        image_file::create(&self.file).map(drop)
    }

    /// Has it mounted, repaired and at least this large, as far as its other users allow. It isn't unmounted while `is_awaited`,
    /// because a container that is being started would get the bare directory.
    pub(super) async fn mount(
        &self,
        size: Option<Bytes>,
        is_awaited: bool,
        timings: &Timings,
    ) -> Result<(), VolumeError> {
        let mirror =
            self.off_thread("find the mirror of", |image| mirror::device_to_mount(&image.point)).await?;
        // A mirror enlarges its image itself.
        if let (Some(size), None) = (size, &mirror) {
            self.begin_growth(size)?;
        }
        let mut is_damaged = false;
        if is_mounted(&self.point)? {
            if self.grows()
                && let Err(error) = self.grow_mounted().await
            {
                info!(image = %self.file.display(), error = error_chain(&error), "a volume can't grow while it is mounted");
            }
            is_damaged = self.is_damaged();
            if !(is_damaged || self.grows()) || is_awaited {
                return Ok(());
            }
            let image = self.clone();
            if let Err(error) =
                files::off_thread(move || image.unmount()).await.map_err(system("reach", &self.point))?
            {
                warn!(error = error_chain(&error), "a volume is repaired or enlarged at a later start");
                return Ok(());
            }
        }
        self.off_thread("release the device of", |image| mapped_image::release(&image.file)).await?;
        if let Some(device) = mirror {
            return self.mount_mirrored(device, is_damaged).await;
        }
        let is_attached = self.is_attached(timings).await?;
        if is_attached {
            warn!(image = %self.file.display(), "a volume is in use, and is checked or enlarged at a later start");
        } else {
            self.check_and_grow(&self.file, is_damaged).await?;
        }

        if !self.off_thread("mount", move |image| image.mount_mapped(is_attached)).await? {
            // This reuses the loop device of a container that still has the volume.
            run("mount", &["-t", "ext4", "-o", MOUNT_OPTIONS], &[&self.file, &self.point]).await?;
        }
        remove_lost_and_found(&self.point)
    }

    /// Unmounts it if an earlier version has mounted it without device-mapper, so that the next mount can use that.
    pub(super) fn unmount_unless_mapped(&self) {
        let is_on_loop_device = self.file.exists()
            && is_mounted(&self.point).unwrap_or(false)
            && self.device().is_ok_and(|name| name.to_string_lossy().starts_with("loop"));
        if is_on_loop_device
            && mapped_image::is_supported()
            && let Err(error) = self.unmount()
        {
            warn!(error = error_chain(&error), "a volume can have snapshots only after a later start");
        }
    }

    pub(super) fn unmount(&self) -> Result<(), VolumeError> {
        let mapped = MappedImage::find(&self.file).ok().flatten();
        match rustix::mount::unmount(&self.point, UnmountFlags::empty()) {
            Ok(()) | Err(Errno::INVAL | Errno::NOENT) => {}
            Err(errno) => return Err(system("unmount", &self.point)(errno.into())),
        }
        if let Some(mapped) = mapped {
            // A container may still have it. Then the kernel removes it when that ends.
            let _ = mapped.remove();
        }
        Ok(())
    }

    /// Unmounts it, and forgets its mirror and an enlargement that was begun. Its file is the caller's to remove or rename.
    pub(super) fn release(&self) -> Result<(), VolumeError> {
        mirror::forget(&self.point).map_err(system("release", &self.file))?;
        self.unmount()?;
        mapped_image::release(&self.file).map_err(system("release the device of", &self.file))?;
        files::remove(&self.growth_mark).map_err(system("remove", &self.growth_mark))
    }

    /// Returns its size, and its use if it is mounted. `None` if there is no image.
    pub(super) fn status(&self) -> Option<VolumeStatus> {
        let length = std::fs::metadata(&self.file).ok()?.len();
        let former = std::fs::read_to_string(&self.growth_mark).ok().and_then(|text| text.parse().ok());
        Some(self.usage(Some(Bytes(former.unwrap_or(length)))))
    }

    /// Returns the use of the file system that is mounted at its directory.
    pub(super) fn usage(&self, size: Option<Bytes>) -> VolumeStatus {
        let mut status = VolumeStatus { size, ..VolumeStatus::default() };
        if is_mounted(&self.point).unwrap_or(false)
            && let Ok(disk) = rustix::fs::statvfs(&self.point)
        {
            status.used = Some(Bytes(disk.f_blocks.saturating_sub(disk.f_bfree) * disk.f_frsize));
            // Without a free inode no file can be made.
            status.free = Some(Bytes(if disk.f_ffree == 0 { 0 } else { disk.f_bavail * disk.f_frsize }));
            status.inodes_percent = disk.f_files.saturating_sub(disk.f_ffree) * 100 / disk.f_files.max(1);
            status.is_damaged = self.is_damaged();
        }
        status
    }

    /// Gives the free blocks of the mounted file system back to the node's disk.
    pub(super) async fn trim(&self) -> Result<(), VolumeError> {
        // A killed daemon may have left the device as a snapshot's origin, which doesn't pass discards on.
        let reset = |image: &Self| MappedImage::find(&image.file)?.map_or(Ok(()), |it| it.remove_snapshot());
        self.off_thread("remove the snapshot of", reset).await?;
        // Blocks of deleted files are free once the journal is committed.
        run("sync", &["--file-system"], &[&self.point]).await?;
        // ext4 skips the groups that it has trimmed before, unless the minimum has fallen since (`ext4_trim_all_free`).
        for minimum in ["1M", "0"] {
            run("fstrim", &["--minimum", minimum], &[&self.point]).await?;
        }
        Ok(())
    }

    /// The space that [`Self::trim`] would give back. If it isn't mounted, that may be all of it.
    pub(super) fn spare_bytes(&self) -> u64 {
        let Ok(file) = std::fs::metadata(&self.file) else { return 0 };
        let used = self.usage(None).free.map_or(0, |free| file.len().saturating_sub(free.0));
        files::disk_bytes(&file).saturating_sub(used)
    }

    pub(super) fn length(&self) -> Result<Bytes, VolumeError> {
        Ok(Bytes(std::fs::metadata(&self.file).map_err(system("look at", &self.file))?.len()))
    }

    pub(super) fn grows(&self) -> bool {
        self.growth_mark.exists()
    }

    /// Enlarges it at its next mount, if the disk has the space.
    pub(super) fn grow_by_a_quarter(&self) {
        let grow = || self.begin_growth(Bytes(self.length()?.0 / 4 * 5));
        if !self.grows()
            && let Err(error) = grow()
        {
            warn!(error = error_chain(&error), "a full copy of a volume can't be enlarged");
        }
    }

    /// Lengthens the file if it is shorter, and leaves the mark that its file system has to follow.
    pub(super) fn begin_growth(&self, size: Bytes) -> Result<(), VolumeError> {
        let (before, was_marked) = (self.length()?, self.grows());
        if size <= before {
            return Ok(());
        }
        if !was_marked {
            files::replace(&self.growth_mark, &[before.0.to_string().as_bytes()])
                .map_err(system("write", &self.growth_mark))?;
        }
        self.lengthen(size).inspect_err(|_| {
            if !was_marked && self.length().is_ok_and(|length| length == before) {
                let _ = std::fs::remove_file(&self.growth_mark);
            }
        })
    }

    /// Reserves space for a longer file, or leaves its length as it is.
    pub(super) fn lengthen(&self, size: Bytes) -> Result<(), VolumeError> {
        let before = self.length()?;
        if size <= before {
            return Ok(());
        }
        reserve(&self.file, size).inspect_err(|_| {
            let _ = File::options().write(true).open(&self.file).and_then(|file| file.set_len(before.0));
        })?;
        files::sync(&self.file).map_err(system("write", &self.file))
    }

    /// Leaves that mark if the file system is smaller than the file. A mirror's two nodes lengthen their files without one.
    pub(super) fn mark_if_longer(&self) -> Result<(), VolumeError> {
        let (size, block) = file_system_size(&self.file).map_err(system("read", &self.file))?;
        // resize2fs leaves out a last block group that is too short for its own tables. A group has eight blocks for each byte of one.
        let rest_max = block * block;
        if self.grows() || size.0.saturating_add(rest_max) >= self.length()?.0 {
            return Ok(());
        }
        files::replace(&self.growth_mark, &[size.0.to_string().as_bytes()])
            .map_err(system("write", &self.growth_mark))
    }

    /// The kernel does this only for a caller with `CAP_SYS_RESOURCE` (`ext4_resize_begin` in fs/ext4/resize.c).
    pub(super) async fn grow_mounted(&self) -> Result<(), VolumeError> {
        let device =
            Path::new("/dev").join(self.device().map_err(system("find the device of", &self.point))?);
        let update = |image: &Self| MappedImage::find(&image.file)?.map(|it| it.update_size()).transpose();
        let is_mirrored = Mark::read(&self.point).is_ok_and(|mark| mark.is_some());
        if !is_mirrored && self.off_thread("enlarge the device of", update).await?.is_none() {
            run("losetup", &["--set-capacity"], &[&device]).await?;
        }
        run("resize2fs", &[], &[&device]).await?;
        files::remove(&self.growth_mark).map_err(system("remove", &self.growth_mark))
    }

    /// Mounts the device of its mirror, through which all writes must go.
    async fn mount_mirrored(&self, device: OpenDevice, is_damaged: bool) -> Result<(), VolumeError> {
        if self.off_thread("look at", |image| MappedImage::find(&image.file)).await?.is_none() {
            self.check_and_grow(&device.path, is_damaged).await?;
        }
        let mount = move |image: &Self| match MappedImage::find(&image.file)? {
            Some(mapped) => mapped.mount(&image.point),
            None => MappedImage::create_on(&image.file, &device.file)?.mount(&image.point),
        };
        self.off_thread("mount", mount).await?;
        remove_lost_and_found(&self.point)
    }

    /// `content` is its file, or a device with the same content.
    async fn check_and_grow(&self, content: &Path, is_damaged: bool) -> Result<(), VolumeError> {
        // Without `-f` it takes no time unless the kernel has noted errors.
        let options: &[&str] = if is_damaged { &["-f", "-p"] } else { &["-p"] };
        rewrite("e2fsck", options, content).await?;
        if self.grows() {
            let length = self.length()?;
            enlarge(content).await?;
            // It cuts off a rest that is too short for a block group, and the next mount would enlarge it again.
            let file = File::options().write(true).open(&self.file);
            file.and_then(|file| file.set_len(length.0)).map_err(system("size", &self.file))?;
            files::remove(&self.growth_mark).map_err(system("remove", &self.growth_mark))?;
        }
        Ok(())
    }

    /// Mounts it through device-mapper. Returns false if it has to be mounted from a loop device instead.
    fn mount_mapped(&self, is_attached: bool) -> io::Result<bool> {
        if let Some(mapped) = MappedImage::find(&self.file)? {
            return mapped.mount(&self.point).map(|()| true);
        }
        if is_attached || !mapped_image::is_supported() {
            return Ok(false);
        }

        let mounted = MappedImage::create(&self.file).and_then(|mapped| {
            let result = mapped.mount(&self.point);
            if result.is_err() {
                mapped.remove()?;
            }
            result
        });
        if let Err(error) = &mounted {
            warn!(image = %self.file.display(), %error, "device-mapper failed, so a volume can't have snapshots");
        }
        Ok(mounted.is_ok())
    }

    async fn off_thread<T: Send + 'static>(
        &self,
        doing: &'static str,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> Result<T, VolumeError> {
        let image = self.clone();
        files::off_thread(move || work(&image)).await.flatten().map_err(system(doing, &self.file))
    }

    pub(super) async fn is_attached(&self, timings: &Timings) -> Result<bool, VolumeError> {
        let mut pauses = timings.loop_detach_pauses.into_iter();
        while !run("losetup", &["--associated"], &[&self.file]).await?.is_empty() {
            let Some(pause) = pauses.next() else { return Ok(true) };
            tokio::time::sleep(pause).await;
        }
        Ok(false)
    }

    /// Returns true if the kernel has met an error in the mounted file system.
    pub(super) fn is_damaged(&self) -> bool {
        let count =
            |device| std::fs::read_to_string(Path::new("/sys/fs/ext4").join(device).join("errors_count"));
        self.device().and_then(count).is_ok_and(|count| count.trim() != "0")
    }

    /// The name of the device that is mounted: `dm-3` or `loop3`.
    pub(super) fn device(&self) -> io::Result<PathBuf> {
        let number = std::fs::metadata(&self.point)?.dev();
        let (major, minor) = (rustix::fs::major(number), rustix::fs::minor(number));
        let device = std::fs::read_link(format!("/sys/dev/block/{major}:{minor}"))?;
        Ok(device.file_name().unwrap_or_default().into())
    }
}
