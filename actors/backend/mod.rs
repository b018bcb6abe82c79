//! Defines the functions that the API needs from its node beyond the replicated state. They form one small trait, so
//! that the API and the monitor depend on no process.

mod member;

use std::collections::BTreeMap;
use std::future::Future;

use mill_api::ApiError;
use mill_api::daemon::{InitRequest, Initialized};
use mill_api::doctor::Finding;
use mill_api::join::{JoinCluster, JoinedCluster};
use mill_api::pulling::{Layer, Pulling};
use mill_api::recovery::{Restoration, RestoreRequest};
use mill_api::top::DiskSpace;
use mill_drivers::cloud::Cloud;
use mill_drivers::containers::Containers;
use mill_drivers::datapath::{InputRules, PathReport, PathTargets};
use mill_drivers::images::{self, Images, Progress};
use mill_drivers::ingress::PortOutcome;
use mill_drivers::logs::Logs;
use mill_drivers::mesh::Peers;
use mill_drivers::node_directory::ClusterKeys;
use mill_drivers::notify::Notifier;
use mill_drivers::seal::Seal;
use mill_drivers::ship::Shipper;
use mill_drivers::sockets::Sockets;
use mill_drivers::store::Stores;
use mill_drivers::volumes::{VolumeStatus, Volumes};
use mill_fsm::Command;
use mill_model::isolation::RefusedAttempts;
use mill_model::traffic::{IngressTraffic, RequestSpan};
use mill_model::{AllocId, Bytes, Ipv4Net, Timestamp, VolumeId, Workload};
use mill_views::LocalStatus;

pub use member::{DaemonInfo, Member};

use crate::kit::{ActorInfo, Introspect};
use crate::mesh;
use crate::volumes::{Confirmations, VolumeProgress};

/// Returns a pull in the shape of the API.
pub(crate) fn pulling(progress: &Progress) -> Pulling {
    let layer = |layer: &images::Layer| Layer {
        digest: layer.digest.clone(),
        bytes_done: layer.bytes_done,
        bytes_total: layer.bytes_total,
        unpacked: layer.unpacked,
    };
    Pulling {
        bytes_done: progress.bytes_done(),
        bytes_total: progress.bytes_total(),
        layers: progress.layers.iter().map(layer).collect(),
        trouble: progress.trouble.clone(),
    }
}

/// Disk use of the node.
#[derive(Debug, Clone, Default)]
pub struct DiskUse {
    /// The disk that holds the node's data. `None` if it can't be measured.
    pub space: Option<DiskSpace>,
    /// The disk that holds its persistent volumes. An operator may have mounted another one there.
    pub volume_space: Option<DiskSpace>,
    /// Space that each alloc takes outside of its persistent volumes.
    pub allocs: BTreeMap<AllocId, Bytes>,
    /// Space that each kind of data takes, such as logs or images.
    pub shares: BTreeMap<String, Bytes>,
}

/// The node behind the API.
pub trait Backend: Clone + Send + Sync + 'static {
    /// Its images: asked what tags mean.
    type Images: Images;
    /// The output of its containers.
    type Logs: Logs;
    /// Type that seals and opens secrets.
    type Seal: Seal;
    /// Its containers: programs are run in them.
    type Containers: Containers;
    /// Sockets of the machine.
    type Sockets: Sockets;
    type Volumes: Volumes;
    type Stores: Stores;
    type Cloud: Cloud;
    type Notifier: Notifier;
    type Shipper: Shipper;

    fn images(&self) -> &Self::Images;

    /// The output of its containers.
    fn logs(&self) -> &Self::Logs;

    /// Type that seals and opens secrets.
    fn seal(&self) -> &Self::Seal;

    fn containers(&self) -> &Self::Containers;

    fn sockets(&self) -> &Self::Sockets;

    fn volumes(&self) -> &Self::Volumes;

    fn stores(&self) -> &Self::Stores;

    fn cloud(&self) -> &Self::Cloud;

    fn notifier(&self) -> &Self::Notifier;

    fn shipper(&self) -> &Self::Shipper;

    fn volume_progress(&self) -> &VolumeProgress;

    fn confirmations(&self) -> &Confirmations;

    /// Fills `bytes` with unpredictable random data.
    ///
    /// # Errors
    /// The system provides no randomness.
    fn draw(&self, bytes: &mut [u8]) -> Result<(), ApiError>;

    /// Makes a CA that may become the cluster's; what makes it that. The present one is trusted until then.
    fn next_ca(&self, until: Timestamp) -> impl Future<Output = Result<Command, ApiError>> + Send;

    /// Returns the traffic that the node's ingress has answered.
    fn traffic(&self) -> impl Future<Output = Result<IngressTraffic, ApiError>> + Send;

    /// Returns the ports that the node's ingress has opened or failed to open.
    fn ports(&self) -> impl Future<Output = Result<Vec<PortOutcome>, ApiError>> + Send;

    /// Takes the spans that the ingress has. A plane that is away has none.
    fn take_spans(&self) -> impl Future<Output = Vec<RequestSpan>> + Send;

    /// Returns what the plane has counted, in the text format of Prometheus.
    fn plane_metrics(&self) -> impl Future<Output = Result<String, ApiError>> + Send;

    /// Returns the attempts of the node's containers to reach one of these workloads that its kernel has refused.
    fn refusals(&self, known: Vec<Workload>) -> impl Future<Output = Vec<RefusedAttempts>> + Send;

    /// Tries the paths of the container network. `None`: this node has no part in one.
    fn probe_paths(&self, targets: PathTargets) -> impl Future<Output = Option<PathReport>> + Send;

    /// Reads the node's iptables rules, if they deny incoming packets by default.
    fn input_rules(&self) -> impl Future<Output = Option<InputRules>> + Send;

    /// Reports changes of the node's interfaces and firewall rules.
    fn network_changes(&self) -> tokio::sync::watch::Receiver<()>;

    /// Lists the networks that the node has routes to, without Mill's own.
    fn routed_networks(&self) -> impl Future<Output = Vec<Ipv4Net>> + Send;

    /// Returns the disk use of the node and of its allocs.
    fn disk_use(&self) -> impl Future<Output = DiskUse> + Send;

    /// Returns the size and use of a persistent volume, if the node has its data.
    fn volume_status(&self, volume: &VolumeId) -> impl Future<Output = Option<VolumeStatus>> + Send;

    fn now(&self) -> Timestamp;

    /// Returns the node's current local facts, which are not in the log.
    fn moment(&self) -> LocalStatus;

    /// Makes a new cluster of this node. Answers when the node is a member.
    fn init(&self, request: InitRequest) -> impl Future<Output = Result<Initialized, ApiError>> + Send;

    /// Has this node join a cluster. Answers when the node is a member.
    fn join(&self, request: JoinCluster) -> impl Future<Output = Result<JoinedCluster, ApiError>> + Send;

    /// Makes a cluster of this node, with the state of a backup.
    fn restore(&self, request: RestoreRequest) -> impl Future<Output = Result<Restoration, ApiError>> + Send;

    /// Returns the keys that every node of the cluster has, for a node that is being admitted.
    ///
    /// # Errors
    /// The node's keys can't be read.
    fn shared(&self) -> Result<ClusterKeys, ApiError>;

    /// This node's end of the mesh and how it goes with the others; `None`: there is none.
    fn mesh(&self) -> impl Future<Output = Result<Option<(mesh::MeshStatus, Peers)>, ApiError>> + Send;

    /// Looks at the machine.
    fn doctor(&self) -> impl Future<Output = Vec<Finding>> + Send;

    /// The daemon's own tree; `None` until it is up.
    fn daemon_actors(&self) -> Option<Introspect>;

    /// The plane's tree.
    fn plane_actors(&self) -> impl Future<Output = Result<ActorInfo, ApiError>> + Send;

    /// Has an actor of the plane started again.
    fn restart_plane_actor(&self, path: &str) -> impl Future<Output = Result<(), ApiError>> + Send;

    /// The plane's process; `None`: it wasn't found.
    fn plane_pid(&self) -> Option<u32>;
}
