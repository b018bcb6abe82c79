//! This node's copies of mirrored volumes. `mill_volume` decides what happens to them.
//!
//! A mirrored volume is mounted from device-mapper, on [`flush_bypass`], on DRBD, on a loop device on its image. The secondary has the
//! lower three. `VOLUME.drbd` beside the image has DRBD's metadata.

mod device;
mod flush_bypass;
pub(super) mod mark;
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
