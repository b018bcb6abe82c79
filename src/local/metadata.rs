//! Reads and sets the Unix permissions and owners of local files.
//!
//! Windows has neither. As with Docker Desktop, its files belong to root in a container, and all can be executed.

use std::fs::{File, Metadata};
use std::io;
#[cfg(unix)]
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::time::UNIX_EPOCH;

/// Returns `st_mode`, which has the file's type above its permissions.
#[cfg(unix)]
pub fn mode(metadata: &Metadata) -> u32 {
    metadata.mode()
}

#[cfg(windows)]
pub const fn mode(_: &Metadata) -> u32 {
    0o755
}

pub fn is_executable(metadata: &Metadata) -> bool {
    mode(metadata) & 0o100 != 0
}

/// Returns the user ID and the group ID.
#[cfg(unix)]
pub fn owner(metadata: &Metadata) -> (u32, u32) {
    (metadata.uid(), metadata.gid())
}

#[cfg(windows)]
pub const fn owner(_: &Metadata) -> (u32, u32) {
    (0, 0)
}

/// Returns the seconds since 1970 and the nanoseconds of the last change. An earlier time counts as 1970.
pub fn modified(metadata: &Metadata) -> (u64, u32) {
    let since = metadata.modified().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    since.map_or((0, 0), |since| (since.as_secs(), since.subsec_nanos()))
}

/// Returns the seconds and nanoseconds of the inode's last change. Unlike the modification time, no program can set it.
#[cfg(unix)]
pub fn status_changed(metadata: &Metadata) -> (i64, i64) {
    (metadata.ctime(), metadata.ctime_nsec())
}

#[cfg(windows)]
pub const fn status_changed(_: &Metadata) -> (i64, i64) {
    (0, 0)
}

/// Sets the owner first, because a new one clears the set-user-ID bit.
///
/// # Errors
/// This user may not do that.
#[cfg(unix)]
pub fn set(file: &File, mode: u32, owner: Option<(u32, u32)>) -> io::Result<()> {
    let (uid, gid) = owner.unzip();
    fchown(file, uid, gid)?;
    file.set_permissions(std::fs::Permissions::from_mode(mode))
}

/// # Errors
/// None.
#[cfg(windows)]
pub const fn set(_: &File, _mode: u32, _owner: Option<(u32, u32)>) -> io::Result<()> {
    Ok(())
}
