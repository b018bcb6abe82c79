//! Keeps a node's records of its allocs on its disk: opaque bytes, one file each, `ID/record` in one directory.
//!
//! # Why not the log
//! The records are the node's own knowledge. They are written at each change of an alloc's phase and have no meaning
//! elsewhere. A file per alloc is replaced atomically: after a crash there is the old one or the new one. A bad block
//! costs the record of one alloc, not all.

mod disk;
#[cfg(any(test, feature = "fakes"))]
mod fake;

use std::io;
use std::path::PathBuf;

use async_trait::async_trait;
use mill_model::{AllocId, Phase};
use thiserror::Error;

pub use disk::DiskRecords;
#[cfg(any(test, feature = "fakes"))]
pub use fake::FakeRecords;

const READ: &str = "read";

/// A node's records of its allocs.
#[async_trait]
pub trait Records: Send + Sync + 'static {
    /// Keeps `bytes` in place of what was kept before; on disk for good when it returns.
    async fn write(&self, alloc: &AllocId, bytes: Vec<u8>) -> Result<(), RecordsError>;

    /// Notes that an alloc has ended for good in this phase, where that can't be written any more. Works on a full
    /// disk. The next write replaces it; where nothing was ever kept there is nothing to note.
    async fn mark_over(&self, alloc: &AllocId, phase: Phase) -> Result<(), RecordsError>;

    /// Reads the bytes that were written last; `None` if there are none.
    async fn read(&self, alloc: &AllocId) -> Result<Option<StoredRecord>, RecordsError>;

    /// Every alloc that has a record, with its bytes or why they can't be had.
    async fn list(&self) -> Result<Vec<RecordEntry>, RecordsError>;

    /// Removes what was kept. None there is as good.
    async fn remove(&self, alloc: &AllocId) -> Result<(), RecordsError>;

    /// Returns true if the disk refuses all writes, as ext4 does after an I/O error. A full disk doesn't count.
    async fn is_read_only(&self) -> bool;
}

/// Stored record of one alloc.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredRecord {
    /// As they were written.
    pub bytes: Vec<u8>,
    /// Final phase of the alloc, if it ended later and the bytes don't contain that.
    pub over: Option<Phase>,
}

/// One record of [`Records::list`].
#[derive(Debug)]
pub struct RecordEntry {
    pub alloc: AllocId,
    pub kept: Result<StoredRecord, RecordsError>,
}

/// Error of writing or reading a record.
#[derive(Debug, Error)]
pub enum RecordsError {
    /// The disk refuses.
    #[error("failed to {doing} {}", path.display())]
    Disk {
        /// The failed operation: `write`, `mark`, `read`, `list`, `remove`.
        doing: &'static str,
        /// The file or directory.
        path: PathBuf,
        source: io::Error,
    },
    /// The file isn't what was written: its checksum says so.
    #[error("{} is damaged", path.display())]
    Damaged { path: PathBuf },
}

impl RecordsError {
    /// Returns true if the file exists but is permanently unusable: its content isn't what was written, or lies on a
    /// bad block.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Damaged { .. } => true,
            Self::Disk { doing, source, .. } => {
                *doing == READ && mill_drivers_system::files::is_damage(source)
            }
        }
    }
}
