//! The two ways in which a backup gets a volume's data of one instant: a snapshot of its device, or a copy of its files.

use std::fmt::Debug;
use std::io;
use std::path::PathBuf;

use async_trait::async_trait;
use mill_drivers_system::files;
use mill_model::{Bytes, VolumeId};
use tracing::warn;

use super::VolumeError;

/// Snapshots of a node's volumes.
#[async_trait]
pub trait DeviceSnapshots {
    /// Prepares a snapshot of a mounted volume. Returns `None` unless that has a size and is mounted through device-mapper.
    async fn prepare_snapshot(
        &self,
        volume: &VolumeId,
    ) -> Result<Option<Box<dyn DeviceSnapshot>>, VolumeError>;
}

/// A snapshot of one volume. It is removed when this value is dropped. All methods block.
pub trait DeviceSnapshot: Debug + Send + Sync {
    /// The name by which another process can check that the snapshot is intact.
    fn origin_name(&self) -> &str;

    /// The amount of the volume that may be overwritten while the snapshot is read.
    fn capacity(&self) -> Bytes;

    /// Writes the volume's cached changes to disk, so that [`Self::take`] has little left to wait for.
    fn flush(&mut self) -> io::Result<()>;

    /// Fixes the snapshot's content. The time that it takes depends on the unwritten changes, not on the volume's size.
    fn take(&mut self) -> io::Result<()>;

    /// Mounts the snapshot after [`Self::take`]. Returns a path to its files that other processes can use while this value lives.
    fn mount(&mut self) -> io::Result<PathBuf>;

    /// Returns true if the snapshot still has the data of its instant. It loses that when its capacity is exceeded.
    fn is_intact(&self) -> io::Result<bool>;
}

/// A directory for a backup's copy of a volume's files. It is removed when this value is dropped.
#[derive(Debug)]
pub struct SnapshotDirectory(PathBuf);

impl SnapshotDirectory {
    /// Takes ownership of an existing directory.
    pub const fn new(path: PathBuf) -> Self {
        Self(path)
    }

    /// The place for the copy of the files. It doesn't exist yet.
    pub fn files(&self) -> PathBuf {
        self.0.join("data")
    }

    /// The place for their [`crate::tree::ChangeTimes`].
    pub fn change_times(&self) -> PathBuf {
        self.0.join("change-times")
    }

    /// The place for their [`crate::tree::LeftOutFiles`].
    pub fn left_out(&self) -> PathBuf {
        self.0.join("left-out")
    }
}

impl Drop for SnapshotDirectory {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.0);
        std::thread::spawn(move || {
            if let Err(error) = files::unless_gone(std::fs::remove_dir_all(&path)) {
                warn!(path = %path.display(), %error, "a backup's copy of a volume stays until the next backup");
            }
        });
    }
}
