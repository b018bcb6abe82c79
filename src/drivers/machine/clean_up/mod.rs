//! Finds, shows and removes the leftovers of a Mill that is gone from this machine.
//!
//! # Why
//!
//! - **By inspection, not by records.** Mill keeps no list of the objects it creates. The clean-up looks for them in
//!   their places each time. So a clean-up that was killed can be started again and finds the rest, and a second run
//!   finds nothing.
//! - **By name.** Mill's containers, cgroups and shims are named like a run of an alloc ([`ContainerName`]), its
//!   images carry its labels, and its files have names that are listed here. All other objects among them are
//!   foreign: they are reported, and stay.
//! - **No instance may be running.** A process that holds the locks of the home, answers at its sockets or has
//!   claimed its cgroup or its containerd prevents a clean-up. The clean-up holds those locks itself, so that no
//!   instance starts meanwhile.
//!
//! Calls block now and then on files and on `/proc`, so the calling thread should do nothing else.
//!
//! [`ContainerName`]: mill_model::ContainerName

use std::fmt;
use std::future::Future;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mill_drivers_network::datapath::DatapathError;
use mill_drivers_network::mesh::MeshError;
use mill_drivers_runtime::containerd::RuntimeError;
use mill_drivers_runtime::containers::ContainerError;
use mill_drivers_runtime::containers::managed_containerd::OwnError;
use mill_drivers_system::cgroups::CgroupError;
use mill_drivers_system::process::signal_if;
use rustix::process::Signal;
use serde::Serialize;
use thiserror::Error;

#[cfg(any(test, feature = "fakes"))]
pub use fake::FakeSweep;
pub use real::{CleanUpScope, MachineSweep};

#[cfg(any(test, feature = "fakes"))]
mod fake;
mod files;
mod owners;
mod real;
mod shims;

/// Finds and removes the leftovers of one home.
pub trait CleanUp: Send {
    /// Takes the home for itself for as long as it lives; says who lives on this machine if that can't be.
    fn claim(&mut self) -> impl Future<Output = Result<Vec<RunningInstance>, SweepError>> + Send;

    /// All that is there.
    fn find(&mut self) -> impl Future<Output = Result<Leftovers, SweepError>> + Send;

    /// Removes one. What is gone already is removed.
    fn remove(&mut self, left: &Leftover) -> impl Future<Output = Result<(), SweepError>> + Send;

    /// Ends what was begun only to look.
    fn close(&mut self) -> impl Future<Output = Result<(), SweepError>> + Send;
}

#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize)]
pub struct Leftovers {
    /// Mill's, in the order in which it has to be removed.
    pub left: Vec<Leftover>,
    /// Not Mill's, though it lies where Mill's things do: it stays.
    pub foreign: Vec<Leftover>,
}

/// Something that was left.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Leftover {
    pub kind: LeftoverKind,
    /// Its name, its path, or for a process its id and what it runs.
    pub name: String,
    /// The socket of the containerd that has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub containerd: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum LeftoverKind {
    /// The DRBD device of a mirrored volume. Its data stays.
    Mirror,
    /// A container with all that belongs to it: task, record, snapshot, lease, cgroup, runc's state.
    Container,
    /// A process: a shim without its container, or a containerd of Mill's own.
    Process,
    /// A cgroup without a container, or the one that holds all of them.
    Cgroup,
    /// Port mapping in the kernel: programs, entries, addresses, the reservation of the pool.
    Datapath,
    /// The node's end of the mesh.
    Interface,
    Mount,
    /// A lease of containerd.
    Lease,
    Image,
    /// Mill's namespace in containerd, with the layers and blobs in it.
    Namespace,
    /// A directory and all that is in it.
    Directory,
    /// A file, a socket or a pipe.
    File,
}

impl LeftoverKind {
    /// In one word.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Mirror => "mirror",
            Self::Container => "container",
            Self::Process => "process",
            Self::Cgroup => "cgroup",
            Self::Datapath => "datapath",
            Self::Interface => "interface",
            Self::Mount => "mount",
            Self::Lease => "lease",
            Self::Image => "image",
            Self::Namespace => "namespace",
            Self::Directory => "directory",
            Self::File => "file",
        }
    }
}

impl Leftover {
    /// Something that no containerd has.
    pub fn of(kind: LeftoverKind, name: impl Into<String>) -> Self {
        Self { kind, name: name.into(), containerd: None }
    }

    /// Something on disk.
    pub(crate) fn at(kind: LeftoverKind, path: &Path) -> Self {
        Self::of(kind, path.display().to_string())
    }
}

impl fmt::Display for Leftover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind.word(), self.name)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RunningInstance {
    /// Its process; `None`: it can't be seen from here.
    pub pid: Option<u32>,
    /// Command that started the instance, such as `mill dev`; if unknown, the object that it holds.
    pub what: String,
    /// Data directory of the instance, if its command line names one.
    pub data: Option<PathBuf>,
}

impl fmt::Display for RunningInstance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.pid {
            Some(pid) => write!(f, "{} (process {pid}", self.what)?,
            None => write!(f, "{} (a process that can't be seen from here", self.what)?,
        }
        match &self.data {
            Some(data) => write!(f, ", its data in {})", data.display()),
            None => f.write_str(")"),
        }
    }
}

/// Something can't be looked at, or can't be removed.
#[derive(Debug, Error)]
pub enum SweepError {
    /// A containerd doesn't do as it is asked.
    #[error("containerd at {} can't be cleaned up", socket.display())]
    Containerd { socket: PathBuf, source: RuntimeError },
    /// Mill's own containerd, which has to run to be looked into, doesn't come up.
    #[error("Mill's own containerd can't be inspected")]
    Own { source: OwnError },
    /// A container doesn't go.
    #[error("the container can't be removed")]
    Container { source: ContainerError },
    /// Cgroups can't be read or removed.
    #[error("cgroups can't be cleaned up")]
    Cgroup { source: CgroupError },
    /// Ports stay mapped.
    #[error("mapped ports can't be removed")]
    Datapath { source: DatapathError },
    /// Interfaces can't be listed or removed.
    #[error("the mesh's interface can't be removed")]
    Mesh { source: MeshError },
    /// A file, directory, mount or process refuses.
    #[error("failed to {doing} {}", path.display())]
    System {
        doing: &'static str,
        path: PathBuf,
        /// The system's reason.
        source: io::Error,
    },
    /// Another file system is mounted there. Its contents aren't Mill's to remove.
    #[error("{} is mounted within {}, and not by Mill", mount.display(), path.display())]
    Mounted {
        /// The path that was to be removed.
        path: PathBuf,
        /// Mount point within the path.
        mount: PathBuf,
    },
    /// It was told to go and didn't.
    #[error("{what} is still there after {} s", after.as_secs())]
    Stays { what: String, after: Duration },
}

/// Every daemon and plane that runs on this machine, this process aside.
pub fn living() -> Vec<RunningInstance> {
    let mut owners = owners::running(Path::new("/proc"));
    owners.retain(|owner| owner.pid != Some(std::process::id()));
    owners
}

/// Asks a daemon or plane to end, if that process still is it.
pub fn end(owner: &RunningInstance) {
    let is_it = |pid| move || owners::call(pid, Path::new("/proc")).as_ref() == Some(owner);
    if let Some(pid) = owner.pid {
        signal_if(pid, Signal::TERM, is_it(pid));
    }
}

/// Returns the instance that holds the lock at `path`; `None` if the lock is free or doesn't exist.
///
/// # Errors
/// It can't be opened.
pub fn holder(path: &Path) -> Result<Option<RunningInstance>, SweepError> {
    match owners::claim(path, Path::new("/proc"))? {
        owners::Lock::Held(owner) => Ok(Some(owner)),
        owners::Lock::Claimed(_) | owners::Lock::Absent => Ok(None),
    }
}

/// Returns the instance that answers at a socket.
pub fn listener(socket: &Path) -> Option<RunningInstance> {
    owners::listener(socket, Path::new("/proc"))
}

fn system(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> SweepError {
    move |source| SweepError::System { doing, path: path.to_owned(), source }
}
