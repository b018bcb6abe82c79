//! Defines the types of `GET /v1/services`.

use std::net::{Ipv4Addr, SocketAddr};

use mill_model::{Advice, AllocId, Commit, DeployId, ImageRef, SpecHash, Timestamp, Workload};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::allocs::WorkloadKind;
use crate::client::{Api, ClientError};
use crate::endpoint;
use crate::nodes::Usage;

pub const LIST: endpoint::Endpoint<(), (), Vec<Service>> =
    endpoint::Endpoint::get("/v1/services", "List services and tasks");

impl Api {
    pub async fn services(&self) -> Result<Vec<Service>, ClientError> {
        self.call(LIST, &(), &()).await
    }
}

pub(crate) const CRASHES: Advice = Advice::mend(
    "the service is restarted each time, and loses its requests and unsaved work; the warning clears after ten minutes of health",
    "`mill why SERVICE` shows the cause, and `mill logs SERVICE --all` the logs; if it is out of memory, raise `memory`",
);

/// A service or task with what runs of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Service {
    /// Its name and project.
    #[serde(flatten)]
    pub workload: Workload,
    /// Kind of the workload: service or task.
    pub kind: WorkloadKind,
    /// State of the service.
    pub state: ServiceState,
    /// The verdict for clients that wait for it. Absent if the node runs a version before 0.3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub readiness: Option<Readiness>,
    /// Image that it runs, pinned.
    pub image: ImageRef,
    /// Hash of the spec that it should run.
    pub spec_hash: SpecHash,
    /// Number of desired replicas.
    pub wanted: u32,
    /// True if a user has stopped it. `wanted` is 0 until it is started.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopped: bool,
    /// Replicas that run, healthy or not.
    pub running: u32,
    /// Replicas that are healthy.
    pub healthy: u32,
    /// Times that its living allocs were started again after a failure.
    pub restarts: u32,
    /// Addresses of its healthy replicas: at the declared ports, or without any at those that they have bound.
    pub endpoints: Vec<Endpoint>,
    /// Hosts and paths at which it is reached from outside.
    #[serde(default)]
    pub routes: Vec<String>,
    /// Its routes and published ports, as URLs where they speak HTTP. A port has the address of one node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub urls: Vec<String>,
    /// The commit of its project's current deploy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<Box<Commit>>,
    /// The address at which containers reach one of them: `${service.NAME.address}`.
    #[serde(default)]
    pub address: Option<Ipv4Addr>,
    /// Current resource use of its replicas, added up; `None` if it isn't measured yet.
    #[serde(default)]
    pub used: Option<Usage>,
    /// The deploy that gave it its version.
    pub deploy: DeployId,
    /// Time of that deploy.
    pub deployed_at: Timestamp,
    /// Description of the problem, in a sentence.
    #[serde(default)]
    pub problem: Option<String>,
    /// The times at which a task starts by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<Schedule>,
}

/// Says whether a service is ready, and whether waiting can help. The values are ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Readiness {
    /// All desired replicas are healthy, or have exited successfully.
    Ready,
    /// No replica has a node yet.
    Unplaced,
    /// Its replicas are in their first start, and have had no problem.
    Starting,
    /// A replica is in its first start, and has a problem that may pass, such as a health check that fails.
    Delayed,
    /// A replica has ended before, and is started again.
    Restarting,
    /// A replica is unhealthy.
    Unhealthy,
    /// A replica has failed, and isn't restarted.
    Crashed,
}

/// The schedule of a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Schedule {
    /// The cron expression.
    pub expression: String,
    /// IANA name of its time zone.
    pub time_zone: String,
    /// The last run that it has started. It is kept for as long as the schedule is.
    pub last_run: Option<AllocId>,
    /// Time of the next start. It is past while the start waits for a run to end.
    pub next_run: Option<Timestamp>,
}

/// Address of one replica's port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Endpoint {
    /// The declared port's name, else its number.
    pub port: String,
    /// Node address and mapped port, or where its program was seen to listen instead.
    pub address: SocketAddr,
}

/// State of a service or task.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ServiceState {
    /// As many healthy replicas as wanted.
    #[default]
    Healthy,
    /// A deploy is changing it.
    Deploying,
    /// Fewer healthy replicas than wanted, and at least one.
    Degraded,
    /// None healthy, some wanted.
    Down,
    /// No replicas are wanted.
    Stopped,
    /// A requested task that waits for a place.
    Waiting,
    /// A task that runs.
    Running,
    /// A task whose last run succeeded, or a service whose replicas have all completed.
    Done,
    /// A task whose last run failed.
    Failed,
}

mill_model::every!(ServiceState: Healthy, Deploying, Degraded, Down, Stopped, Waiting, Running, Done, Failed);

impl ServiceState {
    /// Returns the meaning of the state, and advice for the user.
    pub const fn advice(self) -> Advice {
        const WHY: &str = "`mill why NAME` shows the cause and how to fix it";
        match self {
            Self::Healthy => Advice::fine("all desired replicas are healthy"),
            Self::Deploying => {
                Advice::fine("a deploy is updating the service; the old replicas serve traffic meanwhile")
            }
            Self::Degraded => Advice::mend("at least one replica is healthy, but fewer than desired", WHY),
            Self::Down => Advice::mend("the service should be running, but no replica is healthy", WHY),
            Self::Stopped => {
                Advice::mend("the service has zero desired replicas", "`mill scale NAME 1` starts a replica")
            }
            Self::Waiting => Advice::mend(
                "the task is waiting to be placed on a node",
                "`mill why NAME` shows why no node fits",
            ),
            Self::Running => Advice::fine("the task is running"),
            Self::Done => Advice::fine("the task's last run succeeded, or the task hasn't run yet"),
            Self::Failed => Advice::mend("the task's last run failed", WHY),
        }
    }

    /// As people read it.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Deploying => "deploying",
            Self::Degraded => "degraded",
            Self::Down => "down",
            Self::Stopped => "stopped",
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Done => "done",
            Self::Failed => "failed",
        }
    }
}
