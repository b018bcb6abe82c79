//! The plane's side of the conversation with the daemon.

use std::collections::BTreeSet;
use std::net::SocketAddrV4;
use std::pin::Pin;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::select;
use futures::{Stream, StreamExt as _};
use mill_drivers_network::ingress::PortOutcome;
use mill_model::Timings;
use mill_model::traffic::{IngressTraffic, RequestSpan};
use mill_rpc::v1;
use mill_rpc::v1::plane_server::Plane as Conversation;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::WatchStream;
use tonic::{Request, Response, Status};

use super::carry::write_peers;
use super::logs::Progress;
use super::routes::{write_port, write_traffic};
use super::tables::{self, SetError};
use super::tunnel;
use super::wire::stream_id;
use crate::kit::{Address, AskError};

/// Counts the requests that the ingress has open with replicas.
type CountRequests = Arc<dyn Fn(&BTreeSet<SocketAddrV4>) -> usize + Send + Sync>;

/// Answers the daemon.
pub(super) struct Rpc {
    pub(super) tables: Address<tables::Msg>,
    pub(super) tunnel: Address<tunnel::Msg>,
    pub(super) progress: watch::Receiver<Progress>,
    pub(super) ingress_trouble: watch::Receiver<Option<String>>,
    pub(super) name_server: watch::Receiver<Option<SocketAddrV4>>,
    pub(super) traffic: Arc<dyn Fn() -> IngressTraffic + Send + Sync>,
    pub(super) take_spans: Arc<dyn Fn() -> Vec<RequestSpan> + Send + Sync>,
    pub(super) open_requests: CountRequests,
    pub(super) ports: Arc<dyn Fn() -> BoxFuture<'static, Vec<PortOutcome>> + Send + Sync>,
    pub(super) timings: Arc<Timings>,
}

#[tonic::async_trait]
impl Conversation for Rpc {
    async fn set_tables(
        &self,
        request: Request<v1::SetTablesRequest>,
    ) -> Result<Response<v1::SetTablesResponse>, Status> {
        let tables = request.into_inner().tables;
        let tables = tables.ok_or_else(|| Status::invalid_argument("there are no tables"))?;
        let set = |reply| tables::Msg::Set { tables, reply };
        let revision = self.tables.ask(self.timings.ask_deadline, set).await.map_err(not_asked)?;
        let revision = revision.map_err(|error| refused(&error))?;
        // Tables on disk aren't installed yet, and the caller relies on the streams being captured.
        let mut progress = self.progress.clone();
        let installed = progress.wait_for(|progress| progress.revision >= revision);
        match tokio::time::timeout(self.timings.ask_deadline, installed).await {
            Ok(Ok(progress)) => {
                Ok(Response::new(v1::SetTablesResponse { installed_revision: progress.revision }))
            }
            Ok(Err(_)) => Err(Status::unavailable("the plane is restarting")),
            Err(_) => Err(Status::deadline_exceeded("the tables are saved but not installed yet")),
        }
    }

    type StatusStream = Pin<Box<dyn Stream<Item = Result<v1::StatusResponse, Status>> + Send>>;

    async fn status(
        &self,
        _request: Request<v1::StatusRequest>,
    ) -> Result<Response<Self::StatusStream>, Status> {
        let (progress, trouble) = (self.progress.clone(), self.ingress_trouble.clone());
        let name_server = self.name_server.clone();
        let changes = select(
            WatchStream::new(progress.clone()).map(drop),
            select(
                WatchStream::from_changes(trouble.clone()).map(drop),
                WatchStream::from_changes(name_server.clone()).map(drop),
            ),
        );
        let told = changes.map(move |()| {
            let progress = progress.borrow().clone();
            Ok(v1::StatusResponse {
                installed_revision: progress.revision,
                pid: std::process::id(),
                version: env!("CARGO_PKG_VERSION").to_owned(),
                drained: progress.drained.iter().map(stream_id).collect(),
                ingress_trouble: trouble.borrow().clone(),
                name_server: Some(
                    name_server.borrow().map(|address| address.to_string()).unwrap_or_default(),
                ),
            })
        });
        Ok(Response::new(Box::pin(told)))
    }

    async fn mesh(&self, _request: Request<v1::MeshRequest>) -> Result<Response<v1::MeshResponse>, Status> {
        let told = self.tunnel.ask(self.timings.ask_deadline, tunnel::Msg::Tell).await.map_err(not_asked)?;
        let tunnel::TunnelStatus { peers, trouble } = told;
        Ok(Response::new(v1::MeshResponse { peers: write_peers(peers), trouble }))
    }

    async fn traffic(
        &self,
        _request: Request<v1::TrafficRequest>,
    ) -> Result<Response<v1::TrafficResponse>, Status> {
        Ok(Response::new(write_traffic((self.traffic)())))
    }

    async fn ports(
        &self,
        _request: Request<v1::PortsRequest>,
    ) -> Result<Response<v1::PortsResponse>, Status> {
        let ports = (self.ports)().await.into_iter().map(write_port).collect();
        Ok(Response::new(v1::PortsResponse { ports }))
    }

    async fn take_spans(
        &self,
        _request: Request<v1::TakeSpansRequest>,
    ) -> Result<Response<v1::TakeSpansResponse>, Status> {
        let spans = (self.take_spans)().iter().filter_map(|span| serde_json::to_string(span).ok()).collect();
        Ok(Response::new(v1::TakeSpansResponse { spans }))
    }

    async fn metrics(
        &self,
        _request: Request<v1::MetricsRequest>,
    ) -> Result<Response<v1::MetricsResponse>, Status> {
        Ok(Response::new(v1::MetricsResponse { text: crate::recorder::render() }))
    }

    async fn open_requests(
        &self,
        request: Request<v1::OpenRequestsRequest>,
    ) -> Result<Response<v1::OpenRequestsResponse>, Status> {
        let replicas = request.into_inner().replicas;
        let replicas = replicas.iter().map(|address| address.parse()).collect::<Result<_, _>>();
        let replicas = replicas.map_err(|_| Status::invalid_argument("a replica has no IPv4 address"))?;
        let end = Instant::now() + self.timings.open_requests_answer;
        let mut pause = self.timings.open_requests_look;
        loop {
            let open = (self.open_requests)(&replicas) as u64;
            if open == 0 || Instant::now() >= end {
                return Ok(Response::new(v1::OpenRequestsResponse { open }));
            }
            sleep(pause).await;
            // A request that takes long may take a little longer.
            pause = pause.mul_f32(1.5);
        }
    }
}

#[expect(clippy::needless_pass_by_value, reason = "used with map_err")]
fn not_asked(error: AskError) -> Status {
    Status::unavailable(error.to_string())
}

fn refused(error: &SetError) -> Status {
    match error {
        SetError::Stale { .. } => Status::failed_precondition(error.to_string()),
        SetError::Unreadable { source } => Status::invalid_argument(format!("{error}: {source}")),
        SetError::Disk { source } => Status::unavailable(format!("{error}: {source}")),
    }
}
