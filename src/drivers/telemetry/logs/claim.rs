//! Locks by which lossless readers keep output from being removed. The kernel drops them when a reader dies.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use mill_drivers_system::files;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::Stream;

/// Claims all output that a stream will have, before it has any.
pub(super) fn all(directory: &Path, stream: Stream) -> io::Result<File> {
    files::create_private_directory(directory)?;
    let mut open = File::options();
    let file = open.write(true).create(true).truncate(false).mode(0o600).open(path(directory, stream))?;
    segment(&file)?;
    Ok(file)
}

/// Claims a segment and those after it, as long as the file is open.
pub(super) fn segment(log: &File) -> io::Result<()> {
    // A capture that looks whether it is claimed holds the lock for a moment.
    Ok(flock(log, FlockOperation::LockShared)?)
}

/// Returns true if a reader has claimed all output of a stream.
pub(super) fn is_all(directory: &Path, stream: Stream) -> bool {
    is_segment(&path(directory, stream))
}

/// Returns true if a reader has claimed a segment.
pub(super) fn is_segment(log: &Path) -> bool {
    let lock = |file: File| flock(&file, FlockOperation::NonBlockingLockExclusive);
    File::open(log).is_ok_and(|file| lock(file) == Err(Errno::WOULDBLOCK))
}

fn path(directory: &Path, stream: Stream) -> std::path::PathBuf {
    directory.join(format!("{stream}.reader"))
}
