//! Removes the node's oldest logs when their disk runs short.
//!
//! # Why
//! The limits of all services together can exceed a small disk, and a database needs the space more. The data plane checks before
//! each new segment, so this works without the daemon. The daemon checks too, because volumes and images grow without any output.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use mill_drivers_system::host;

use super::archive::Archive;
use super::layout;
use super::prune::{remove_oldest, segment_files};

/// Logs leave a fifth of a disk free, which keeps it below the first warning. A large disk needs no more than 2 GiB.
const FREE_FRACTION: u64 = 5;
const FREE_BYTES_MAX: u64 = 2 << 30;

/// Logs may always take a tenth of that much. Removing them would gain little, and they may tell why the disk is full.
const KEPT_FRACTION: u64 = 10;

/// A segment takes at most this part of its disk, since each stream keeps its last one.
const SEGMENT_FRACTION: u64 = 200;

pub(super) fn segment_bytes_max(root: &Path) -> u64 {
    host::disk(root).map_or(u64::MAX, |disk| disk.size.0 / SEGMENT_FRACTION)
}

/// Makes room in the archive for a copy of a log directory, and shortens that log if it is still too large.
pub(super) fn make_fit(directory: &Path, root: &Path, archive: &Archive) -> io::Result<()> {
    let files = segment_files(directory, Some(0))?;
    free(&archive.0, files.iter().map(|file| file.bytes).sum(), root, archive)?;

    let room = host::disk(&archive.0).map_or(u64::MAX, |disk| disk.free.0 - disk.free.0 / FREE_FRACTION);
    remove_oldest(files, room, None)
}

/// Frees space on the disk of `place`, for its reserve and for `needed` bytes. `root` has the logs of the listed allocs.
pub(super) fn free(place: &Path, needed: u64, root: &Path, archive: &Archive) -> io::Result<()> {
    let Some(disk) = host::disk(place) else { return Ok(()) };
    let reserve = FREE_BYTES_MAX.min(disk.size.0 / FREE_FRACTION);
    let lacking = reserve.saturating_add(needed).saturating_sub(disk.free.0);
    if lacking == 0 {
        return Ok(());
    }

    let device = disk.path.metadata()?.dev();
    let is_on_disk = |path: &Path| path.metadata().is_ok_and(|data| data.dev() == device);
    let mut files = vec![];
    if is_on_disk(&archive.0) {
        for log in archive.list(None)? {
            files.extend(segment_files(&archive.directory(&log), None)?);
        }
    }
    if is_on_disk(root) {
        for alloc in layout::allocs(root)? {
            files.extend(segment_files(&layout::directory(root, &alloc), Some(0))?);
        }
    }

    let used: u64 = files.iter().map(|file| file.bytes).sum();
    remove_oldest(files, used.saturating_sub(lacking).max(reserve / KEPT_FRACTION), None)
}
