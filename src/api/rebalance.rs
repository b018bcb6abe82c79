//! `GET`, `POST` and `DELETE /v1/rebalance`: moves of replicas to nodes that suit them better.

use mill_model::{AllocId, NodeName, Timestamp, Workload};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::client::{Api, ClientError};
use crate::endpoint::{Endpoint, Route};

pub const GET: Endpoint<(), (), Rebalance> =
    Endpoint::get("/v1/rebalance", "Show the moves that would balance the nodes, and the last rebalance");
pub const BEGIN: Endpoint<(), (), Rebalance> =
    Endpoint::post("/v1/rebalance", "Rebalance replicas across nodes, one at a time").access(Access::Admin);
pub const STOP: Endpoint<(), (), Rebalance> =
    Endpoint::delete("/v1/rebalance", "Stop a rebalance; moved replicas stay").access(Access::Admin);

pub(crate) const ROUTES: &[Route] = &[GET.route, BEGIN.route, STOP.route];

impl Api {
    pub async fn rebalance(&self) -> Result<Rebalance, ClientError> {
        self.call(GET, &(), &()).await
    }

    pub async fn begin_rebalance(&self) -> Result<Rebalance, ClientError> {
        self.call(BEGIN, &(), &()).await
    }

    pub async fn stop_rebalance(&self) -> Result<Rebalance, ClientError> {
        self.call(STOP, &(), &()).await
    }
}

/// State of the last rebalance, and the moves that would balance the nodes now.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Rebalance {
    pub state: RebalanceState,
    /// Time at which it was requested; `None` if there was none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Timestamp>,
    /// Number of replicas that were moved.
    pub moved: u32,
    /// The replica that leaves its node as soon as its successor is healthy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moving: Option<ReplicaMove>,
    /// Reason for a failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Moves that are left, in their order. Replicas of services that are being changed aren't considered.
    pub next: Vec<ReplicaMove>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RebalanceState {
    /// There was none yet, or the last one has balanced the nodes.
    #[default]
    Balanced,
    /// It goes on, or begins when the nodes have been up for a while.
    Active,
    /// It was stopped, or switched off by the cluster's settings.
    Stopped,
    /// The successor of a replica didn't become healthy, so that the replica stayed.
    Failed,
}

/// Move of a replica to another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaMove {
    pub alloc: AllocId,
    pub service: Workload,
    pub from: NodeName,
    /// `None` as long as its successor has no place.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<NodeName>,
}
