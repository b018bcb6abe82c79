//! The connection to a plane.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use mill_rpc::v1;
use mill_rpc::v1::plane_client::PlaneClient;
use thiserror::Error;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status, Streaming};

/// Error of connecting to the data plane.
#[derive(Debug, Error)]
pub enum LinkError {
    /// No process listens at the data plane's socket.
    #[error("the data plane isn't listening on its socket")]
    Absent {
        /// The transport's reason.
        source: tonic::transport::Error,
    },
    /// It didn't answer as it should.
    #[error("the plane did not answer")]
    Call { source: Box<Status> },
    /// It took longer than it may.
    #[error("the plane did not answer in time")]
    Deadline,
    /// It has ended, or closed the connection.
    #[error("the plane has closed the connection")]
    Closed,
}

/// A plane that is reached.
#[derive(Clone)]
pub(super) struct PlaneConnection {
    client: PlaneClient<Channel>,
    pid: u32,
}

impl fmt::Debug for PlaneConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Plane({})", self.pid)
    }
}

/// A fresh connection.
#[derive(Debug)]
pub struct NewConnection {
    pub(super) plane: PlaneConnection,
    pub(super) followed: StatusSubscription,
}

/// Status of the data plane, and the stream of its later reports.
#[derive(Debug)]
pub struct StatusSubscription {
    pub(super) status: v1::StatusResponse,
    pub(super) more: Streaming<v1::StatusResponse>,
}

impl PlaneConnection {
    pub(super) fn pid(&self) -> u32 {
        self.pid
    }

    /// Sends tables; the revision that is installed then.
    pub(super) async fn set(mut self, tables: v1::Tables, deadline: Duration) -> Result<u64, LinkError> {
        let mut request = Request::new(v1::SetTablesRequest { tables: Some(tables) });
        request.set_timeout(deadline);
        let answer = self.client.set_tables(request).await.map_err(call)?;
        Ok(answer.into_inner().installed_revision)
    }
}

/// Reaches the plane at `socket` and hears how it is.
pub(super) async fn connect(socket: PathBuf, deadline: Duration) -> Result<NewConnection, LinkError> {
    let reach = async {
        let absent = |source| LinkError::Absent { source };
        let endpoint = Endpoint::from_shared(format!("unix:{}", socket.display())).map_err(absent)?;
        let mut client = PlaneClient::new(endpoint.connect().await.map_err(absent)?);
        let more = client.status(v1::StatusRequest {}).await.map_err(call)?.into_inner();
        let followed = follow(more).await?;
        Ok(NewConnection { plane: PlaneConnection { client, pid: followed.status.pid }, followed })
    };
    tokio::time::timeout(deadline, reach).await.unwrap_or(Err(LinkError::Deadline))
}

/// Waits for the plane's next word about itself.
pub(super) async fn follow(mut more: Streaming<v1::StatusResponse>) -> Result<StatusSubscription, LinkError> {
    let status = more.message().await.map_err(call)?.ok_or(LinkError::Closed)?;
    Ok(StatusSubscription { status, more })
}

fn call(status: Status) -> LinkError {
    LinkError::Call { source: Box::new(status) }
}
