//! Answers the API requests that need the node itself and not only the replicated state.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use mill_actors::backend::{Backend, DiskUse, pulling};
use mill_actors::channels::{Channels, Confirmations, PeerHealth, VolumeProgress, pairs_apart};
use mill_actors::introspect;
use mill_actors::kit::{ActorInfo, Address, AskError, Introspect};
use mill_actors::plane::{read_peers, read_port, read_traffic};
use mill_actors::{keys, mesh};
use mill_api::daemon::{InitRequest, Initialized};
use mill_api::doctor::Finding;
use mill_api::join::{JoinCluster, JoinedCluster};
use mill_api::recovery::{Restoration, RestoreRequest};
use mill_api::{ApiError, Code};
use mill_drivers::disk_survey::DiskSurvey;
use mill_drivers::node_drivers::{Drivers, NodeDrivers};
use mill_drivers_network::datapath::{InputRules, Mode, PathReport, PathTargets};
use mill_drivers_network::ingress::PortOutcome;
use mill_drivers_network::mesh::Peers;
use mill_drivers_pki::certificates::ClusterKeys;
use mill_drivers_pki::node_directory::NodeDirectory;
use mill_drivers_storage::volumes::VolumeStatus;
use mill_drivers_telemetry::logs::Logs;
use mill_fsm::Command;
use mill_model::isolation::RefusedAttempts;
use mill_model::traffic::{IngressTraffic, RequestSpan};
use mill_model::{Ipv4Net, Timestamp, VolumeId, Workload};
use mill_rpc::v1;
use mill_rpc::v1::plane_client::PlaneClient;
use mill_views::LocalStatus;

use tonic::transport::{Channel, Endpoint};

use super::Msg;
use super::disk_use;
use super::member_actors::Addresses;

/// Looks at the machine.
pub type Doctor = Arc<dyn Fn() -> BoxFuture<'static, Vec<Finding>> + Send + Sync>;

/// The node behind its API.
pub(super) struct NodeBackend {
    pub(super) outside: NodeDrivers,
    pub(super) doctor: Doctor,
    pub(super) disk_survey: Arc<DiskSurvey>,
    pub(super) root: Address<Msg>,
    pub(super) home: Arc<NodeDirectory>,
    /// The daemon's tree.
    pub(super) actors: Introspect,
    /// The plane's socket.
    pub(super) plane: PathBuf,
    pub(super) channels: Arc<Channels>,
    pub(super) addresses: Arc<Addresses>,
    pub(super) timings: Arc<mill_model::Timings>,
}

#[async_trait]
impl Backend for NodeBackend {
    fn drivers(&self) -> &Drivers {
        &self.outside.drivers
    }

    fn logs(&self) -> &Arc<dyn Logs> {
        &self.outside.logs
    }

    fn confirmations(&self) -> &Confirmations {
        &self.channels.confirmations
    }

    fn volume_progress(&self) -> &VolumeProgress {
        &self.channels.volumes
    }

    fn draw(&self, bytes: &mut [u8]) -> Result<(), ApiError> {
        self.outside.random.fill(bytes).map_err(|error| {
            ApiError::new(Code::Unavailable, "failed to get random bytes from the system")
                .because(error.to_string())
        })
    }

    fn now(&self) -> Timestamp {
        self.outside.drivers.clock.now()
    }

    fn moment(&self) -> LocalStatus {
        let unmapped = match self.outside.drivers.datapath.mode() {
            Mode::Kernel => None,
            Mode::Fallback { reason } => Some(reason),
        };
        let used = Arc::clone(&self.channels.used.borrow());
        let now = self.now();
        let since = |peer: &PeerHealth| Timestamp(now.0.saturating_sub(millis(peer.since.elapsed())));
        let seen = self.channels.seen.borrow();
        let standings = seen.iter().map(|(node, peer)| (*node, (peer.standing, since(peer)))).collect();
        let ingress_trouble = self.channels.served.borrow().trouble.clone();
        let pulls =
            self.channels.pulls.now().iter().map(|(image, pull)| (image.clone(), pulling(pull))).collect();
        let ahead = self.channels.pulls.ahead();
        let apart = pairs_apart(&seen);
        let backup_trouble = self.channels.backup_trouble.borrow().clone();
        let (silent_servers, is_sealed) =
            (self.channels.silent_servers.borrow().clone(), self.drivers().seal.is_sealed());
        LocalStatus {
            pulls,
            ahead,
            used,
            unmapped,
            profile_failure: self.drivers().containers.profile_failure(),
            ingress_trouble,
            standings,
            apart,
            backup_trouble,
            silent_servers,
            is_sealed,
        }
    }

    async fn init(&self, request: InitRequest) -> Result<Initialized, ApiError> {
        let deadline = self.timings.write_deadline * 3;
        let answer = self.root.ask(deadline, |reply| Msg::Init { request, reply }).await;
        answer.map_err(|error| unanswered(&error))?
    }

    async fn join(&self, request: JoinCluster) -> Result<JoinedCluster, ApiError> {
        // To be taken in, then to be given the state.
        let deadline = self.timings.api_write_deadline;
        let answer = self.root.ask(deadline, |reply| Msg::Join { request, reply }).await;
        answer.map_err(|error| unanswered(&error))?
    }

    async fn restore(&self, request: RestoreRequest) -> Result<Restoration, ApiError> {
        let (deadline, request) = (self.timings.api_write_deadline, Box::new(request));
        let answer = self.root.ask(deadline, |reply| Msg::Restore { request, reply }).await;
        answer.map_err(|error| unanswered(&error))?
    }

    fn shared(&self) -> Result<ClusterKeys, ApiError> {
        self.home.keys().map(|keys| keys.shared()).map_err(|error| {
            ApiError::new(Code::Unavailable, "this node can't admit new nodes")
                .because(error.to_string())
                .hint("join through another node of the cluster")
        })
    }

    async fn next_ca(&self, until: Timestamp) -> Result<Command, ApiError> {
        let keys = self.addresses.keys.borrow().clone();
        let keys = keys.ok_or_else(|| ApiError::new(Code::Unavailable, "this node belongs to no cluster"))?;
        let answer = keys.ask(self.timings.ask_deadline, |reply| keys::Msg::PrepareCa { until, reply }).await;
        answer.map_err(|error| unanswered(&error))?
    }

    async fn mesh(&self) -> Result<Option<(mesh::MeshStatus, Peers)>, ApiError> {
        let Some(room) = self.addresses.mesh.borrow().clone() else { return Ok(None) };
        let told = room.ask(self.timings.ask_deadline, mesh::Msg::Tell).await;
        let mut told = told.map_err(|error| {
            ApiError::new(Code::Unavailable, "the mesh is restarting").because(error.to_string())
        })?;
        if let Some(peers) = told.peers.take() {
            return Ok(Some((told, peers)));
        }
        let channel = self.plane_channel()?;
        let mut request = tonic::Request::new(v1::MeshRequest {});
        request.set_timeout(self.timings.ask_deadline);
        let answer = PlaneClient::new(channel).mesh(request).await.map_err(|status| away(&status))?;
        let v1::MeshResponse { peers, trouble } = answer.into_inner();
        Ok(Some((mesh::MeshStatus { trouble: told.trouble.or(trouble), ..told }, read_peers(&peers))))
    }

    async fn traffic(&self) -> Result<IngressTraffic, ApiError> {
        let mut request = tonic::Request::new(v1::TrafficRequest {});
        request.set_timeout(self.timings.ask_deadline);
        let answer = PlaneClient::new(self.plane_channel()?).traffic(request).await;
        Ok(read_traffic(&answer.map_err(|status| away(&status))?.into_inner()))
    }

    async fn ports(&self) -> Result<Vec<PortOutcome>, ApiError> {
        let mut request = tonic::Request::new(v1::PortsRequest {});
        request.set_timeout(self.timings.ask_deadline);
        let answer = PlaneClient::new(self.plane_channel()?).ports(request).await;
        Ok(answer
            .map_err(|status| away(&status))?
            .into_inner()
            .ports
            .into_iter()
            .filter_map(read_port)
            .collect())
    }

    async fn take_spans(&self) -> Vec<RequestSpan> {
        let Ok(channel) = self.plane_channel() else { return vec![] };
        let mut request = tonic::Request::new(v1::TakeSpansRequest {});
        request.set_timeout(self.timings.ask_deadline);
        let answer = PlaneClient::new(channel).take_spans(request).await;
        let spans = answer.into_iter().flat_map(|answer| answer.into_inner().spans);
        spans.filter_map(|span| serde_json::from_str(&span).ok()).collect()
    }

    async fn plane_metrics(&self) -> Result<String, ApiError> {
        let mut request = tonic::Request::new(v1::MetricsRequest {});
        request.set_timeout(self.timings.ask_deadline);
        let answer = PlaneClient::new(self.plane_channel()?).metrics(request).await;
        Ok(answer.map_err(|status| away(&status))?.into_inner().text)
    }

    async fn refusals(&self, known: Vec<Workload>) -> Vec<RefusedAttempts> {
        self.outside.drivers.datapath.refusals(known).await.unwrap_or_else(|error| {
            tracing::debug!(%error, "refused connections can't be read");
            vec![]
        })
    }

    async fn probe_paths(&self, targets: PathTargets) -> Option<PathReport> {
        let report = self.outside.drivers.datapath.probe_paths(targets).await;
        report.inspect_err(|error| tracing::warn!(%error, "the container network can't be probed")).ok()?
    }

    async fn input_rules(&self) -> Option<InputRules> {
        self.outside.drivers.datapath.input_rules().await
    }

    fn network_changes(&self) -> tokio::sync::watch::Receiver<()> {
        self.outside.drivers.datapath.network_changes()
    }

    async fn routed_networks(&self) -> Vec<Ipv4Net> {
        let networks = self.outside.mesh.networks().await;
        networks.inspect_err(|error| tracing::warn!(%error, "the routes can't be listed")).unwrap_or_default()
    }

    async fn disk_use(&self) -> DiskUse {
        disk_use::measure(&self.outside.drivers, self.home.path(), &self.disk_survey).await
    }

    async fn volume_status(&self, volume: &VolumeId) -> Option<VolumeStatus> {
        self.outside.drivers.volumes.status(volume).await
    }

    async fn doctor(&self) -> Vec<Finding> {
        (self.doctor)().await
    }

    fn daemon_actors(&self) -> Option<Introspect> {
        Some(self.actors.clone())
    }

    async fn plane_actors(&self) -> Result<ActorInfo, ApiError> {
        self.plane_tree()?.tree().await.map_err(|error| away(&error))
    }

    async fn restart_plane_actor(&self, path: &str) -> Result<(), ApiError> {
        self.plane_tree()?.restart(path).await.map_err(|error| away(&error))
    }

    fn plane_pid(&self) -> Option<u32> {
        mill_drivers_system::process::listener(&self.plane)
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn unanswered(error: &AskError) -> ApiError {
    ApiError::new(Code::Unavailable, "the daemon did not answer").because(error.to_string())
}

fn away(error: &dyn std::error::Error) -> ApiError {
    ApiError::new(Code::Unavailable, "the plane did not answer").because(error.to_string())
}

impl NodeBackend {
    /// The plane's tree, over a connection of its own: it is looked at rarely.
    fn plane_tree(&self) -> Result<introspect::Client, ApiError> {
        Ok(introspect::Client::new(self.plane_channel()?, self.timings.ask_deadline))
    }

    fn plane_channel(&self) -> Result<Channel, ApiError> {
        let endpoint = Endpoint::from_shared(format!("unix:{}", self.plane.display()));
        Ok(endpoint.map_err(|error| away(&error))?.connect_lazy())
    }
}
