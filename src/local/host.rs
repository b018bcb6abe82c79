//! Reads facts about this machine and this process.

use std::net::{IpAddr, ToSocketAddrs as _, UdpSocket};
#[cfg(target_os = "linux")]
use std::path::Path;
use std::path::PathBuf;
use std::time::Duration;

use mill_model::Bytes;

/// True on the system that nodes run on. Elsewhere Mill is only a client.
pub const CAN_BE_NODE: bool = cfg!(target_os = "linux");

/// The variable with the user's home directory.
pub const HOME_VARIABLE: &str = if cfg!(windows) { "USERPROFILE" } else { "HOME" };

/// Just above the 5 s after which the usual resolvers try their second server.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(6);

/// Disables core dumps of this process, which would contain the secrets that pass through it, and allows only root to
/// read its memory. Programs that it starts aren't affected.
///
/// If the kernel refuses, the error is only logged, because the process works correctly without this protection.
#[cfg(target_os = "linux")]
pub fn forbid_core_dumps() {
    use rustix::process::{DumpableBehavior, set_dumpable_behavior};
    if let Err(error) = set_dumpable_behavior(DumpableBehavior::NotDumpable) {
        tracing::warn!(%error, "failed to disable core dumps");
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

/// Looks a host name up with the system's resolver. Returns no address if it has none, or if no answer comes in time.
pub async fn resolve(host: &str) -> Vec<IpAddr> {
    let (host, (sender, answer)) = (host.to_owned(), tokio::sync::oneshot::channel());
    // The runtime would wait for a blocking task at exit, and a lookup can't be cancelled.
    std::thread::spawn(move || {
        let found = (host.as_str(), 0).to_socket_addrs().into_iter().flatten();
        let _ = sender.send(found.map(|address| address.ip()).collect());
    });
    tokio::time::timeout(LOOKUP_TIMEOUT, answer).await.ok().and_then(Result::ok).unwrap_or_default()
}
