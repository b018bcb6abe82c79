//! Stores the changes of one pass in a file, to send or apply them later.
//!
//! Each batch is its length in four bytes, big-endian, and a `MirrorChanges` message.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};

use mill_drivers_system::host;
use mill_model::text::space;
use mill_model::volume::reservable;

use crate::tree::path_of;

#[derive(Debug)]
pub struct ChangeLog {
    file: File,
    written: u64,
}

impl ChangeLog {
    pub const fn new(file: File) -> Self {
        Self { file, written: 0 }
    }

    /// Fails unless the disk keeps as much free space as the log takes, because applying it may need that.
    pub fn append(&mut self, changes: &[u8]) -> io::Result<()> {
        let length = u32::try_from(changes.len()).map_err(io::Error::other)?;
        self.written += u64::from(length);
        if host::disk(&path_of(&self.file)).is_some_and(|it| reservable(it.free, it.size).0 < self.written) {
            let message =
                format!("the node's disk has no space for more than {} of changes", space(self.written));
            return Err(io::Error::new(io::ErrorKind::QuotaExceeded, message));
        }
        self.file.write_all(&length.to_be_bytes())?;
        self.file.write_all(changes)
    }

    /// Waits until all is on disk.
    pub fn sync(&self) -> io::Result<()> {
        self.file.sync_all()
    }

    pub fn rewind(&mut self) -> io::Result<()> {
        self.file.rewind()
    }

    /// Returns `None` after the last batch.
    pub fn read_batch(&mut self) -> io::Result<Option<Vec<u8>>> {
        if self.file.stream_position()? == self.file.metadata()?.len() {
            return Ok(None);
        }
        let mut length = [0; 4];
        self.file.read_exact(&mut length)?;
        let length = u64::from(u32::from_be_bytes(length));
        let mut changes = vec![];
        if (&self.file).take(length).read_to_end(&mut changes)? as u64 != length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(Some(changes))
    }
}
