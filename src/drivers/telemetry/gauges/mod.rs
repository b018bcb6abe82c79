//! Reads how much a node has used of each thing that it can run out of, and whether it needs a reboot.

#[cfg(any(test, feature = "fakes"))]
mod fake;
mod kernel;

use std::fmt;
use std::path::PathBuf;

use async_trait::async_trait;
#[cfg(any(test, feature = "fakes"))]
pub use fake::FakeGauges;
pub use kernel::KernelGauges;

#[async_trait]
pub trait Gauges: Send + Sync + 'static {
    /// Reads the limits of the kernel and of this process. One that the kernel doesn't have is left out.
    async fn read(&self) -> Vec<Gauge>;

    /// Reads the space and the inodes of the file systems of these places, of each only once.
    async fn disks(&self, places: Vec<Place>) -> Vec<Gauge>;

    /// Returns the file which shows that installed updates wait for a reboot.
    async fn reboot_marker(&self) -> Option<PathBuf>;
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Place {
    DataDirectory,
    Volumes,
    PushedImages,
    Path(PathBuf),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gauge {
    pub resource: Resource,
    pub used: u64,
    pub limit: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Resource {
    /// Holds the first of the requested places that is on the file system, and its path.
    DiskSpace(Place, PathBuf),
    Inodes(PathBuf),
    Memory,
    Threads,
    OpenFiles,
    DaemonFiles,
    TrackedConnections,
    Neighbours,
}

impl Gauge {
    pub fn percent(&self) -> u64 {
        self.used.saturating_mul(100).checked_div(self.limit).unwrap_or_default()
    }

    pub const fn free(&self) -> u64 {
        self.limit.saturating_sub(self.used)
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DiskSpace(_, path) => write!(f, "disk space at {}", path.display()),
            Self::Inodes(path) => write!(f, "inodes at {}", path.display()),
            Self::Memory => f.write_str("memory"),
            Self::Threads => f.write_str("processes and threads"),
            Self::OpenFiles => f.write_str("open files"),
            Self::DaemonFiles => f.write_str("open files of the daemon"),
            Self::TrackedConnections => f.write_str("tracked connections"),
            Self::Neighbours => f.write_str("ARP entries"),
        }
    }
}
