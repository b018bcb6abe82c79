//! Defines the options of a container.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{AnonymousVolume, ConfigFile, Lifecycle, NetworkOptions};
use crate::names::VolumeName;
use crate::resources::Bytes;

/// Settings of a container that reach its runtime unchanged. `src/config/options.rs` has a row for each.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ContainerOptions {
    /// `user`, `user:group`, by name or number; `None`: the image's.
    pub user: Option<String>,
    /// Absolute path; `None`: the image's.
    pub workdir: Option<String>,
    /// True if the container's root file system is read-only.
    pub read_only_root: bool,
    /// True if its programs may gain privileges by executing others, as `sudo` does.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub new_privileges: bool,
    /// Capabilities beyond the defaults: `NET_ADMIN`, without `CAP_`.
    pub cap_add: Vec<String>,
    /// Capabilities taken away; `ALL` takes all of the defaults.
    pub cap_drop: Vec<String>,
    /// Paths of the node's devices that it may use.
    pub devices: Vec<String>,
    /// Size of `/dev/shm`. `None`: 64 MiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shm_size: Option<Bytes>,
    /// Host name of the container. `None`: its service's name if it has a persistent volume, else its alloc's.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub hostname: Option<String>,
    /// Addresses by name, for `/etc/hosts`. [`HOST_GATEWAY`] stands for the node's.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub extra_hosts: BTreeMap<String, String>,
    /// Limits of its processes, by the names in [`ULIMITS`].
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub ulimits: BTreeMap<String, Ulimit>,
    /// Kernel settings of its own IPC and network namespaces.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub sysctls: BTreeMap<String, String>,
    /// Further groups of its program, by name or number.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub groups: Vec<String>,
    /// Most processes and threads. `None`: 4,096.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub pids: Option<u32>,
    /// True if its program has a terminal.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub tty: bool,
    /// True if its standard input stays open. A client may supply that of a one-off task.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub stdin: bool,
    /// True if its first process is Mill's, which passes signals on and reaps orphans.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub init: bool,
    /// True if it has all capabilities and devices of its node, and no filter for system calls.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub privileged: bool,
    /// True if it may ask the cloud's metadata service.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub metadata: bool,
    /// True if what it writes outside of its volumes outlives its restarts.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub keep_writes: bool,
    /// Volumes that each replica passes on to its successor.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub anonymous_volumes: Vec<AnonymousVolume>,
    /// Files and directories that came with the deploy.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub files: Vec<ConfigFile>,
    /// Paths of the node that it sees.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub mounts: Vec<NodeMount>,
    /// Devices that it gets for itself, by the Container Device Interface.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub cdi_devices: Vec<DeviceRequest>,
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub network: NetworkOptions,
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub lifecycle: Lifecycle,
    /// Consecutive failures of its program after which a replica is restarted. `None`: no limit.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub max_restarts: Option<u32>,
    /// Number of deploys that were asked to recreate its containers. Only a deploy sets this, never a config.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub generation: u32,
    /// True if it belongs to a preview, and yields to other containers. Only a deploy sets this, never a config.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub preview: bool,
    /// File systems in memory: their mount options, by their paths in the container.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub tmpfs: BTreeMap<String, String>,
    /// True if it has the node's PID namespace.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub host_pid: bool,
    /// True if it has the node's IPC namespace and `/dev/shm`.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub host_ipc: bool,
    /// Commands that run in it after each start, in this order.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub post_start: Vec<Hook>,
    /// Commands that run in it before its stop signal, in this order.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub pre_stop: Vec<Hook>,
    /// The name of its AppArmor profile, or `unconfined`. `None`: Mill's default.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub apparmor: Option<String>,
    /// Size of the log of each of its output streams. With 0 a service's output is discarded. `None`: the cluster's setting.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub log_size: Option<Bytes>,
    /// True if it builds images: it may create user namespaces, and has its project's build cache. No config sets this.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub builder: bool,
    /// True if a replica runs only while a majority of the cluster renews its lease. Only a deploy sets this, never a config.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub lease: bool,
    /// True if it reaches nothing but the containers of its project. Only a rehearsal sets this, never a config.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub sealed: bool,
}

impl ContainerOptions {
    /// Returns true if the container gets a capability that isn't among the defaults.
    pub fn adds_capability(&self, name: &str) -> bool {
        self.privileged || self.cap_add.iter().any(|added| added == name)
    }
}

/// A command that runs in a container when it starts or stops.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Hook {
    /// The program and its arguments.
    pub command: Vec<String>,
    /// `None`: the container's.
    pub user: Option<String>,
    /// `None`: the container's.
    pub workdir: Option<String>,
    /// Variables in addition to the container's.
    pub env: BTreeMap<String, String>,
}

/// Value in `extra-hosts` that stands for the node's address, as in Docker.
pub const HOST_GATEWAY: &str = "host-gateway";

/// The limits of getrlimit(2), in lower case and without `RLIMIT_`.
pub const ULIMITS: [&str; 16] = [
    "as",
    "core",
    "cpu",
    "data",
    "fsize",
    "locks",
    "memlock",
    "msgqueue",
    "nice",
    "nofile",
    "nproc",
    "rss",
    "rtprio",
    "rttime",
    "sigpending",
    "stack",
];

/// A limit of a process. `None` stands for no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Ulimit {
    /// The limit at its start.
    pub soft: Option<u64>,
    /// The limit up to which it may raise that.
    pub hard: Option<u64>,
}

/// `1024:4096`, or one value for both.
impl fmt::Display for Ulimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [soft, hard] =
            [self.soft, self.hard].map(|limit| limit.map_or("unlimited".to_owned(), |most| most.to_string()));
        if soft == hard { f.write_str(&soft) } else { write!(f, "{soft}:{hard}") }
    }
}

/// A file or directory of the node within a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeMount {
    /// Absolute path on the node.
    pub source: String,
    /// Absolute path in the container.
    pub path: String,
    pub read_only: bool,
    /// Set by the deploy, not by the config.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub access: MountAccess,
    /// The name under which the directory is backed up and restored, like a volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<VolumeName>,
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub propagation: Propagation,
}

/// The directions in which later mounts below a bind mount become visible (mount_namespaces(7)).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Propagation {
    #[default]
    Private,
    /// From the node to the container.
    Slave,
    /// In both directions.
    Shared,
}

impl Propagation {
    /// The names in a config, which are also the options of mount(8).
    pub const WORDS: [(&str, Self); 3] =
        [("rprivate", Self::Private), ("rslave", Self::Slave), ("rshared", Self::Shared)];

    pub fn word(self) -> &'static str {
        Self::WORDS.iter().find(|(_, value)| *value == self).map_or("", |(word, _)| word)
    }
}

/// The permission by which a container has a bind mount.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum MountAccess {
    /// The node's setting `allow-mounts`.
    #[default]
    Allowed,
    /// The same, for a project-scoped token: through no symbolic link, and without the node's private directories.
    Restricted,
    /// An admin's grant to this service.
    Granted {
        /// The source with its symbolic links resolved. The mount is refused if it leads elsewhere later.
        resolved: String,
    },
}

/// Default directories of Mill and containerd, and `/proc`, which leads into every container. They hold all projects' data.
pub const PRIVATE_PATHS: [&str; 6] =
    ["/etc/mill", "/proc", "/run/containerd", "/run/mill", "/var/lib/containerd", "/var/lib/mill"];

const KERNEL_PATHS: [&str; 5] = ["/lib/modules", "/proc", "/sys", "/sys/fs/cgroup", "/usr/lib/modules"];

/// Returns true if one of two paths is the other, or is below it.
pub fn paths_overlap(first: impl AsRef<Path>, second: impl AsRef<Path>) -> bool {
    first.as_ref().starts_with(&second) || second.as_ref().starts_with(&first)
}

impl NodeMount {
    /// Returns true if it only reads the kernel's files, which every node has.
    pub fn is_on_every_node(&self) -> bool {
        self.read_only && KERNEL_PATHS.iter().any(|path| Path::new(path) == Path::new(&self.source))
    }

    pub fn new(source: impl Into<String>, path: impl Into<String>, read_only: bool) -> Self {
        Self {
            source: source.into(),
            path: path.into(),
            read_only,
            access: MountAccess::Allowed,
            volume: None,
            propagation: Propagation::Private,
        }
    }

    pub const fn is_granted(&self) -> bool {
        matches!(self.access, MountAccess::Granted { .. })
    }

    /// Returns true if it shows a part of this directory, or can change it from above.
    pub fn uses(&self, directory: &str) -> bool {
        Path::new(&self.source).starts_with(directory)
            || !self.read_only && paths_overlap(&self.source, directory)
    }

    /// Returns true if its source is one of these paths, or lies below one.
    pub fn is_within(&self, roots: &[String]) -> bool {
        roots.iter().any(|root| Path::new(&self.source).starts_with(root))
    }
}

/// A number of devices of one kind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeviceRequest {
    /// Vendor and class: `nvidia.com/gpu`.
    pub kind: String,
    pub count: u32,
}
