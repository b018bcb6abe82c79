//! Defines the functions that the API needs from its node beyond the replicated state. They form one small trait, so
//! that the API and the monitor depend on no process.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use mill_api::ApiError;
use mill_api::daemon::{InitRequest, Initialized};
use mill_api::doctor::Finding;
use mill_api::join::{JoinCluster, JoinedCluster};
use mill_api::pulling::{Layer, Pulling};
use mill_api::recovery::{Restoration, RestoreRequest};
use mill_api::top::DiskSpace;
use mill_drivers::node_drivers::Drivers;
use mill_drivers_network::datapath::{InputRules, PathReport, PathTargets};
use mill_drivers_network::ingress::PortOutcome;
use mill_drivers_network::mesh::Peers;
use mill_drivers_pki::certificates::ClusterKeys;
use mill_drivers_runtime::images::{self, Progress};
use mill_drivers_storage::volumes::VolumeStatus;
use mill_drivers_telemetry::logs::Logs;
use mill_fsm::Command;
use mill_model::isolation::RefusedAttempts;
use mill_model::traffic::{IngressTraffic, RequestSpan};
use mill_model::{AllocId, Bytes, Ipv4Net, NodeName, Timestamp, VolumeId, Workload};
use mill_views::LocalStatus;

use crate::channels::{Confirmations, VolumeProgress};
use crate::kit::{ActorInfo, Introspect};
use crate::mesh;

/// Returns a pull in the shape of the API.
pub fn pulling(progress: &Progress) -> Pulling {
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

/// This process and its machine.
#[derive(Debug, Clone)]
pub struct DaemonInfo {
    /// Name that the node would get if it became a member now.
    pub node: NodeName,
    /// Version of the binary.
    pub version: String,
    pub since: Timestamp,
    /// Directory in which the daemon keeps its data.
    pub data_dir: PathBuf,
    /// Reason why the node no longer belongs to a cluster. `None` if it never belonged to one, or still does.
    pub was: Option<String>,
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
#[async_trait]
pub trait Backend: Send + Sync + 'static {
    fn drivers(&self) -> &Drivers;

    /// Returns the output of the node's containers.
    fn logs(&self) -> &Arc<dyn Logs>;

    fn volume_progress(&self) -> &VolumeProgress;

    fn confirmations(&self) -> &Confirmations;

    /// Fills `bytes` with unpredictable random data.
    ///
    /// # Errors
    /// The system provides no randomness.
    fn draw(&self, bytes: &mut [u8]) -> Result<(), ApiError>;

    /// Makes a CA that may become the cluster's; what makes it that. The present one is trusted until then.
    async fn next_ca(&self, until: Timestamp) -> Result<Command, ApiError>;

    /// Returns the traffic that the node's ingress has answered.
    async fn traffic(&self) -> Result<IngressTraffic, ApiError>;

    /// Returns the ports that the node's ingress has opened or failed to open.
    async fn ports(&self) -> Result<Vec<PortOutcome>, ApiError>;

    /// Takes the spans that the ingress has. A plane that is away has none.
    async fn take_spans(&self) -> Vec<RequestSpan>;

    /// Returns what the plane has counted, in the text format of Prometheus.
    async fn plane_metrics(&self) -> Result<String, ApiError>;

    /// Returns the attempts of the node's containers to reach one of these workloads that its kernel has refused.
    async fn refusals(&self, known: Vec<Workload>) -> Vec<RefusedAttempts>;

    /// Tries the paths of the container network. `None`: this node has no part in one.
    async fn probe_paths(&self, targets: PathTargets) -> Option<PathReport>;

    /// Reads the node's iptables rules, if they deny incoming packets by default.
    async fn input_rules(&self) -> Option<InputRules>;

    /// Reports changes of the node's interfaces and firewall rules.
    fn network_changes(&self) -> tokio::sync::watch::Receiver<()>;

    /// Lists the networks that the node has routes to, without Mill's own.
    async fn routed_networks(&self) -> Vec<Ipv4Net>;

    /// Returns the disk use of the node and of its allocs.
    async fn disk_use(&self) -> DiskUse;

    /// Returns the size and use of a persistent volume, if the node has its data.
    async fn volume_status(&self, volume: &VolumeId) -> Option<VolumeStatus>;

    fn now(&self) -> Timestamp;

    /// Returns the node's current local facts, which are not in the log.
    fn moment(&self) -> LocalStatus;

    /// Makes a new cluster of this node. Answers when the node is a member.
    async fn init(&self, request: InitRequest) -> Result<Initialized, ApiError>;

    /// Has this node join a cluster. Answers when the node is a member.
    async fn join(&self, request: JoinCluster) -> Result<JoinedCluster, ApiError>;

    /// Makes a cluster of this node, with the state of a backup.
    async fn restore(&self, request: RestoreRequest) -> Result<Restoration, ApiError>;

    /// Returns the keys that every node of the cluster has, for a node that is being admitted.
    ///
    /// # Errors
    /// The node's keys can't be read.
    fn shared(&self) -> Result<ClusterKeys, ApiError>;

    /// This node's end of the mesh and how it goes with the others; `None`: there is none.
    async fn mesh(&self) -> Result<Option<(mesh::MeshStatus, Peers)>, ApiError>;

    /// Looks at the machine.
    async fn doctor(&self) -> Vec<Finding>;

    /// The daemon's own tree; `None` until it is up.
    fn daemon_actors(&self) -> Option<Introspect>;

    /// The plane's tree.
    async fn plane_actors(&self) -> Result<ActorInfo, ApiError>;

    /// Has an actor of the plane started again.
    async fn restart_plane_actor(&self, path: &str) -> Result<(), ApiError>;

    /// The plane's process; `None`: it wasn't found.
    fn plane_pid(&self) -> Option<u32>;
}
