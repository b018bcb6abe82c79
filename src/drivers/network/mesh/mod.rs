//! Manages the encrypted network between nodes: an interface, and a peer for each other node.
//!
//! # Why
//!
//! - **The actual state is compared with the wanted state.** The caller passes the whole wanted state each time. Only
//!   the difference is changed, so that correct parts aren't disturbed: a session with a peer survives any number of
//!   checks.
//! - **Two backends.** [`KernelMesh`] configures the kernel, if it has WireGuard, and depends on no process.
//!   [`TunnelMesh`] carries packets itself, between a TUN device and UDP sockets, on a thread of its process: the
//!   plane, which outlives the daemon. The device stays when the process ends, with its addresses and routes, and
//!   with all sockets that are bound to them. The next process takes it over.
//! - **boringtun implements the protocol, the thread around it is ours.** boringtun's own thread handles the process'
//!   signals and uses a socket in a folder that all Mills of a machine would share. It fails with an assertion when a
//!   peer is changed, and gives up for good on a peer that was away for 90 seconds. It also can't be made to start a
//!   handshake: after a restart, packets from a peer that only sends would be lost for 15 seconds.
//! - **The owner of an interface** is stored in its alias (`ip link` shows it). So a crash at any point leaves
//!   nothing that the next check doesn't find, and interfaces of others aren't touched.
//! - **A working endpoint is left alone.** Packets of a peer may arrive from another address than the configured one:
//!   behind a translator, or after a move. The configured endpoint is set when it changes, or when nothing arrives
//!   from the peer.
//! - **Outer packets may be divided** on their way: neither backend forbids it (the kernel's never does). A path whose network
//!   drops the pieces is measured (`path.rs`).
//! - **A key is replaced without a message.** Peers know both keys for a while. A node's addresses belong to the key
//!   with which its packets arrived last. No message could announce that in time, since messages take this very path.
//! - **Private keys are in one file** ([`mill_drivers_pki::mesh_keys::MeshKeys`]) and in no table: an interface names its public half.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::num::NonZeroU16;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use mill_drivers_pki::mesh_keys::MeshKeyError;
use mill_drivers_system::host::InterfaceAddress;
use mill_model::container_network::RANGE_PREFIXES;
use mill_model::{IpNet, Ipv4Net, MeshPublicKey};
use thiserror::Error;

#[cfg(any(test, feature = "fakes"))]
pub use fake::FakeMesh;
pub use kernel::KernelMesh;
pub(crate) use routes::{MTU_V6_MIN, claim, routes_of};
pub use tunnel::TunnelMesh;

mod difference;
#[cfg(any(test, feature = "fakes"))]
mod fake;
mod kernel;
mod link;
mod path;
mod routes;
mod tunnel;

/// Routes that a node reports. They are part of the cluster state, and a router may have a million.
const USED_NETWORKS_MAX: usize = 256;

#[async_trait]
pub trait Mesh: Send + Sync + 'static {
    /// Networks that this machine has addresses in or knows ways to, but for the mesh's own: none of the cluster's may
    /// overlap with them.
    async fn networks(&self) -> Result<Vec<Ipv4Net>, MeshError>;

    /// Returns the backend that can carry packets on this machine. Call this only once: a kernel without WireGuard
    /// looks for its module each time.
    async fn kind(&self) -> Result<MeshBackend, MeshError>;

    /// Makes the interface and its peers exactly so; answers what had to be changed.
    async fn apply(&self, wanted: &MeshSpec) -> Result<Vec<Change>, MeshError>;

    /// Removes the interface. None there is as good.
    async fn clear(&self) -> Result<Vec<Change>, MeshError>;

    /// Returns the state of each peer. Empty if there is no interface.
    async fn peers(&self) -> Result<Peers, MeshError>;

    /// Measures the paths to all peers, waiting at most `patience` for the answers to each attempt, and has the kernel send no
    /// packets that are too large for them. Returns the paths that take no full packets.
    async fn fit(&self, wanted: &MeshSpec, patience: Duration) -> Result<PathMtus, MeshError>;
}

/// Sizes of the largest packets that reach peers, by their addresses in the mesh.
pub type PathMtus = BTreeMap<Ipv4Addr, u16>;

/// State of each peer by public key.
pub type Peers = BTreeMap<MeshPublicKey, PeerState>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MeshBackend {
    /// The kernel's module.
    Kernel,
    /// A process, by a TUN device.
    Userspace,
}

impl fmt::Display for MeshBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Kernel => "kernel",
            Self::Userspace => "userspace",
        })
    }
}

/// A node's end of the mesh, and everybody else's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MeshSpec {
    pub interface: Interface,
    /// All others. The node itself may be among them: it is passed over.
    pub peers: BTreeMap<MeshPublicKey, Peer>,
}

/// Part of the mesh that the plane has to carry.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum PlaneMesh {
    /// Not known yet: the existing interface is kept.
    #[default]
    Unknown,
    /// No mesh to carry: the node has none, or another backend carries it.
    Nothing,
    /// All of it.
    Mesh(Arc<MeshSpec>),
}

/// A node's own end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Interface {
    /// Interface name as shown by `ip link`: at most 15 bytes.
    pub name: String,
    /// Its addresses, with the networks in which the peers have theirs. Of an IPv4 network, only the peers' parts are routed.
    pub addresses: BTreeSet<InterfaceAddress>,
    /// Port on which the interface listens, on all of the machine's addresses.
    pub port: NonZeroU16,
    /// Bytes of a packet within.
    pub mtu: u16,
    /// The public half of its key; the private one is found by it.
    pub key: MeshPublicKey,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// Address at which the peer is reached, unless its packets arrive from another one.
    pub endpoint: SocketAddr,
    /// Its addresses in the mesh: what is sent to them goes to it, and it may send from them only.
    pub addresses: BTreeSet<IpAddr>,
    /// The addresses of its containers, for which the same holds.
    pub subnet: Option<Ipv4Net>,
    /// It hears from this node at least so often, in seconds: what lies between them remembers the way, and a session is
    /// there before it is needed.
    pub keepalive: NonZeroU16,
    /// Next public key of the peer. As soon as packets arrive with this key, it counts as another peer with the same
    /// addresses.
    pub next: Option<MeshPublicKey>,
}

impl Interface {
    /// Returns its address in the network of `to`.
    fn source_for(&self, to: Ipv4Addr) -> Option<Ipv4Addr> {
        self.addresses.iter().find_map(|own| match own.address {
            IpAddr::V4(address) if Ipv4Net::new(address, own.prefix).ok()?.contains(&to) => Some(address),
            _ => None,
        })
    }
}

impl Peer {
    /// Returns WireGuard's allowed IPs.
    fn allowed(&self) -> BTreeSet<IpNet> {
        self.addresses.iter().copied().map(IpNet::from).chain(self.subnet.map(IpNet::V4)).collect()
    }
}

impl MeshSpec {
    /// Returns the IPv4 networks of the peers, each with this node's address in the same range.
    fn routes(&self) -> BTreeMap<Ipv4Net, Ipv4Addr> {
        let peers = self.peers.iter().filter(|(key, _)| **key != self.interface.key);
        let route = |network| match network {
            IpNet::V4(network) => Some((network, self.interface.source_for(network.addr())?)),
            IpNet::V6(_) => None,
        };
        peers.flat_map(|(_, peer)| peer.allowed()).filter_map(route).collect()
    }

    /// Returns true if a peer is about to change its key. The process that carries the mesh then checks often.
    pub fn awaits_a_key(&self) -> bool {
        self.peers.values().any(|peer| peer.next.is_some())
    }
}

/// Connection state of a peer.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PeerState {
    /// Address at which the peer is reached now.
    pub endpoint: Option<SocketAddr>,
    /// Time since the last handshake. It stays within three minutes while both nodes reach each other.
    pub handshake_ago: Option<Duration>,
    /// Bytes from it.
    pub received: u64,
    /// Bytes to it.
    pub sent: u64,
}

/// Something that wasn't as it should be, and is now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// The interface was made, or taken up from a process that has ended.
    Interface(String),
    /// One that belongs to nothing was removed.
    Removed(String),
    /// Its size of packets was set, or it was switched on.
    Link,
    /// It has a new address.
    Address(InterfaceAddress),
    /// It had an address that it shouldn't.
    Stray(InterfaceAddress),
    /// It has another key.
    Key(MeshPublicKey),
    /// It listens elsewhere.
    Port(NonZeroU16),
    /// A peer is new, or is reached otherwise.
    Peer(MeshPublicKey),
    /// A peer is none any more.
    Gone(MeshPublicKey),
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Interface(name) => write!(f, "{name} is there"),
            Self::Removed(name) => write!(f, "{name} removed"),
            Self::Link => f.write_str("interface set up"),
            Self::Address(net) => write!(f, "{net} added"),
            Self::Stray(net) => write!(f, "{net} removed"),
            Self::Key(key) => write!(f, "public key set to {key}"),
            Self::Port(port) => write!(f, "listens on port {port}"),
            Self::Peer(key) => write!(f, "peer {key} set"),
            Self::Gone(key) => write!(f, "peer {key} removed"),
        }
    }
}

/// Error of setting up the mesh, or of a part of it.
#[derive(Debug, Clone, Error)]
pub enum MeshError {
    #[error(transparent)]
    Key(#[from] MeshKeyError),
    /// There is an interface of that name, and it isn't this Mill's.
    #[error("the interface {name} belongs to another program")]
    Taken { name: String },
    /// The machine gives no TUN device.
    #[error("no TUN device is available{}", for_name(.name))]
    Tun {
        /// Its name; empty: any.
        name: String,
        /// The system's word.
        source: Arc<io::Error>,
    },
    /// The port can't be had.
    #[error("failed to listen on UDP port {port}")]
    Port {
        port: NonZeroU16,
        /// The system's word.
        source: Arc<io::Error>,
    },
    /// The kernel refuses to tell or to change something.
    #[error("the kernel refuses to {doing}")]
    Kernel { doing: &'static str, source: Arc<io::Error> },
    /// The thread that carried packets has ended. The next look starts another.
    #[error("the tunnel has ended")]
    Ended,
    /// The process ends before the answer is there.
    #[error("interrupted")]
    Interrupted,
}

fn for_name(name: &str) -> String {
    if name.is_empty() { String::new() } else { format!(" for {name}") }
}

/// Lists the networks that this machine has routes to, without those of the mesh. A VPN's two halves of the default route don't count.
///
/// # Errors
/// The kernel doesn't list the routes.
pub fn used_networks(home: &Path) -> Result<Vec<Ipv4Net>, MeshError> {
    let mut networks = routes::networks(&link::Owner::of(home))?;
    networks.retain(|network| network.prefix_len() >= *RANGE_PREFIXES.start());
    networks.sort_by_key(Ipv4Net::prefix_len);
    networks.truncate(USED_NETWORKS_MAX);
    Ok(networks)
}

/// Interfaces that the Mill has left that lives in `home`.
pub fn left(home: &Path) -> Result<Vec<String>, MeshError> {
    Ok(link::Owner::of(home).links()?.into_iter().map(|link| link.name).collect())
}

pub fn sweep(home: &Path) -> Result<(), MeshError> {
    link::Owner::of(home).links()?.iter().try_for_each(|link| link::remove(link, &mut vec![]))
}

/// Returns a function that turns an error of the kernel while `doing` into a [`MeshError`].
fn refused(doing: &'static str) -> impl FnOnce(rustix::io::Errno) -> MeshError {
    move |errno| MeshError::Kernel { doing, source: Arc::new(errno.into()) }
}

/// Does what waits for the kernel on a thread of its own: to make or remove a device takes it milliseconds.
async fn aside<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, MeshError> + Send + 'static,
) -> Result<T, MeshError> {
    mill_drivers_system::files::off_thread(work).await.unwrap_or(Err(MeshError::Interrupted))
}
