//! The interface to a node's copies of mirrored volumes. `mill_volume` decides what happens to them.

use std::collections::BTreeMap;
use std::ops::Range;

use async_trait::async_trait;
use mill_model::mirror::{CopyState, MirrorConnection, MirrorCopy, MirrorEpoch};
use mill_model::{Bytes, NodeId, Timestamp, VolumeId};

use super::VolumeError;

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
