//! Defines the types of `GET /v1/allocs?project=&service=&all=`.

use std::net::IpAddr;

use mill_model::ports::MappedPort;
use mill_model::spec::OneOff;
use mill_model::{
    AllocId, DeployId, Ended, Failure, Incarnation, NodeName, Phase, ProjectName, SpecHash, Timestamp,
};
use mill_model::{Workload, WorkloadName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::client::{Api, ClientError};
use crate::endpoint::{Effect, Endpoint};
use crate::nodes::Usage;
use crate::pulling::Pulling;
use crate::tasks::SignalRequest;

pub const LIST: Endpoint<(), AllocQuery, Vec<Alloc>> =
    Endpoint::get("/v1/allocs", "List allocs: the instances of services and tasks");
pub const SIGNAL: Endpoint<String, SignalRequest, Alloc> =
    Endpoint::post("/v1/allocs/{name}/signal", "Send a signal to a replica or task").effect(Effect::Write);

impl Api {
    pub async fn allocs(&self, query: &AllocQuery) -> Result<Vec<Alloc>, ClientError> {
        self.call(LIST, &(), query).await
    }
}

/// Filter for the list of allocs. Empty: all live allocs.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AllocQuery {
    /// Only of this project.
    #[serde(default)]
    pub project: Option<ProjectName>,
    /// Only of the services and tasks of this name.
    #[serde(default)]
    pub service: Option<WorkloadName>,
    /// Ended ones too.
    #[serde(default)]
    pub all: bool,
}

/// One placed instance of a service or task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Alloc {
    /// Id of the alloc.
    pub id: AllocId,
    /// Service or task of which the alloc is an instance.
    pub workload: Workload,
    /// Kind of the workload: service or task.
    pub kind: WorkloadKind,
    /// The replica's number, from 0.
    pub index: u32,
    /// Node on which the alloc is placed.
    pub node: NodeName,
    /// Address of its ports: its own in private mode, otherwise its node's.
    pub address: IpAddr,
    /// Phase of the alloc's life cycle.
    pub phase: Phase,
    /// Start of the current phase.
    pub since: Timestamp,
    /// Time at which the alloc was placed.
    pub created_at: Timestamp,
    /// Its current or last run; 0 before the first.
    pub incarnation: Incarnation,
    /// Times that it was started again after a failure.
    pub restarts: u32,
    /// Its ports and where they are reached.
    pub ports: Vec<MappedPort>,
    /// End of its last incarnation.
    #[serde(default)]
    pub last_end: Option<Ended>,
    /// Current problem of the alloc, such as the result of a failed health check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ailment: Option<Failure>,
    /// Hash of the spec that it runs.
    pub spec_hash: SpecHash,
    /// True if the alloc runs an older version than its service wants.
    pub old: bool,
    /// The deploy that placed it.
    pub deploy: DeployId,
    /// Current resource use of the alloc; `None` if it isn't measured yet.
    #[serde(default)]
    pub used: Option<Usage>,
    /// Progress of pulling its image. Present only while the alloc waits for the image and its node has begun to
    /// fetch it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pulling: Option<Pulling>,
    /// Present for a container of `compose run`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub one_off: Option<OneOff>,
    /// The first alloc of its container, if this one continues that container after a restart or a stop.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub continues: Option<AllocId>,
}

/// Kind of a workload: services run for ever, tasks run to their end.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum WorkloadKind {
    /// Long-running and replicated.
    #[default]
    Service,
    /// Runs to its end.
    Task,
}
