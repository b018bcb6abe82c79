//! Snapshots of volumes with a size, for backups.
//!
//! # Why
//! - **Nothing has a name in the file system.** The file for overwritten data is unlinked, and the snapshot is mounted outside of every
//!   mount table. So the kernel frees all of it when the daemon dies, and no container or service inherits the mount.
//! - **A full snapshot costs only the backup.** The kernel marks it as invalid, and the volume's writes continue. ext4 hides some read
//!   errors, so the reader must call [`super::is_snapshot_intact`] after its last read.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mill_drivers_storage::volumes::DeviceSnapshot;
use mill_drivers_system::host;
use mill_model::Bytes;
use mill_model::volume::reservable;
use rustix::fs::{Mode, OFlags};
use rustix::ioctl::{NoArg, Opcode, ioctl};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags};
use tracing::warn;

use super::block::{LoopDevice, OpenDevice};
use super::directory;
use super::image::Image;
use super::mapped_image::{MappedImage, is_snapshot_intact};

/// Drops the cached content of a block device (linux/fs.h).
const BLKFLSBUF: Opcode = 0x1261;

/// With less space for overwritten data, a snapshot is unlikely to last. One segment of PostgreSQL's log has this size.
const CAPACITY_MIN: u64 = 16 << 20;

/// Pauses between attempts to remove a snapshot. The process that reads it may still be ending.
const REMOVAL_PAUSES: [Duration; 4] =
    [Duration::from_millis(50), Duration::from_millis(250), Duration::from_secs(1), Duration::from_secs(3)];

/// A snapshot in device-mapper.
#[derive(Debug)]
pub(super) struct MapperSnapshot {
    origin_name: String,
    capacity: Bytes,
    /// `None` only during the drop.
    parts: Option<Parts>,
}

#[derive(Debug)]
struct Parts {
    /// The volume's root directory until the snapshot is mounted, and then the snapshot's.
    root: File,
    device: OpenDevice,
    origin: MappedImage,
}

impl MapperSnapshot {
    pub(super) fn prepare(point: &Path) -> io::Result<Option<Self>> {
        let image = Image::at(point).file;
        if !image.try_exists()? {
            return Ok(None);
        }
        let Some(origin) = MappedImage::find(&image)? else { return Ok(None) };

        let directory = image.parent().unwrap_or(point);
        let capacity = capacity(directory, image.metadata()?.len())?;
        let file = tempfile::tempfile_in(directory)?;
        file.set_len(capacity.0)?;
        let changes = LoopDevice::attach(&file, &point.with_extension("changes"))?;

        let root = File::open(point)?;
        let device = retry_while_busy(|| origin.create_snapshot(&changes))?;
        let origin_name = origin.name().to_owned();
        Ok(Some(Self { origin_name, capacity, parts: Some(Parts { root, device, origin }) }))
    }

    fn parts(&mut self) -> io::Result<&mut Parts> {
        self.parts.as_mut().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl DeviceSnapshot for MapperSnapshot {
    fn origin_name(&self) -> &str {
        &self.origin_name
    }

    fn capacity(&self) -> Bytes {
        self.capacity
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(rustix::fs::syncfs(&self.parts()?.root)?)
    }

    fn take(&mut self) -> io::Result<()> {
        self.parts()?.origin.take_snapshot()
    }

    #[expect(unsafe_code, reason = "a block device's cache is dropped by ioctl(2)")]
    fn mount(&mut self) -> io::Result<PathBuf> {
        let parts = self.parts()?;
        // A program that scans for file systems may have read the device before its content was fixed.
        // SAFETY: BLKFLSBUF takes no argument, and touches no memory of this process (block/ioctl.c).
        unsafe { ioctl(&parts.device.file, NoArg::<BLKFLSBUF>::new())? };

        let context = rustix::mount::fsopen("ext4", FsOpenFlags::FSOPEN_CLOEXEC)?;
        rustix::mount::fsconfig_set_string(&context, "source", &parts.device.path)?;
        rustix::mount::fsconfig_set_flag(&context, "ro")?;
        rustix::mount::fsconfig_create(&context)?;
        let attributes = MountAttrFlags::MOUNT_ATTR_RDONLY
            | MountAttrFlags::MOUNT_ATTR_NODEV
            | MountAttrFlags::MOUNT_ATTR_NOSUID
            | MountAttrFlags::MOUNT_ATTR_NOEXEC;
        let mount = rustix::mount::fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, attributes)?;

        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        parts.root = rustix::fs::openat(&mount, ".", flags, Mode::empty())?.into();
        Ok(directory::path_of(&parts.root))
    }

    fn is_intact(&self) -> io::Result<bool> {
        is_snapshot_intact(&self.origin_name)
    }
}

impl Drop for MapperSnapshot {
    fn drop(&mut self) {
        let Some(Parts { root, device, origin }) = self.parts.take() else { return };
        // Unmounting and the change of the table wait for the disk.
        std::thread::spawn(move || {
            drop((root, device));
            if let Err(error) = retry_while_busy(|| origin.remove_snapshot()) {
                warn!(device = origin.name(), %error, "a snapshot stays until its reader ends");
            }
        });
    }
}

/// Returns the size of the sparse file for overwritten data. It can't need more than the volume's size. It gets only half of the
/// available space, because other volumes may have a snapshot at the same time.
fn capacity(directory: &Path, volume_bytes: u64) -> io::Result<Bytes> {
    let available = host::disk(directory).map_or(u64::MAX, |disk| reservable(disk.free, disk.size).0);
    // The last chunk may reach beyond the volume's end.
    let enough = volume_bytes.next_multiple_of(1 << 20);
    let capacity = enough.min(available / 2);
    if capacity < enough.min(CAPACITY_MIN) {
        return Err(io::ErrorKind::StorageFull.into());
    }
    Ok(Bytes(capacity))
}

fn retry_while_busy<T>(attempt: impl Fn() -> io::Result<T>) -> io::Result<T> {
    for pause in REMOVAL_PAUSES {
        match attempt() {
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => std::thread::sleep(pause),
            result => return result,
        }
    }
    attempt()
}
