//! Containers: made from an image and a launch, watched to their end, removed without trace.
//!
//! The real ones, [`Runtime`], are containerd's tasks. They don't depend on Mill: it may die at any moment and
//! find them again by [`Containers::list`], and wait for them again. What a dead Mill left half made is found by
//! [`Containers::leftovers`].

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs::File;
use std::net::IpAddr;
use std::num::NonZeroU16;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use mill_drivers_network::datapath::{Attachment, Mapping};
use mill_drivers_system::host::resolvers::Resolver;
use mill_model::spec::defaults::FIXED_RESOURCES;
use mill_model::{
    AllocId, Bytes, Ceilings, ContainerName, ContainerOptions, Failure, ImageRef, Millicores, Resources,
    Timestamp,
};
use tokio::time::Instant;
use zeroize::Zeroize as _;

pub use attached::{ExecControl, ExecHandle, ExecOverrides, ExecRequest, ExecSession, Input, Output, Size};
pub use error::{ContainerError, StartError, TargetError};
#[cfg(any(test, feature = "fakes"))]
pub use fake::{FakeContainers, Script};
pub use mill_drivers_system::cgroups::{Oom, OomKills, Usage};
pub use mill_init::format::EXPIRED as LEASE_EXPIRED;
pub use rootfs::{Identity, SEED_DEADLINE, Seed};
pub(crate) use runtime::LEASE_PREFIX as START_LEASE_PREFIX;
pub use runtime::{Runtime, RuntimeConfig};
pub use signal::{Signal, UnknownSignal};

mod attached;
mod error;
#[cfg(any(test, feature = "fakes"))]
mod fake;
pub mod managed_containerd;
pub mod oci;
mod rootfs;
mod runtime;
pub mod shim;
mod signal;

/// Returns true if the kernel blocks containers that are started now from the node's abstract Unix sockets.
pub fn keeps_from_abstract_sockets() -> bool {
    mill_init::landlock::can_scope_sockets()
}

/// A node's containers.
#[async_trait]
pub trait Containers: Send + Sync + 'static {
    /// Identifies the machine's present boot: no container outlives it. Empty: it isn't known.
    fn boot(&self) -> String;

    /// Returns the reason why the default AppArmor profile can't be loaded, on a node that has AppArmor.
    fn profile_failure(&self) -> Option<String>;

    /// Returns an error if the runtime doesn't answer within this time.
    async fn probe(&self, within: Duration) -> Result<(), ContainerError>;

    /// Makes and starts a container. A leftover of the same name is removed first; on an error nothing is left.
    async fn start(&self, launch: &Launch) -> Result<Running, StartError> {
        self.start_when(launch, Box::pin(std::future::ready(Ok(())))).await
    }

    /// The same with a last word: once all is made, and before anything of it runs, `may` says whether it shall.
    async fn start_when(
        &self,
        launch: &Launch,
        may: BoxFuture<'_, Result<(), Failure>>,
    ) -> Result<Running, StartError>;

    /// The containers of one alloc, ended ones that weren't removed included.
    async fn list(&self, alloc: &AllocId) -> Result<Vec<ContainerInfo>, ContainerError>;

    /// Waits for a container's end, for as long as it takes, also over restarts of the runtime. One that has ended
    /// and wasn't removed answers at once. `NotFound`: it vanished, no exit status is to be had.
    async fn wait(&self, name: &ContainerName) -> Result<Exit, ContainerError>;

    /// Sends a signal to a container's first process. One that has ended already is [`ContainerError::NotFound`].
    async fn signal(&self, name: &ContainerName, signal: Signal) -> Result<(), ContainerError>;

    /// Limits a container's processor time from now on. Until then it may use more, for a quick start.
    async fn limit_cpu(&self, name: &ContainerName, cpu: Millicores) -> Result<(), ContainerError>;

    /// Moves the expiry of a container's [`Launch::lease`]. It works while the runtime is down.
    fn extend_lease(&self, name: &ContainerName, until: Instant) -> Result<(), ContainerError>;

    /// Freezes all processes of a container. [`Self::list`] thaws them too, and so does the plane if the daemon dies.
    async fn pause(&self, name: &ContainerName) -> Result<(), ContainerError>;

    /// Thaws a container. Fails if it isn't frozen.
    async fn resume(&self, name: &ContainerName) -> Result<(), ContainerError>;

    /// Opens the root directory of a running container, with its mounts.
    async fn open_root(&self, name: &ContainerName) -> Result<File, ContainerError>;

    /// Opens the files of a container that has ended, without its mounts. `layer` is its [`Launch::layer`], in which it has kept
    /// its writes.
    async fn open_layer(&self, image: &ImageRef, layer: &Path) -> Result<File, StartError>;

    /// Opens the network namespace of a running container.
    async fn open_network(&self, name: &ContainerName) -> Result<File, ContainerError>;

    /// Returns the signal that asks this container to stop: the launch's signal, else the image's, else SIGTERM.
    async fn stop_signal(&self, name: &ContainerName) -> Result<Signal, ContainerError>;

    /// Runs a program inside a container, as its user and with its environment, and waits for its end; kills it at
    /// the deadline. For health checks: the output is what a message needs, not a stream.
    async fn exec(
        &self,
        name: &ContainerName,
        argv: &[String],
        deadline: Duration,
    ) -> Result<ExecOutcome, ContainerError> {
        self.exec_with(name, argv, ExecOverrides::default(), deadline).await
    }

    /// The same with another user, further variables or another working directory.
    async fn exec_with(
        &self,
        name: &ContainerName,
        argv: &[String],
        overrides: ExecOverrides,
        deadline: Duration,
    ) -> Result<ExecOutcome, ContainerError>;

    /// Runs a program inside a container, as its user and with its environment, its streams in the caller's hands. It
    /// ends when the [`ExecSession`] is dropped, and when this process does. Answers when it was executed.
    async fn attach(&self, name: &ContainerName, wanted: &ExecRequest)
    -> Result<ExecSession, ContainerError>;

    /// Opens the standard input of a container with the option `stdin`. The session has no output, and ends with 0 when the input is
    /// closed or the container ends. Dropping the session leaves the input open.
    async fn open_input(&self, name: &ContainerName) -> Result<ExecSession, ContainerError>;

    /// Returns the current resource use of each container, including ended ones that weren't removed. One query
    /// covers all containers and is cheap enough to run every few seconds.
    async fn usage(&self) -> Result<BTreeMap<ContainerName, Usage>, ContainerError>;

    /// Returns the disk space that each container takes outside of its mounts. It is some seconds old, and older for
    /// containers with millions of files.
    async fn disk_use(&self) -> BTreeMap<ContainerName, Bytes>;

    /// Removes a container and all that belongs to it: kills it if need be. None there is as good.
    async fn remove(&self, name: &ContainerName) -> Result<(), ContainerError>;

    /// Returns the port mappings with which containers were started, including ended ones that weren't removed.
    /// Containers that were started without a mapping and those that are about to start are not included.
    async fn mapped(&self) -> Result<BTreeMap<ContainerName, Mapping>, ContainerError>;

    /// Tells running containers of the node's present name servers, unless they ask the cluster's, which knows them.
    async fn follow_resolvers(&self) -> Result<(), ContainerError>;

    /// Finds everything that belongs to Mill's containers other than `known`: records, tasks, snapshots, leases,
    /// cgroups, mapped ports. [`Containers::remove`] removes all of it.
    async fn leftovers(
        &self,
        known: &BTreeSet<ContainerName>,
    ) -> Result<BTreeSet<ContainerName>, ContainerError>;
}

#[derive(Clone, PartialEq, Eq)]
pub struct Launch {
    /// Its name: an alloc's id and its incarnation.
    pub name: ContainerName,
    /// A pinned image that was pulled.
    pub image: ImageRef,
    /// Replaces the image's entrypoint, and forgets its command.
    pub entrypoint: Option<Vec<String>>,
    /// Replaces the image's command.
    pub command: Option<Vec<String>>,
    /// Over the image's environment. Neither this nor the arguments ever reach a disk: values may be secrets.
    pub env: Vec<(String, String)>,
    /// Value of `PORT`, unless the image or `env` sets it.
    pub default_port: Option<NonZeroU16>,
    /// True if the environment or the arguments hold secrets. The container then writes no core dump.
    pub confidential: bool,
    /// Files that it alone sees, in memory. With any of them it leaves no core.
    pub files: Vec<PrivateFile>,
    /// The reservation, from which its shares follow.
    pub resources: Resources,
    pub ceilings: Ceilings,
    /// Directory of its alloc for what the container writes outside of its mounts. `None`: the
    /// runtime's own, on the node's disk.
    pub layer: Option<PathBuf>,
    pub options: ContainerOptions,
    /// Directories and files of the node that it sees.
    pub mounts: Vec<Mount>,
    /// The parts of `mounts` that it sees instead of their whole sources, by their paths in the container.
    pub subpaths: BTreeMap<String, String>,
    /// Files for empty volumes in place of the image's, by the volumes' paths in the container.
    pub seeds: BTreeMap<String, Seed>,
    /// Paths of the node within which the mounts of its options must lie.
    pub mount_roots: Vec<String>,
    /// Directories and sockets of this node's Mill and containerd, which no restricted mount may expose.
    pub private_paths: Vec<PathBuf>,
    /// Devices by the Container Device Interface, as `KIND=NAME`.
    pub cdi_devices: Vec<String>,
    /// Signal that asks the container to stop, such as `SIGQUIT`. `None` for the image's, else SIGTERM.
    pub stop_signal: Option<String>,
    /// Kept with the container and given back by [`Containers::list`].
    pub labels: BTreeMap<String, String>,
    /// A FIFO that exists and has a reader, or an empty path for none.
    pub stdout: PathBuf,
    /// As `stdout`; may be the same.
    pub stderr: PathBuf,
    /// Its host name.
    pub hostname: String,
    /// Address to which the host name resolves. It is written to the container's `/etc/hosts`, after the node's
    /// entries.
    pub address: IpAddr,
    /// Its name server; `None`: those of the node.
    pub resolver: Option<Resolver>,
    /// Port mapping in the kernel. `None` if the ports aren't mapped.
    pub mapping: Option<Mapping>,
    /// Its connection to the container network, in private mode.
    pub attachment: Option<Attachment>,
    /// The running container whose network namespace a sidecar joins.
    pub network_of: Option<ContainerName>,
    /// The time at which it exits with [`LEASE_EXPIRED`], unless [`Containers::extend_lease`] moves that.
    pub lease: Option<Instant>,
}

/// Values of the environment and the arguments aren't shown: they may be secrets.
impl fmt::Debug for Launch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Launch").field("name", &self.name).field("image", &self.image).finish_non_exhaustive()
    }
}

impl Launch {
    /// Returns the launch of an image as it is, with the default resources and without output.
    pub fn new(name: ContainerName, image: ImageRef) -> Self {
        Self {
            hostname: name.alloc.to_string(),
            name,
            image,
            entrypoint: None,
            command: None,
            env: vec![],
            default_port: None,
            confidential: false,
            files: vec![],
            resources: FIXED_RESOURCES,
            ceilings: FIXED_RESOURCES.into(),
            layer: None,
            options: ContainerOptions::default(),
            mounts: vec![],
            subpaths: BTreeMap::new(),
            seeds: BTreeMap::new(),
            mount_roots: vec![],
            private_paths: vec![],
            cdi_devices: vec![],
            stop_signal: None,
            labels: BTreeMap::new(),
            stdout: PathBuf::new(),
            stderr: PathBuf::new(),
            address: [127, 0, 0, 1].into(),
            resolver: None,
            mapping: None,
            attachment: None,
            network_of: None,
            lease: None,
        }
    }

    /// Leaves nothing in memory of what may be secrets.
    pub fn wipe(&mut self) {
        self.env.zeroize();
        self.command.zeroize();
        self.entrypoint.zeroize();
        self.files.iter_mut().for_each(|file| file.bytes.zeroize());
    }
}

/// A file that only one container sees. It can't be written there, is on no disk, and goes with the container.
#[derive(Clone, PartialEq, Eq)]
pub struct PrivateFile {
    /// Absolute path inside the container. Missing directories are created.
    pub path: String,
    pub bytes: Vec<u8>,
    /// `user`, `user:group`, by name or number, as the image knows them; `None`: the program's.
    pub owner: Option<String>,
    pub mode: u32,
}

/// Omits the file's content.
impl fmt::Debug for PrivateFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { path, bytes: _, owner, mode } = self;
        f.debug_struct("PrivateFile")
            .field("path", path)
            .field("owner", owner)
            .field("mode", mode)
            .finish_non_exhaustive()
    }
}

/// A directory or file of the node within a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mount {
    /// Path on the node.
    pub source: PathBuf,
    /// Absolute path inside the container.
    pub path: String,
    /// True if the mount is read-only.
    pub read_only: bool,
    pub owner: MountOwner,
    /// True if the directory gets the image's files at `path` while it is empty.
    pub copies_image: bool,
}

/// Owner that a directory of the node gets when a container starts with it, as long as it is empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MountOwner {
    /// The one that it has.
    Unchanged,
    /// The user that the program runs as.
    Program,
    /// The owner of the image's directory at that path, with its mode. Without such a directory the program's user.
    Image,
    /// The same, but a program takes it only from root: another container's user may have it already.
    ImageOrFirstProgram,
}

/// A container that was started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Running {
    /// Its first process, as the node counts.
    pub pid: u32,
}

/// A container that was found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerInfo {
    pub name: ContainerName,
    /// As in its launch.
    pub labels: BTreeMap<String, String>,
    /// Phase of the alloc's life cycle.
    pub state: State,
}

/// Lifecycle state of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum State {
    /// Made, not started: its maker died, or it has lost its task.
    Created,
    Running {
        /// Its first process.
        pid: u32,
        /// Creation time, by the node's clock.
        started_at: Timestamp,
    },
    /// Ended and not removed.
    Ended(Exit),
}

/// Exit code and time of a container's end.
///
/// containerd reports 128 + n for a process that signal n ended, and so do shells for their children. A program that
/// exits with 137 by itself can't be distinguished from one that was killed. Such codes are treated as signals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Exit {
    /// Its exit code; 128 + n for signal n.
    pub code: u8,
    /// The signal that ended it.
    pub signal: Option<u8>,
    /// Processes that the kernel killed in it because memory ran out. The first process may have ended otherwise.
    pub oom: Option<OomKills>,
    /// Time of the exit, by the node's clock.
    pub at: Timestamp,
}

impl Exit {
    /// The end that a runtime's exit status tells of.
    pub fn of_status(status: u32, oom: Option<OomKills>, at: Timestamp) -> Self {
        let code = u8::try_from(status).unwrap_or(u8::MAX);
        // There are 64 signals. 128 itself stands for no signal.
        let signal = code.checked_sub(128).filter(|signal| (1..=64).contains(signal));
        Self { code, signal, oom, at }
    }
}

/// Result of an executed program.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExecOutcome {
    /// Its exit code; 128 + n for signal n.
    pub code: u8,
    /// The end of what it wrote to stdout and stderr, at most `limits::EXEC_OUTPUT_BYTES_MAX` bytes.
    pub output: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_above_128_are_signals() {
        for (status, signal) in
            [(0, None), (1, None), (128, None), (137, Some(9)), (143, Some(15)), (255, None)]
        {
            assert_eq!(Exit::of_status(status, None, Timestamp(0)).signal, signal, "{status}");
        }
    }
}
