//! This node's copies of mirrored volumes. `mill_volume` decides what happens to them.
//!
//! A mirrored volume is mounted from device-mapper, on [`flush_bypass`], on DRBD, on a loop device on its image. The secondary has the
//! lower three. `VOLUME.drbd` beside the image has DRBD's metadata.
//!
//! # Why
//! - **There is no fence handler.** The daemon sees the freeze, asks Raft, and resumes. A handler can outlive its connection, and DRBD
//!   skips it after some boots.
//! - **After a crash, a device starts with new metadata, and the copy compares checksums.** DRBD's identifiers don't reveal a restored
//!   disk, and can choose the wrong direction. A `verify` would read as much.
//! - **A secondary that was cut off, or has shut down in sync, keeps its metadata, but only in the next epoch.** Only the changes are
//!   sent then. The epoch shows that no copy has cleared the primary's one bitmap since, and reveals a restored snapshot without a
//!   write to Raft during the shutdown.
//! - **For new or restored data, both nodes start from one identifier**, and the primary's bitmap has its allocated blocks. So the image
//!   is made like any other, and a volume never has two mirrors. Services wait for that copy. It is as short as the data, unless the
//!   last 256 KiB have some: the kernel drops their bits, so all blocks are then compared.
//! - **The loop device uses direct I/O.** Through the page cache, a secondary acknowledges writes that its disk later fails.
//! - **DRBD is put below the volume's device-mapper device while that is mounted.** Adding, enlarging and removing a mirror need no
//!   restart.
//! - **A primary that hangs is only marked in Raft**, by its daemon or the leader, and the secondary takes over as from a dead one.
//!   DRBD's own `disk-timeout` gives up requests that the disk may still complete, which its manual says can crash the kernel.

mod device;
mod flush_bypass;
pub(super) mod mark;
pub(crate) mod spare_directory;
mod users;

use std::io;
use std::path::Path;

pub(super) use device::MirrorDevice;
pub(super) use mark::Mark;

use mill_drivers_system::files;

use self::flush_bypass::FlushBypass;
use super::block::OpenDevice;
use super::block::drbd::Drbd;
use super::mapped_image;

/// A reason why this machine's kernel can't run a mirror.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MirrorObstacle {
    NoDrbd,
    NoDeviceMapper,
    /// On Linux 6.12, DRBD logs a warning when a primary continues alone. The loss of the secondary would crash the primary too.
    PanicOnWarn,
}

/// Checks that this machine's kernel has what a mirror needs.
///
/// # Errors
/// The first obstacle.
pub fn check_mirror_support() -> Result<(), MirrorObstacle> {
    if !Drbd::is_available() {
        Err(MirrorObstacle::NoDrbd)
    } else if !mapped_image::is_supported() || !FlushBypass::is_supported() {
        Err(MirrorObstacle::NoDeviceMapper)
    } else if std::fs::read_to_string("/proc/sys/kernel/panic_on_warn").is_ok_and(|it| it.trim() != "0") {
        Err(MirrorObstacle::PanicOnWarn)
    } else {
        Ok(())
    }
}

/// Opens the device through which the image at a volume's directory must be mounted. `None` if it isn't mirrored.
pub(super) fn device_to_mount(point: &Path) -> io::Result<Option<OpenDevice>> {
    if Mark::read(point)?.is_none() {
        return Ok(None);
    }
    let device = MirrorDevice::at(point);
    let primary = device.resource()?.filter(|resource| resource.state.is_primary);
    let Some(minor) = primary.and_then(|resource| resource.minor) else {
        return Err(io::Error::other("the cluster hasn't confirmed that this copy has the newest data"));
    };
    device.open(minor).map(Some)
}

/// Removes the mark and the metadata at a volume's directory. Fails while its device exists.
pub(super) fn forget(point: &Path) -> io::Result<()> {
    if !point.with_extension(mark::EXTENSION).try_exists()? {
        return Ok(());
    }
    let device = MirrorDevice::at(point);
    if device.resource()?.is_some() {
        return Err(io::Error::other("its mirror hasn't stopped yet"));
    }
    files::remove(&device.metadata_path())?;
    Mark::remove(point)
}
