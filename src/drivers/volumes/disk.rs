//! The device of a cloud volume: ext4, mounted at `VOLUME.disk`. The volume is the directory `data` in it, with its stamp and its
//! copies beside it, as a volume without a size has them on the node's disk.
//!
//! # Why
//! - **A device is formatted only if it is new and blank.** Either fact alone could be wrong: a node's state may be old, and a
//!   superblock may be wiped. mke2fs writes the superblock last, so one that was interrupted leaves the device blank.
//! - **The file `epoch` is a fencing token.** A node whose state is old can't hand the volume to a container that has lost it.
//! - **Mount points can't tell whether a device is in use**, since containers have mounts of their own. An exclusive open(2) can.

use std::fs::File;
use std::io::{self, Read as _, Seek as _};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use mill_drivers_storage::volumes::{Disk, VolumeError, VolumeStatus, system};
use mill_drivers_system::{error_chain, files, mounts};
use mill_model::Bytes;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::mount::UnmountFlags;
use tracing::info;

use super::foreign;
use super::image::Image;
use super::programs::{enlarge, rewrite, run};

pub(super) const EXTENSION: &str = "disk";

/// After an error the kernel stops writing, so that the damage doesn't spread.
const MOUNT_OPTIONS: &str = "nodev,nosuid,errors=remount-ro";

/// The first bytes of a device, up to the end of ext4's superblock.
const HEAD_BYTES: usize = 2048;

/// The directory at which the device of a volume is mounted.
#[derive(Debug, Clone)]
pub(super) struct DiskPoint(pub(super) PathBuf);

impl DiskPoint {
    pub(super) fn beside(point: &Path) -> Self {
        Self(point.with_extension(EXTENSION))
    }

    /// The directory of the volume's files.
    pub(super) fn data(&self) -> Result<PathBuf, VolumeError> {
        self.is_mounted()?.then(|| self.0.join("data")).ok_or(VolumeError::NotMounted)
    }

    /// Has the device mounted. If it may be unmounted for that, it is also repaired.
    pub(super) async fn mount(
        &self,
        disk: &Disk,
        may_repair: bool,
        is_awaited: bool,
    ) -> Result<(), VolumeError> {
        let (device, point) = (&disk.device, &self.0);
        let number =
            std::fs::metadata(device).ok().filter(|it| it.file_type().is_block_device()).map(|it| it.rdev());
        if self.is_mounted()?
            && (number.is_none() || std::fs::metadata(point).ok().map(|it| it.dev()) != number)
        {
            if !disk.may_replace {
                return Err(VolumeError::DeviceGone);
            }
            self.unmount().await?;
        }
        number.ok_or_else(|| VolumeError::NoDevice { device: device.clone() })?;
        let mut grows = disk.grows_to.map(|size| check_size(device, size)).transpose()?.is_some();
        let mut is_damaged = false;
        if self.is_mounted()? {
            // The kernel does this only for a caller with `CAP_SYS_RESOURCE`.
            let online = async || {
                run("resize2fs", &[], &[device]).await.inspect_err(|error| {
                info!(device = %device.display(), error = error_chain(error), "a volume can't grow while it is mounted");
            })
            };
            grows = grows && online().await.is_err();
            is_damaged = may_repair && Image::at(point).is_damaged();
            if (grows || is_damaged) && !is_awaited {
                self.unmount().await?;
            }
        }
        if !self.is_mounted()? {
            if !is_busy(device) {
                prepare(disk, grows, is_damaged).await?;
                grows = false;
            }
            std::fs::create_dir_all(point).map_err(system("create", point))?;
            run("mount", &["-t", "ext4", "-o", MOUNT_OPTIONS], &[device, point]).await?;
        }
        self.claim(disk)?;
        if grows { Err(VolumeError::DeviceBusy { device: device.clone() }) } else { Ok(()) }
    }

    /// Unmounts it and removes the directory.
    pub(super) async fn release(&self, device: Option<&Path>) -> Result<(), VolumeError> {
        self.unmount().await?;
        if let Some(device) = device.filter(|device| is_busy(device)) {
            return Err(VolumeError::DeviceBusy { device: device.to_owned() });
        }
        files::unless_gone(std::fs::remove_dir(&self.0)).map_err(system("remove", &self.0))
    }

    pub(super) fn status(&self) -> Option<VolumeStatus> {
        let set_aside = foreign::list(&self.data().ok()?);
        Some(VolumeStatus { set_aside, ..Image::at(&self.0).usage(None) })
    }

    fn claim(&self, disk: &Disk) -> Result<(), VolumeError> {
        let path = self.0.join("epoch");
        let found = std::fs::read_to_string(&path).ok().and_then(|text| text.trim().parse::<u64>().ok());
        match found {
            Some(epoch) if epoch > disk.epoch.0 => Err(VolumeError::Fenced),
            // Only a new attachment needs it, and a full volume must still be mounted: so the file is written in place.
            Some(epoch) if epoch == disk.epoch.0 || !disk.may_replace => Ok(()),
            _ => File::options()
                .write(true)
                .create(true)
                .truncate(false)
                .open(&path)
                .and_then(|mut file| {
                    io::Write::write_all(&mut file, format!("{:020}\n", disk.epoch.0).as_bytes())
                        .and_then(|()| file.sync_all())
                })
                .map_err(system("write", &path)),
        }
    }

    /// A mount whose device is gone can't be looked at, so its path isn't resolved.
    fn is_mounted(&self) -> Result<bool, VolumeError> {
        let (table, point) = (
            mounts::all().map_err(system("read", Path::new(mounts::TABLE)))?,
            mounts::resolved_place(&self.0),
        );
        Ok(table.iter().any(|mount| mount.point == point))
    }

    /// If this is the last mount, the call returns when all data is written.
    async fn unmount(&self) -> Result<(), VolumeError> {
        let point = self.0.clone();
        let unmounted =
            files::off_thread(move || match rustix::mount::unmount(&point, UnmountFlags::DETACH) {
                Ok(()) | Err(Errno::INVAL | Errno::NOENT) => Ok(()),
                Err(errno) => Err(io::Error::from(errno)),
            });
        unmounted.await.flatten().map_err(system("unmount", &self.0))
    }
}

/// Formats, checks or enlarges a device that nothing uses.
async fn prepare(disk: &Disk, grows: bool, is_damaged: bool) -> Result<(), VolumeError> {
    let (device, mut head) = (&disk.device, [0; HEAD_BYTES]);
    File::open(device).and_then(|mut file| file.read_exact(&mut head)).map_err(system("read", device))?;
    if disk.is_new && head == [0; HEAD_BYTES] {
        return run("mkfs.ext4", &["-q", "-m", "0"], &[device]).await.map(drop);
    }
    rewrite("e2fsck", if is_damaged { &["-f", "-p"] } else { &["-p"] }, device).await?;
    if grows { enlarge(device).await } else { Ok(()) }
}

fn check_size(device: &Path, size: Bytes) -> Result<(), VolumeError> {
    let length = File::open(device).and_then(|mut file| file.seek(io::SeekFrom::End(0)));
    if length.map_err(system("look at", device))? >= size.0 {
        return Ok(());
    }
    // A SCSI disk may have missed the news. Other devices have no such file.
    let name = mounts::resolved(device).file_name().map(PathBuf::from).unwrap_or_default();
    let _ = std::fs::write(Path::new("/sys/class/block").join(name).join("device/rescan"), "1");
    Err(VolumeError::NotGrown { device: device.to_owned() })
}

fn is_busy(device: &Path) -> bool {
    rustix::fs::open(device, OFlags::RDONLY | OFlags::EXCL | OFlags::CLOEXEC, Mode::empty())
        .is_err_and(|errno| errno == Errno::BUSY)
}

#[cfg(test)]
mod tests;
