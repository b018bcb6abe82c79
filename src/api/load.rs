//! `GET /v1/load`: resource use and requests over the last hours, for plots.

use mill_model::{Bytes, Millicores, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::endpoint::Endpoint;
use crate::routes::RouteTraffic;

pub const GET: Endpoint<(), LoadQuery, Load> = Endpoint::get(
    "/v1/load",
    "Get resource usage and request statistics for the last four hours",
)
.details(
    "Each node keeps its own data in memory, since its daemon started. Data of unreachable nodes is missing.",
);

/// Selects what is added up.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LoadQuery {
    /// Projects and services, with commas between them: `blog,shop/web`. By default all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub of: Option<String>,
}

/// Resource use and requests over time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Load {
    /// Time that one point covers.
    pub step_ms: u64,
    /// Upper ends of the classes in `durations`. Its last class has none.
    pub classes_ms: Vec<u32>,
    /// Oldest first. A step in which nothing ran has none.
    pub points: Vec<LoadPoint>,
}

/// Resource use and requests within one step.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LoadPoint {
    /// End of the step.
    pub at: Timestamp,
    /// Mean use of processors.
    pub cpu: Millicores,
    /// Memory in use at its end.
    pub memory: Bytes,
    /// Requests from outside.
    pub traffic: RouteTraffic,
}

impl LoadPoint {
    pub fn add(&mut self, other: &Self) {
        self.cpu = Millicores(self.cpu.0.saturating_add(other.cpu.0));
        self.memory = Bytes(self.memory.0.saturating_add(other.memory.0));
        self.traffic.add(&other.traffic);
    }
}
