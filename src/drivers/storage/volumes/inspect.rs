//! Finds out whether a directory has files, tells it from another one at the same path, and dates a file.

use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::UNIX_EPOCH;

use mill_model::Timestamp;
use mill_model::volume::{Fingerprint, Inspection};

use super::{VolumeError, system};

/// A new file system or a new clone of a repository has these, so they aren't a sign of data.
const PLACEHOLDERS: [&str; 4] = ["lost+found", ".gitkeep", ".gitignore", ".keep"];

/// Bytes at the start of a file that show whether it is text. The header of a database has a NUL within them.
const HEAD_BYTES: u64 = 4096;

/// Inspects a directory, or the file of an image.
pub fn path(path: &Path) -> Result<Inspection, VolumeError> {
    match inspect(path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(Inspection::Absent)
        }
        result => result.map_err(system("read", path)),
    }
}

/// Returns `None` for anything but a text file. A program can set the modification time back, but not the inode's change time.
pub fn text_file_changed_at(path: &Path) -> Option<Timestamp> {
    // Opening a FIFO would block.
    let metadata = fs::metadata(path).ok().filter(Metadata::is_file)?;
    let mut head = vec![];
    File::open(path).ok()?.take(HEAD_BYTES).read_to_end(&mut head).ok()?;
    if head.contains(&0) {
        return None;
    }

    let inode_changed = u64::try_from(metadata.ctime() * 1000 + metadata.ctime_nsec() / 1_000_000).ok()?;
    Some(Timestamp::from(metadata.modified().ok()?).max(Timestamp(inode_changed)))
}

fn inspect(path: &Path) -> io::Result<Inspection> {
    let metadata = fs::metadata(path)?;
    if !metadata.is_dir() {
        return Ok(Inspection::HasFiles(fingerprint(&metadata)));
    }
    for entry in fs::read_dir(path)? {
        let name = entry?.file_name();
        if PLACEHOLDERS.iter().all(|placeholder| name != *placeholder) {
            return Ok(Inspection::HasFiles(fingerprint(&metadata)));
        }
    }
    Ok(Inspection::Empty(fingerprint(&metadata)))
}

/// Combines the inode number, which ext4 reuses at once, with the creation time. The device number may change with a boot.
/// The cluster stores the result, so the formula must not change.
fn fingerprint(metadata: &Metadata) -> Fingerprint {
    let created = metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let nanoseconds = created.and_then(|time| u64::try_from(time.as_nanos()).ok()).unwrap_or_default();
    Fingerprint(metadata.ino().rotate_left(32) ^ nanoseconds)
}
