//! This node's copies of mirrored volumes. `mill_volume` decides what happens to them.
//!
//! A mirrored volume is mounted from device-mapper, on [`flush_bypass`], on DRBD, on a loop device on its image. The secondary has the
//! lower three. `VOLUME.drbd` beside the image has DRBD's metadata.

mod device;
mod flush_bypass;
pub(super) mod mark;
mod users;

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;

use async_trait::async_trait;
use mill_model::mirror::{CopyState, MirrorConnection, MirrorCopy, MirrorEpoch};
use mill_model::{Bytes, NodeId, Timestamp, VolumeId};

pub(super) use device::MirrorDevice;
pub(super) use mark::Mark;

use self::flush_bypass::FlushBypass;
use super::block::OpenDevice;
use super::block::drbd::Drbd;
use super::{VolumeError, mapped_image};
use crate::files;

/// A node's copies of mirrored volumes. Each method may be repeated.
#[async_trait]
pub trait MirroredCopies {
    /// Lists the copies that are marked as mirrored, with their stamps.
    fn marked_copies(&self) -> BTreeMap<VolumeId, Option<Timestamp>>;

    /// Returns the node as which this machine has marked its copy. `None` if that isn't marked.
    async fn marked_by(&self, volume: &VolumeId) -> Result<Option<NodeId>, VolumeError>;

    /// Returns true if the data with this stamp can't be mounted until the node's mirror has done its next step.
    async fn awaits_mirror(&self, volume: &VolumeId, stamp: Option<Timestamp>) -> bool;

    /// Returns the space that volumes may still reserve on the disk, if that is known.
    async fn room(&self) -> Option<Bytes>;

    async fn inspect_copy(&self, copy: &MirrorCopy) -> Result<CopyState, VolumeError>;

    /// Ends a copy's connection, and writes it to disk. With an epoch, also marks the image, if there is one.
    async fn close_copy(&self, copy: &MirrorCopy, epoch: Option<MirrorEpoch>) -> Result<(), VolumeError>;

    /// Lets the waiting writes of an unconnected copy continue. It never waits for another operation.
    async fn resume_copy(&self, volume: &VolumeId) -> Result<(), VolumeError>;

    /// Makes an unconnected copy primary, and gives it its size. A mounted volume gets its DRBD device without an interruption.
    async fn serve_copy(&self, copy: &MirrorCopy) -> Result<(), VolumeError>;

    /// Makes a primary copy wait for its peer, unless it has done that in this epoch.
    async fn connect_copy(&self, copy: &MirrorCopy, connection: MirrorConnection) -> Result<(), VolumeError>;

    /// The same for a secondary copy, which it creates if necessary.
    async fn receive_copy(&self, copy: &MirrorCopy, connection: MirrorConnection) -> Result<(), VolumeError>;

    /// Compares a part of a connected secondary copy with its peer. The part may end after the copy.
    async fn compare_copy(&self, volume: &VolumeId, slice: Range<Bytes>) -> Result<(), VolumeError>;

    /// Gives a running copy's image its size. The device keeps its own.
    async fn reserve_copy(&self, copy: &MirrorCopy) -> Result<(), VolumeError>;

    /// The same for a connected secondary, which then enlarges the devices of both nodes.
    async fn resize_copy(&self, copy: &MirrorCopy) -> Result<(), VolumeError>;

    /// Gives a primary's file system the size of its device: now if it is mounted, else at its next mount.
    async fn expand_copy(&self, volume: &VolumeId) -> Result<(), VolumeError>;

    /// Writes a volume's cached changes through its device, and unmounts it. That may take any time while it makes progress.
    async fn unmount_copy(&self, volume: &VolumeId) -> Result<(), VolumeError>;

    /// Makes an unmounted copy secondary. Its peer then takes over all volumes of the mirror, so all must be unmounted first.
    async fn release_copy(&self, volume: &VolumeId) -> Result<(), VolumeError>;

    /// Kills the containers that have a volume mounted, fails all further I/O, and removes its devices.
    async fn stop_copy(&self, volume: &VolumeId) -> Result<(), VolumeError>;

    /// Makes a copy a plain volume. It stays mounted.
    async fn dissolve_copy(&self, volume: &VolumeId) -> Result<(), VolumeError>;
}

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
