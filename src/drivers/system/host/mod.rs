//! Reads facts about the machine: cores, memory, disks, name, kernel, the address of its default route.

use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

pub use mill_local::host::{Disk, disk, forbid_core_dumps, has_address, is_root};
use mill_model::{Bytes, Millicores, Resources};
use thiserror::Error;

pub use self::interface_address::{InterfaceAddress, InterfaceAddressError};
pub use self::uplink::Uplink;

mod interface_address;
pub mod resolvers;
mod uplink;

/// Memory that containers don't get: for Mill itself, containerd, its shims and the system.
const MEMORY_KEPT: u64 = 256 << 20;

/// Error of reading facts about the machine.
#[derive(Debug, Error)]
pub enum HostError {
    /// A file of the kernel can't be read.
    #[error("failed to read {path}")]
    Read { path: &'static str, source: io::Error },
    /// A file of the kernel holds something else.
    #[error("{path} has no {what}")]
    Missing { path: &'static str, what: &'static str },
}

/// Returns the machine's resources for containers: its cores, and its memory less the reserved part.
///
/// # Errors
/// The kernel's files can't be read.
pub fn capacity() -> Result<Resources, HostError> {
    const PATH: &str = "/proc/meminfo";
    let text = fs::read_to_string(PATH).map_err(|source| HostError::Read { path: PATH, source })?;
    let total = mem_total(&text).ok_or(HostError::Missing { path: PATH, what: "MemTotal" })?;
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let millis = u32::try_from(cores).unwrap_or(u32::MAX).saturating_mul(1000);
    let kept = MEMORY_KEPT.max(total / 20);
    Ok(Resources { cpu: Millicores(millis), memory: Bytes(total.saturating_sub(kept)) })
}

/// Bytes, from the line `MemTotal: 1234 kB` (proc_meminfo(5)).
fn mem_total(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kilobytes: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kilobytes.checked_mul(1024)
}

/// File in which a process sets how soon it may be killed when memory runs out (proc(5)): from -1000, never, to 1000,
/// first.
const OOM_SCORE: &str = "/proc/self/oom_score_adj";

/// Asks the kernel to kill others first where the node has no memory left: containers, which are started again, rather
/// than those who look after them. What a unit or a person has said already (any score but 0) stands. Programs that are
/// started from here have the same score; containers have one of their own.
///
/// A kernel that refuses is told of in the log.
pub fn be_killed_last(score: i32) {
    let said = fs::read_to_string(OOM_SCORE).ok().and_then(|text| text.trim().parse::<i32>().ok());
    if said == Some(0)
        && let Err(error) = fs::write(OOM_SCORE, score.to_string())
    {
        tracing::warn!(%error, "if memory runs out, this process may be killed before containers are");
    }
}

/// Has this process killed before containers if memory runs out. It has inherited the daemon's score.
pub fn be_killed_first() {
    // Where that is refused, the work is the same.
    let _ = fs::write(OOM_SCORE, "1000");
}

/// Gives this thread, and those that it starts, about a tenth of the CPU time of a competing process.
pub fn lower_priority() {
    // Where that is refused, the work is the same.
    let _ = rustix::process::nice(10);
}

/// Returns the machine's host name as the kernel reports it.
pub fn hostname() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// The kernel's version: `6.1.0-18-amd64`.
pub fn kernel() -> String {
    rustix::system::uname().release().to_string_lossy().into_owned()
}

/// Checks that a file or directory can be written (access(2)).
///
/// # Errors
/// The reason why it can't be written.
pub fn writable(path: &Path) -> io::Result<()> {
    Ok(rustix::fs::access(path, rustix::fs::Access::WRITE_OK)?)
}

/// Returns the source address of packets to the outside, preferably in IPv4. Without a default route it is the loopback address.
pub fn default_address() -> IpAddr {
    Uplink::v4().or_else(Uplink::v6).map_or(Ipv4Addr::LOCALHOST.into(), |uplink| uplink.address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_said_of_being_killed_stands_and_nothing_said_is_said_now() {
        let score = || -> i32 { fs::read_to_string(OOM_SCORE).unwrap().trim().parse().unwrap() };
        let before = score();
        // Upwards, which needs no privilege.
        be_killed_last(7);
        let said = if before == 0 { 7 } else { before };
        assert_eq!(score(), said);
        be_killed_last(9);
        assert_eq!(score(), said);
    }

    #[test]
    fn memory_is_read_from_the_kernel_s_own_words() {
        let text = "MemTotal:       24596084 kB\nMemFree: 1 kB\n";
        assert_eq!(mem_total(text), Some(24_596_084 * 1024));
        assert_eq!(mem_total("MemFree: 1 kB"), None);
        let capacity = capacity().unwrap();
        assert!(capacity.cpu.0 >= 1000 && capacity.memory.0 > 0);
    }

    #[test]
    fn this_machine_has_a_name_a_kernel_and_an_address() {
        assert!(!hostname().is_empty() && kernel().starts_with(|first: char| first.is_ascii_digit()));
        assert!(!default_address().is_unspecified());
        assert!(has_address(default_address()) && !has_address([192, 0, 2, 1].into()));
    }

    #[test]
    fn what_a_file_system_keeps_back_is_no_part_of_its_size() {
        let df = std::process::Command::new("df").args(["-B1", "--output=used,avail", "/"]).output().unwrap();
        let text = String::from_utf8(df.stdout).unwrap();
        let bytes = text.lines().nth(1).unwrap().split_whitespace().map(|word| word.parse::<u64>().unwrap());
        assert_eq!(disk(Path::new("/")).unwrap().size.0, bytes.sum::<u64>());
    }

    #[test]
    fn the_disk_of_a_directory_that_is_not_there_yet_is_that_of_the_nearest_one() {
        let dir = tempfile::tempdir().unwrap();
        let found = disk(&dir.path().join("not/yet")).unwrap();
        assert_eq!(found.path, dir.path());
        assert!(found.free <= found.size && found.size.0 > 0 && found.inodes_free > 0);
        assert!(writable(dir.path()).is_ok());
        assert_eq!(writable(&dir.path().join("x")).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
