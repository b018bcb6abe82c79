//! Reads facts about this machine and this process.

use std::net::{IpAddr, UdpSocket};
#[cfg(target_os = "linux")]
use std::path::Path;
use std::path::PathBuf;

use mill_model::Bytes;

/// True on the system that nodes run on. Elsewhere Mill is only a client.
pub const CAN_BE_NODE: bool = cfg!(target_os = "linux");

/// The variable with the user's home directory.
pub const HOME_VARIABLE: &str = if cfg!(windows) { "USERPROFILE" } else { "HOME" };

/// Disables core dumps of this process, which would contain the secrets that pass through it, and allows only root to
/// read its memory. Programs that it starts aren't affected.
///
/// If the kernel refuses, the error is only logged, because the process works correctly without this protection.
#[cfg(target_os = "linux")]
pub fn forbid_core_dumps() {
    use rustix::process::{DumpableBehavior, set_dumpable_behavior};
    if let Err(error) = set_dumpable_behavior(DumpableBehavior::NotDumpable) {
        tracing::warn!(%error, "core dumps can't be forbidden");
    }
}

/// macOS and Windows write no core dumps unless an administrator has asked for them.
#[cfg(not(target_os = "linux"))]
pub const fn forbid_core_dumps() {}

#[cfg(windows)]
pub const fn is_root() -> bool {
    false
}

/// Returns true if this process runs as root.
#[cfg(unix)]
pub fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// A file system.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Disk {
    /// The nearest directory that is there.
    pub path: PathBuf,
    /// Bytes that this user may still write.
    pub free: Bytes,
    /// Bytes that are taken or free. Those that the file system keeps back are neither, as df(1) counts.
    pub size: Bytes,
    /// Number of files that can still be created.
    pub inodes_free: u64,
}

/// The file system that holds `path`, or would; `None`: it can't be seen.
#[cfg(target_os = "linux")]
pub fn disk(path: &Path) -> Option<Disk> {
    let path = path.ancestors().find(|path| path.exists())?;
    let stat = rustix::fs::statvfs(path).ok()?;
    let taken = stat.f_blocks.saturating_sub(stat.f_bfree);
    Some(Disk {
        path: path.to_owned(),
        free: Bytes(stat.f_bavail.saturating_mul(stat.f_frsize)),
        size: Bytes(taken.saturating_add(stat.f_bavail).saturating_mul(stat.f_frsize)),
        inodes_free: stat.f_favail,
    })
}

/// Returns true if the machine itself has the address. Behind a network address translation (NAT), others may reach
/// the machine at an address that it doesn't have.
pub fn has_address(address: IpAddr) -> bool {
    UdpSocket::bind((address, 0)).is_ok()
}
