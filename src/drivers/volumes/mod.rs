//! The volumes of a node: ephemeral ones ([`EphemeralVolumes`]), bounded and gone with their alloc, and persistent ones
//! ([`Volumes`]).
//!
//! An ephemeral volume is a file system of its own in a sparse file, so that a full one fills itself and not the node, on any
//! file system below. Project quotas would be leaner where the node's file system has them switched on; a tmpfs
//! would count as memory. It starts empty, survives restarts of its container and of Mill, and does not survive
//! a reboot: then it is made anew.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mill_model::names::VolumeName;
use mill_model::{AllocId, Bytes, VolumeId};
use thiserror::Error;

pub use fake::FakeScratch;
pub use loopback::LoopScratch;
pub use persistent::{FakeVolumes, LoopVolumes};

mod fake;
mod loopback;
mod persistent;

/// Name of the file system for a container's own layer. No volume can have it.
const LAYER: &str = "_layer";

/// A node's ephemeral volumes.
pub trait EphemeralVolumes: Clone + Send + Sync + 'static {
    /// Makes an alloc's volume, or finds it as it was left; answers the directory to mount.
    fn make(
        &self,
        alloc: &AllocId,
        volume: &VolumeName,
        size: Option<Bytes>,
    ) -> impl Future<Output = Result<PathBuf, VolumeError>> + Send;

    /// Makes a file system of this size for what an alloc's containers write outside of their volumes, or finds it as
    /// it was left; answers its directory. Without a size that is a directory of the node's disk.
    fn make_layer(
        &self,
        alloc: &AllocId,
        size: Option<Bytes>,
    ) -> impl Future<Output = Result<PathBuf, VolumeError>> + Send;

    /// Returns the disk space that the volumes of each alloc take. Their containers' own layers aren't counted.
    fn used(&self) -> impl Future<Output = Result<BTreeMap<AllocId, Bytes>, VolumeError>> + Send;

    /// Removes all volumes of an alloc, whose containers are gone. None there is as good.
    fn remove(&self, alloc: &AllocId) -> impl Future<Output = Result<(), VolumeError>> + Send;

    /// Allocs other than `known` that have volumes here.
    fn leftovers(
        &self,
        known: &BTreeSet<AllocId>,
    ) -> impl Future<Output = Result<BTreeSet<AllocId>, VolumeError>> + Send;
}

/// A node's persistent volumes.
pub trait Volumes: Clone + Send + Sync + 'static {
    /// Mounts a volume and returns its directory. Creates the volume if there is none, and enlarges a smaller one.
    fn mount(
        &self,
        volume: &VolumeId,
        size: Bytes,
    ) -> impl Future<Output = Result<PathBuf, VolumeError>> + Send;

    /// Returns the disk space that a volume's data takes. `None` if the volume isn't mounted, so that no data is
    /// added.
    fn used(&self, volume: &VolumeId) -> impl Future<Output = Option<Bytes>> + Send;

    /// Removes a volume with its data. Succeeds if there is none.
    fn remove(&self, volume: &VolumeId) -> impl Future<Output = Result<(), VolumeError>> + Send;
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
    /// A program failed.
    #[error("`{program}` failed on {path}: {said}")]
    Program {
        program: &'static str,
        path: PathBuf,
        /// Its own words.
        said: String,
    },
    /// The node's disk has no room for it.
    #[error("the node's disk has no room for a volume of {size}: {free} are free")]
    NoRoom {
        /// As asked for.
        size: Bytes,
        free: Bytes,
    },
    /// The size asked for can't hold a file system.
    #[error("a volume of {size} is too small: at least {least}")]
    TooSmall {
        /// As asked for.
        size: Bytes,
        least: Bytes,
    },
}

fn system(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> VolumeError {
    move |source| VolumeError::System { doing, path: path.to_owned(), source: Arc::new(source) }
}
