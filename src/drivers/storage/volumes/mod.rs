//! The volumes of a node: ephemeral ones ([`EphemeralVolumes`]), bounded and gone with their alloc, and persistent ones
//! ([`Volumes`]).
//!
//! An ephemeral volume is a file system of its own in a sparse file, so that a full one fills itself and not the node, on any
//! file system below. Project quotas would be leaner where the node's file system has them switched on; a tmpfs
//! would count as memory. It starts empty, survives restarts of its container and of Mill, and does not survive
//! a reboot: then it is made anew.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use mill_drivers_system::bind_source::BindSource;
use mill_model::names::VolumeName;
use mill_model::text::space;
use mill_model::volume::Inspection;
use mill_model::{AllocId, Bytes, Timestamp, VolumeId};
use thiserror::Error;

#[cfg(any(test, feature = "fakes"))]
pub use fake::{FakeScratch, FakeVolumes};
pub use mill_model::volume::{Disk, NewCopy};
pub use mirror::MirroredCopies;
pub use replaced::{ReplacedCopies, ReplacedCopy};
pub use snapshot::{DeviceSnapshot, DeviceSnapshots, SnapshotDirectory};
pub use standby::{StandbyCopies, StandbyCopy, StandbySpace};
pub use starts::{StartCounter, WriterStart};

#[cfg(any(test, feature = "fakes"))]
mod fake;
pub mod inspect;
mod mirror;
mod replaced;
mod snapshot;
mod standby;
mod starts;

/// Name of the file system for a container's own layer. No volume can have it.
pub const LAYER: &str = "_layer";

/// A node's ephemeral volumes.
#[async_trait]
pub trait EphemeralVolumes: Send + Sync + 'static {
    /// Makes an alloc's volume, or finds it as it was left; answers the directory to mount.
    async fn make(
        &self,
        alloc: &AllocId,
        volume: &VolumeName,
        size: Option<Bytes>,
    ) -> Result<PathBuf, VolumeError>;

    /// Makes a file system of this size for what an alloc's containers write outside of their volumes, or finds it as
    /// it was left; answers its directory. Without a size that is a directory of the node's disk.
    async fn make_layer(&self, alloc: &AllocId, size: Option<Bytes>) -> Result<PathBuf, VolumeError>;

    /// Makes the directory for the `number`-th `VOLUME` of an alloc's image, or finds it as it was left. It lies in the
    /// file system of [`Self::make_layer`].
    async fn make_for_image(
        &self,
        alloc: &AllocId,
        layer_size: Option<Bytes>,
        number: usize,
    ) -> Result<PathBuf, VolumeError>;

    /// Mounts `HOST:/EXPORT` for an alloc, or finds it mounted. Removing the alloc's volumes only unmounts it.
    async fn mount_export(
        &self,
        alloc: &AllocId,
        volume: &VolumeName,
        export: &str,
    ) -> Result<PathBuf, VolumeError>;

    /// Asks an NFS server for a sign of life. It may never answer.
    async fn ping(&self, server: &str) -> Result<(), VolumeError>;

    /// Returns the disk space that the volumes of each alloc take. Their containers' own layers aren't counted.
    async fn used(&self) -> Result<BTreeMap<AllocId, Bytes>, VolumeError>;

    /// Removes all volumes of an alloc, whose containers are gone. None there is as good.
    async fn remove(&self, alloc: &AllocId) -> Result<(), VolumeError>;

    /// Removes one volume of an alloc whose containers are gone. Succeeds if there is none.
    async fn remove_one(&self, alloc: &AllocId, volume: &VolumeName) -> Result<(), VolumeError>;

    /// Allocs other than `known` that have volumes here.
    async fn leftovers(&self, known: &BTreeSet<AllocId>) -> Result<BTreeSet<AllocId>, VolumeError>;
}

/// A node's persistent volumes. Data with another stamp than the given one is foreign: it is set aside, never used or removed.
#[async_trait]
pub trait Volumes:
    DeviceSnapshots + MirroredCopies + ReplacedCopies + StandbyCopies + Send + Sync + 'static
{
    /// Mounts a volume. Creates it if there is none, repairs a damaged one and enlarges a smaller one.
    async fn mount(
        &self,
        volume: &VolumeId,
        stamp: Option<Timestamp>,
        size: Option<Bytes>,
    ) -> Result<MountedVolume, VolumeError>;

    /// Mounts the device of a cloud volume, or finds it mounted. From then on the volume and its copies lie on it.
    async fn mount_disk(&self, volume: &VolumeId, disk: Disk) -> Result<(), VolumeError>;

    /// Unmounts the device of a cloud volume. Fails while something still uses it.
    async fn unmount_disk(&self, volume: &VolumeId) -> Result<(), VolumeError>;

    /// The cloud volumes that the node has something of, and whether each is ready for [`Self::mount_on_disk`].
    fn disks(&self) -> BTreeMap<VolumeId, bool>;

    /// As [`Self::mount`], but never on the node's own disk.
    async fn mount_on_disk(
        &self,
        volume: &VolumeId,
        stamp: Option<Timestamp>,
    ) -> Result<MountedVolume, VolumeError>;

    /// Counts the start of a container that may write to a volume. The caller keeps the result until the container runs.
    fn begin_writer_start(&self, volume: &VolumeId) -> WriterStart;

    /// Returns the number of those starts so far. `None` during one.
    fn writer_starts(&self, volume: &VolumeId) -> Option<u64>;

    /// Mounts a volume to read it. Unlike [`Self::mount`] it creates nothing and sets nothing aside.
    async fn open(&self, volume: &VolumeId, stamp: Option<Timestamp>) -> Result<MountedVolume, VolumeError>;

    /// Gives the directory of a bind mount the data of the copy with this stamp, unless it has that already.
    async fn install_directory(
        &self,
        volume: &VolumeId,
        stamp: Option<Timestamp>,
        source: BindSource,
    ) -> Result<(), VolumeError>;

    /// As [`Self::install_directory`], and opens the directory to read it.
    async fn open_directory(
        &self,
        volume: &VolumeId,
        stamp: Option<Timestamp>,
        source: BindSource,
    ) -> Result<MountedVolume, VolumeError>;

    /// Makes the directory for a new copy of a volume, or finds it as it was left. The first mount with its stamp makes it
    /// the volume.
    async fn stage(&self, volume: &VolumeId, copy: NewCopy) -> Result<PathBuf, VolumeError>;

    /// Checks that [`Self::stage`] would find room for a copy of this size with so much data, beside the present data.
    async fn check_room_for_copy(
        &self,
        volume: &VolumeId,
        size: Option<Bytes>,
        data: Bytes,
    ) -> Result<(), VolumeError>;

    /// Removes the copy of a volume that has this stamp. Succeeds if there is none.
    async fn discard(&self, volume: &VolumeId, stamp: Option<Timestamp>) -> Result<(), VolumeError>;

    /// As [`Self::discard`], but leaves a copy alone that has been the volume.
    async fn discard_incoming(&self, volume: &VolumeId, stamp: Timestamp) -> Result<(), VolumeError>;

    /// Makes an empty directory on a disk that has space for the volume's files, which are at `data`.
    async fn snapshot_directory(
        &self,
        volume: &VolumeId,
        data: &Path,
    ) -> Result<SnapshotDirectory, VolumeError>;

    /// Returns the size and use of a volume. `None` if the node has no data of it.
    async fn status(&self, volume: &VolumeId) -> Option<VolumeStatus>;

    /// Reserves a volume's room again if some of it was given back to the node's disk.
    async fn keep_room(&self, volume: &VolumeId) -> Result<(), VolumeError>;

    /// Returns true if the node has the data of a volume.
    async fn has(&self, volume: &VolumeId, stamp: Option<Timestamp>) -> Result<bool, VolumeError>;

    /// Returns the time of the last change to a text file of this node. `None` if the path is anything else, or can't be read.
    async fn text_file_changed_at(&self, path: PathBuf) -> Option<Timestamp>;

    /// Returns the directory or the image in which this node has files under a volume's name, whatever their stamp is.
    async fn path_of_any_data(&self, volume: &VolumeId) -> Option<PathBuf>;

    /// Looks at a volume's data without changing anything. `directory` is the source of its bind mount, if it stands for one.
    async fn inspect(
        &self,
        volume: &VolumeId,
        stamp: Option<Timestamp>,
        directory: Option<PathBuf>,
    ) -> Result<Inspection, VolumeError>;

    /// Removes a volume with its data and its replaced copies. Succeeds if there is none.
    async fn remove(&self, volume: &VolumeId, stamp: Option<Timestamp>) -> Result<(), VolumeError>;
}

/// A volume that stays mounted while this value lives. The caller keeps it until its container has a mount of its own.
#[derive(Debug)]
pub struct MountedVolume {
    pub path: PathBuf,
    _start: Arc<()>,
    /// The open directory of a bind mount, to which `path` leads.
    _directory: Option<std::fs::File>,
}

impl MountedVolume {
    /// The driver doesn't unmount the volume while `start` has another owner.
    pub const fn new(path: PathBuf, start: Arc<()>) -> Self {
        Self { path, _start: start, _directory: None }
    }

    /// Keeps `directory` open, because `path` leads to it through its descriptor.
    pub fn of_directory(path: PathBuf, directory: std::fs::File) -> Self {
        Self { path, _start: Arc::default(), _directory: Some(directory) }
    }
}

/// A persistent volume as its node finds it.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct VolumeStatus {
    /// `None` if it shares the node's disk.
    pub size: Option<Bytes>,
    /// Space that its data takes. `None` if it isn't mounted, or not counted yet.
    pub used: Option<Bytes>,
    /// Space that is left of its size.
    pub free: Option<Bytes>,
    /// The share of its inodes that are taken. Zero without a file system of its own.
    pub inodes_percent: u64,
    /// True if the kernel has met an error in its file system.
    pub is_damaged: bool,
    /// Foreign data that was found in its place.
    pub set_aside: Vec<PathBuf>,
}

/// A volume can't be made or removed.
#[derive(Debug, Clone, Error)]
pub enum VolumeError {
    /// A file or directory can't be used.
    #[error("can't {doing} {path}")]
    System {
        doing: &'static str,
        path: PathBuf,
        /// The system's word.
        source: Arc<io::Error>,
    },
    /// A program isn't installed.
    #[error("`{program}` isn't on PATH: volumes need e2fsprogs and mount")]
    NotInstalled { program: &'static str },
    #[error("the node can't mount NFS: install nfs-common, or nfs-utils")]
    NoNfsClient,
    #[error("the file server {server} doesn't answer at port 2049")]
    ServerAway { server: String, source: Arc<io::Error> },
    #[error("{device} isn't there")]
    NoDevice { device: PathBuf },
    #[error("the device that was mounted is gone")]
    DeviceGone,
    #[error("{device} is still in use")]
    DeviceBusy { device: PathBuf },
    #[error("{device} doesn't have its new size yet")]
    NotGrown { device: PathBuf },
    #[error("another node has used the volume since it was attached to this one")]
    Fenced,
    #[error("the cloud volume isn't mounted on this node")]
    NotMounted,
    /// A program failed.
    #[error("`{program}` failed on {path}: {said}")]
    Program {
        program: &'static str,
        path: PathBuf,
        /// Its own words.
        said: String,
    },
    /// The node's disk has no room for it.
    #[error(
        "the node's disk has no space for a volume of {size}: {room} is available, excluding the node's reserve"
    )]
    NoRoom {
        /// As asked for.
        size: Bytes,
        room: Bytes,
    },
    #[error(
        "its file system has errors that need manual repair: copy {image}, then run `e2fsck -fy {image}`"
    )]
    Damaged { image: PathBuf },
    #[error("the node has no data of the volume: no container has run with it, or its disk isn't mounted")]
    NoData,
    #[error(
        "its data is missing from the node: mount its disk or put its directory back; `mill status` has other remedies"
    )]
    Missing,
    #[error(
        "the node has lost the volume's data and begun a new volume, so the standby copy is left as it is. To use the copy, shut the node down and fail over. To discard it, deploy once without `standby`"
    )]
    Recreated,
    #[error("it is mounted without device-mapper, as by Mill 0.3: restart its services with `mill restart`")]
    NotMapped,
    #[error("the copy has become the volume already")]
    InPlace,
    #[error("the volume is being reverted to this copy")]
    Reverting,
    #[error(
        "the node's disk has too little space for a copy of its {}: {} is available. `pause=#false` needs no copy",
        space(.used.0), space(.room.0)
    )]
    NoRoomForSnapshot { used: Bytes, room: Bytes },
    #[error(
        "the disk has too little space for the new data beside the present data: {} is needed, and {} is available. Free some space, or give a restore, an import or a move a smaller `--size`. As a last resort, stop the volume's services and discard its data with `mill volume reset {volume}` first",
        space(.needed.0), space(.room.0)
    )]
    NoRoomForCopy { volume: VolumeId, needed: Bytes, room: Bytes },
    /// The size asked for can't hold a file system.
    #[error("a volume of {size} is too small: at least {least}")]
    TooSmall {
        /// As asked for.
        size: Bytes,
        least: Bytes,
    },
}

/// Returns a function for `map_err` that makes a [`VolumeError::System`].
pub fn system(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> VolumeError {
    move |source| VolumeError::System { doing, path: path.to_owned(), source: Arc::new(source) }
}
