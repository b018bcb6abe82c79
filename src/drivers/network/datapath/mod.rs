//! Mapped ports in the kernel: where a container's program listens, and what it reaches on its own machine. Containers with
//! their own network namespace have no mapped ports; `network` connects them.
//!
//! # Why
//!
//! - **By cgroup, at the system call.** Small programs (`mill.bpf.c`) are attached to the cgroup of all of this Mill's
//!   containers and rewrite the addresses that programs bind, connect to, send to and ask for. No packet is touched. What
//!   is so for a container is an *entry*, found by the id of its cgroup, which the kernel never gives twice.
//! - **Nothing hangs on a process.** Links and maps are pinned in a folder of the BPF file system that is named after the
//!   cgroup: several Mills live beside each other, and a daemon that dies, or isn't there, opens no gap.
//! - **Another version takes over without one.** A version's links are in a folder named after its programs. New ones are
//!   attached beside the old and the old are taken away then; every rule leaves alone what it has made of an address, so
//!   both may be asked. Maps are shared by all versions that agree on their layout, which their names begin with; a version
//!   with another layout has to fill its maps from the old ones before it attaches.
//! - **What should be is asked of the containers.** Each keeps with its runtime how its ports were mapped when it was
//!   started (`Containers::mapped`). Entries that are lost are put back from there; one without any, from a time when
//!   the kernel couldn't, stays as it was started, and is only refused what is refused to all.
//!
//! - **The kernel maps undeclared ports by itself**, in the call that binds one on all addresses, and wakes the daemon, which
//!   reports it. A program never waits for the daemon, and an idle node polls nothing.
//! - **Guards are programs of their own** (`guard_…`): they refuse the clouds' metadata services to containers, and packets
//!   for the mesh's address that don't come through the mesh. They need less of the kernel than mapped ports do, so they
//!   are attached where ports can't be mapped, too.
//! - **The node's own processes reach services** through programs at the root of all cgroups (`host_…`). They go by the network
//!   namespace, so they leave alone what has a network of its own, but for Docker's containers. Linux 5.14 is the first that tells its number.
//!
//! # What can't be had
//!
//! - A program that binds an undeclared port as the *source* of connections to other machines: they can't come from its
//!   private address. Port 0 can be bound so.
//! - A datagram from a socket that isn't connected and speaks IPv6, to `::1`, where the program listens in IPv4 or both:
//!   the kernel lets it change to no other family. It is refused; a connected one is sent.
//! - What a multipath TCP socket's other end was called: to one that connected to a loopback address it is `127.0.0.1`
//!   or `::1`, whichever of them was asked for. (Parts are what is bound and connected, and bear what is known.)
//! - Protocols beside TCP (multipath too) and UDP are neither mapped nor refused.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV4};
use std::num::NonZeroU16;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use mill_model::container_network::NetworkTable;
use mill_model::isolation::{IsolationTable, RefusedAttempts};
use mill_model::ports::ServiceTable;
use mill_model::{ContainerName, Workload};
use thiserror::Error;
use tokio::sync::watch;

#[cfg(any(test, feature = "fakes"))]
pub use fake::FakeDatapath;
pub use kernel::KernelDatapath;
pub use mapping::{Mapping, MappingError, Pair};
pub use network::firewall::{InputRules, TableGuard};
pub use network::in_namespace;
pub use network::{Attachment, NetworkError, PathReport, PathTargets};

mod datagrams;
mod docker;
#[cfg(any(test, feature = "fakes"))]
mod fake;
mod isolation;
mod kernel;
mod layout;
mod loopback;
mod mapping;
mod maps;
mod netns;
mod network;
mod openings;
mod pins;
mod programs;
mod reserved;

#[async_trait]
pub trait Datapath: Send + Sync + 'static {
    /// Returns the mode of port mapping. It stays the same for the lifetime of this process.
    fn mode(&self) -> Mode;

    /// Says where this node is, before anything is mapped.
    fn settle(&self, node: NodeNet);

    /// The IPv4 address at which containers reach their node; `None`: the kernel maps no ports.
    fn address(&self) -> Option<Ipv4Addr>;

    /// Puts right what isn't as it should be for all containers: programs, addresses, reserved ports. Answers what that
    /// was; nothing, if nothing was missing.
    async fn reconcile(&self) -> Result<Vec<DatapathRepair>, DatapathError>;

    /// Maps a container's ports from now on. Its cgroup has to be there, and nothing running in it yet, or its entry is
    /// one that was lost.
    async fn put(&self, name: &ContainerName, mapping: &Mapping) -> Result<(), DatapathError>;

    /// Takes a container's entry away. None there is as good.
    async fn remove(&self, name: &ContainerName) -> Result<(), DatapathError>;

    /// Leads connections to services to these replicas from now on. Nothing happens where the kernel can't.
    async fn serve(&self, table: &ServiceTable) -> Result<(), DatapathError>;

    /// Keeps containers from the services that don't allow them. Nothing happens where the kernel can't.
    async fn isolate(&self, table: &IsolationTable) -> Result<(), DatapathError>;

    /// Sets up this node's part of the container network.
    async fn set_network(&self, table: &NetworkTable) -> Result<(), DatapathError>;

    /// Removes this node's part of the container network, with its firewall rules, and turns off the forwarding that it needed.
    async fn remove_network(&self) -> Result<(), DatapathError>;

    /// Connects the network namespace of a container whose first process is `pid`, and whose program hasn't started. Without an
    /// attachment it keeps only its loopback interface. The connection ends with the namespace.
    async fn attach(
        &self,
        name: &ContainerName,
        pid: u32,
        attachment: Option<&Attachment>,
    ) -> Result<(), DatapathError>;

    /// Closes the TCP connections of attached containers to these peers, and counts them. Port 0 stands for all ports.
    async fn disconnect(&self, peers: &BTreeSet<SocketAddrV4>) -> Result<usize, DatapathError>;

    /// Tries the paths of the container network. `None`: this node has no part in one.
    async fn probe_paths(&self, targets: PathTargets) -> Result<Option<PathReport>, DatapathError>;

    /// Reads the node's iptables rules, if they deny incoming packets by default.
    async fn input_rules(&self) -> Option<InputRules>;

    /// Reports changes of the node's interfaces and firewall rules, while it has a container network.
    fn network_changes(&self) -> watch::Receiver<()>;

    /// Repairs the container network when other programs change it, and at this interval. Returns only if it can't notice changes.
    async fn follow_network(&self, every: Duration) -> DatapathError;

    /// The attempts to reach one of these workloads that the kernel has refused.
    async fn refusals(&self, known: Vec<Workload>) -> Result<Vec<RefusedAttempts>, DatapathError>;

    /// Lets the containers of a Docker Engine reach services, as they come. Returns only if that fails.
    async fn follow_docker(&self) -> DatapathError;

    /// Keeps [`Datapath::opened`] up to date. Returns only if that fails.
    async fn follow_openings(&self) -> DatapathError;

    /// The ports that containers have opened without declaring them.
    fn opened(&self) -> watch::Receiver<OpenedPorts>;

    /// Every entry there is.
    async fn entries(&self) -> Result<BTreeMap<ContainerName, Entry>, DatapathError>;
}

/// Undeclared ports that the kernel has mapped, without the containers that have none.
pub type OpenedPorts = BTreeMap<ContainerName, BTreeSet<Pair>>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Mode {
    /// By the kernel: programs bind what they always bind.
    Kernel,
    /// Not at all: programs must obey `PORT`.
    Fallback { reason: String },
}

impl Mode {
    /// Returns true if the kernel maps ports.
    pub const fn is_kernel(&self) -> bool {
        matches!(self, Self::Kernel)
    }
}

/// Network settings shared by all containers of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeNet {
    /// Address at which mapped ports are reached.
    pub address: IpAddr,
    /// The node's end of the mesh; `None`: there is none.
    pub mesh: Option<MeshNet>,
    /// Mill's own ports.
    pub own: Vec<NonZeroU16>,
}

/// A node's end of the mesh, whose IPv4 address is [`NodeNet::address`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MeshNet {
    /// Its IPv6 address, for programs that speak nothing else.
    pub v6: Ipv6Addr,
    /// Its interface. Packets for its addresses that come in by another one are dropped.
    pub interface: String,
}

/// Addresses at which clouds give a machine its secrets: credentials, user data, the keys of its agent. Containers
/// can reach only DNS there, because Google's and Azure's name servers have the same addresses.
///
/// - 169.254.169.254 and `fd00:ec2::254`: EC2, and most others at the same address (cloud-init,
///   `datasources/ec2.rst`); `fe80::a9fe:a9fe` is the same by link-local IPv6, `fd20:ce::254` Google's
/// - 168.63.129.16: Azure's WireServer, which its VM agent asks (learn.microsoft.com, "What is IP address
///   168.63.129.16?")
/// - 100.100.100.200: Alibaba Cloud (alibabacloud.com, "Instance metadata")
/// - 169.254.42.42 and `fd00:42::42`: Scaleway (scaleway-sdk-go, `metadataAPIv4` and `metadataAPIv6`)
/// - `fd00:a9fe:a9fe::1`: Akamai (techdocs.akamai.com, "Use the Metadata service API")
/// - `fd00:c1::a9fe:a9fe`: Oracle (cloud-init, `DataSourceOracle`)
const METADATA_SERVICES: [IpAddr; 10] = [
    IpAddr::V4(Ipv4Addr::new(169, 254, 169, 254)),
    IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)),
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V4(Ipv4Addr::new(169, 254, 42, 42)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0xa9fe, 0xa9fe)),
    IpAddr::V6(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0x42, 0, 0, 0, 0, 0, 0x42)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xa9fe, 0xa9fe, 0, 0, 0, 0, 1)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xc1, 0, 0, 0, 0, 0xa9fe, 0xa9fe)),
];

/// An entry that was found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub mapping: Mapping,
    /// True if the entry belongs to the container's current cgroup.
    pub is_current: bool,
}

/// Something that had to be put right.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DatapathRepair {
    /// Programs were attached: for the first time, after a change of version, or because some were gone.
    Programs,
    /// Node data of the programs was written.
    Node,
    /// Restrictions on containers were written.
    Guards,
    /// An address was put on the loopback device.
    Address(Ipv6Addr),
    /// An address that belongs to nothing was taken off it.
    Stray(Ipv6Addr),
    /// The pool's range was reserved.
    Reserved,
}

impl fmt::Display for DatapathRepair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Programs => f.write_str("programs attached"),
            Self::Node => f.write_str("the node's addresses written"),
            Self::Guards => f.write_str("blocked destinations written"),
            Self::Address(address) => write!(f, "{address} put on lo"),
            Self::Stray(address) => write!(f, "{address} taken off lo"),
            Self::Reserved => f.write_str("the pool's ports reserved"),
        }
    }
}

/// Error of mapping ports.
#[derive(Debug, Clone, Error)]
pub enum DatapathError {
    /// Cgroups of the second version are what programs are attached to.
    #[error("no cgroup v2 hierarchy is mounted")]
    NoHierarchy,
    /// A cgroup can't be made or looked at.
    #[error("the cgroup {path} can't be used")]
    Cgroup {
        path: PathBuf,
        /// The system's word.
        source: Arc<io::Error>,
    },
    /// The file system that keeps what no process holds.
    #[error("{path} can't be used to keep BPF programs")]
    Pins {
        path: PathBuf,
        /// The system's word.
        source: Arc<io::Error>,
    },
    /// The kernel, or what it says of itself, doesn't fit.
    #[error("the kernel doesn't support these BPF programs or maps")]
    Load {
        /// The loader's word.
        source: Arc<aya::EbpfError>,
    },
    /// One program is refused.
    #[error("the kernel rejected the BPF program `{name}`")]
    Program {
        name: &'static str,
        /// The loader's word.
        source: Arc<aya::programs::ProgramError>,
    },
    /// The verifier's whole log takes tens of kilobytes, so this has only its conclusion.
    #[error("the kernel rejected the BPF program `{name}`: {conclusion}")]
    Verifier { name: &'static str, conclusion: String, source: Arc<io::Error> },
    /// A program is attached, and can't be kept so.
    #[error("the BPF program `{name}` can't be pinned")]
    Pin {
        name: &'static str,
        /// The loader's word.
        source: Arc<aya::pin::PinError>,
    },
    /// The object isn't what it should be.
    #[error("the BPF object has no program `{name}`")]
    Missing { name: &'static str },
    /// A map can't be read or written.
    #[error("the BPF map `{name}` can't be used")]
    Map {
        name: &'static str,
        /// The loader's word.
        source: Arc<aya::maps::MapError>,
    },
    /// It was never said where the node is.
    #[error("this node has no address yet")]
    NotSettled,
    /// A container without a cgroup.
    #[error("`{name}` has no cgroup")]
    NoCgroup { name: ContainerName },
    /// The loopback device doesn't take an address.
    #[error("{address} can't be added to or removed from lo")]
    Address {
        address: Ipv6Addr,
        /// The system's word.
        source: Arc<io::Error>,
    },
    /// The addresses that there are, or the reserved ports, can't be read or written.
    #[error("{path} can't be used")]
    System {
        path: PathBuf,
        /// The system's word.
        source: Arc<io::Error>,
    },
    #[error(transparent)]
    Network(#[from] NetworkError),
    /// The process ends before the answer is there.
    #[error("interrupted")]
    Interrupted,
}
