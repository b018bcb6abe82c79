//! Finds out whether a directory has files, tells it from another one at the same path, and dates a file.

use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use mill_model::Timestamp;
use mill_model::volume::{Fingerprint, Inspection};

use super::image::Image;
use super::{VolumeError, copies, directory, stamp, system};

/// A new file system or a new clone of a repository has these, so they aren't a sign of data.
const PLACEHOLDERS: [&str; 4] = ["lost+found", ".gitkeep", ".gitignore", ".keep"];

/// Bytes at the start of a file that show whether it is text. The header of a database has a NUL within them.
const HEAD_BYTES: u64 = 4096;

/// Inspects the data with this stamp, which is at `source` for a bind mount.
pub(super) fn volume(
    point: &Path,
    stamp: Option<Timestamp>,
    source: Option<&Path>,
) -> Result<Inspection, VolumeError> {
    // The copy of a transfer gets its fingerprint when it is in place.
    if copies::is_incoming(point, stamp)? || directory::is_being_replaced(point)? {
        return Ok(Inspection::Empty(Fingerprint::default()));
    }
    let image = Image::at(point);
    match source {
        Some(source) => path(source),
        None if !stamp::matches(point, stamp)? => Ok(Inspection::Absent),
        // Every volume from before stamps is an image.
        None if stamp.is_none() || image.exists()? => path(&image.file),
        None => path(point),
    }
}

/// Returns the image or the directory that has files at a volume's place.
pub(super) fn any_data(point: &Path) -> Result<Option<PathBuf>, VolumeError> {
    let image = Image::at(point);
    if image.exists()? {
        return Ok(Some(image.file));
    }
    Ok(stamp::has_files(point)?.then(|| point.to_owned()))
}

/// Inspects a directory, or the file of an image.
pub(super) fn path(path: &Path) -> Result<Inspection, VolumeError> {
    match inspect(path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(Inspection::Absent)
        }
        result => result.map_err(system("read", path)),
    }
}

/// Returns `None` for anything but a text file. A program can set the modification time back, but not the inode's change time.
pub(super) fn text_file_changed_at(path: &Path) -> Option<Timestamp> {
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
