//! Defines the values that one actor of a node publishes and others read.
//!
//! # Why
//! - **Readers need no mailbox.** The API reads the progress of a pull even while the actor that pulls is busy or restarts.
//! - **The types are here, not with their publishers.** Several publishers receive all of [`Channels`] in their
//!   context, so importing a type from one of them would make a cycle.

mod confirmations;
mod member;
mod peer_health;
mod pull_progress;
mod volume_progress;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddrV4;
use std::sync::Arc;

use mill_api::nodes::Usage;
use mill_drivers_pki::seal::DatagramSeal;
use mill_model::dns::DnsTable;
use mill_model::ingress::IngressTable;
use mill_model::{ClusterKeyId, ContainerName, MeshPublicKey, Timestamp};
use tokio::sync::watch;

pub use confirmations::Confirmations;
pub use member::Member;
pub use peer_health::{GossipFacts, PeerHealth, PeerMap, pairs_apart};
pub use pull_progress::PullProgress;
pub(crate) use volume_progress::BackupProgress;
pub use volume_progress::{VolumeProgress, VolumeTrouble};

use crate::rpc::Peers;

/// Values that one child of the root actor publishes and others read. They outlive a restart of any child.
#[derive(Default)]
pub struct Channels {
    /// Name and certificate with which the API answers.
    pub member: watch::Sender<Option<Arc<Member>>>,
    /// Connections to other nodes, for the API.
    pub peers: watch::Sender<Option<Peers>>,
    /// Public keys by which the mesh knows this node, the key in use first.
    pub mesh_keys: watch::Sender<Vec<MeshPublicKey>>,
    pub(crate) keys_in_use: watch::Sender<KeysInUse>,
    /// Set when the node has got its root key.
    pub is_unsealed: watch::Sender<bool>,
    pub gossip_seal: watch::Sender<DatagramSeal>,
    /// Condition of the other nodes.
    pub seen: watch::Sender<PeerMap>,
    pub pulls: PullProgress,
    pub used: watch::Sender<Arc<ContainerUsage>>,
    /// Progress of the data plane in serving the routes.
    pub served: watch::Sender<ServedIngress>,
    /// Reason for which the last scheduled backup failed.
    pub backup_trouble: watch::Sender<Option<String>>,
    /// Index of the log up to which this node's tables lead connections.
    pub installed: watch::Sender<u64>,
    /// The addresses of this node's containers that its kernel and its name server know.
    pub known_addresses: watch::Sender<BTreeSet<std::net::Ipv4Addr>>,
    pub volumes: Arc<VolumeProgress>,
    pub confirmations: Confirmations,
    /// The start of this daemon, as its API reports it.
    pub running_since: watch::Sender<Timestamp>,
    /// Set when this machine has been marked as a clone.
    pub is_clone: watch::Sender<bool>,
    /// File servers of this node's containers that don't answer.
    pub silent_servers: watch::Sender<BTreeSet<String>>,
}

/// Shared keys of the cluster that this node uses.
#[derive(Debug, Default)]
pub(crate) struct KeysInUse {
    /// Certificate of the CA, PEM.
    pub ca: String,
    /// `None` stands for the first cluster key.
    pub cluster_key: Option<ClusterKeyId>,
}

/// CPU and memory use of each container: the CPU time between the last two samples, and the memory at the last one.
pub type ContainerUsage = BTreeMap<ContainerName, Usage>;

/// Progress of the data plane in serving the routes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServedIngress {
    /// The table that the plane took last; `None` while the daemon reaches no plane, so that no request is served.
    pub table: Option<Arc<IngressTable>>,
    /// The names that the plane took last.
    pub names: Option<Arc<DnsTable>>,
    /// Reason that the data plane doesn't serve the whole table.
    pub trouble: Option<String>,
    /// Address on which the name server listens. `None` if it doesn't.
    pub name_server: Option<SocketAddrV4>,
    /// True if this version of the data plane has no name server.
    pub lacks_name_server: bool,
}
