//! `GET /v1/top`: resource use of nodes and allocs, read from the kernel on each request.
//!
//! # Why
//! Processor time is returned as a counter with the time at which it was read. The client computes rates from two
//! answers, over any interval it likes. The node keeps no state per client.

use std::collections::BTreeMap;

use mill_model::{AllocId, Bytes, NodeName, Phase, Resources, Timestamp, Workload};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::client::{Api, ClientError};
use crate::endpoint::Endpoint;
use crate::nodes::NodeState;
use crate::routes::RouteTraffic;

pub const GET: Endpoint<(), (), Top> = Endpoint::get("/v1/top", "Get the resource usage of nodes and allocs");

impl Api {
    pub async fn top(&self) -> Result<Top, ClientError> {
        self.call(GET, &(), &()).await
    }
}

/// One measurement of resource use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Top {
    /// The node that was asked, and asked the others.
    pub node: NodeName,
    /// Time of the measurement, by the node's wall clock.
    pub at: Timestamp,
    /// Time of the measurement, in microseconds of a clock that is never set. Two answers with the same number are
    /// the same measurement.
    pub at_us: u64,
    /// Reason for which that node doesn't know the resource use of its containers; absent if it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// The nodes, by name.
    pub nodes: Vec<TopNode>,
    /// The allocs that live, by workload and number.
    pub allocs: Vec<TopAlloc>,
}

/// A node and what it has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TopNode {
    /// Name of the node.
    pub name: NodeName,
    /// State of the node.
    pub state: NodeState,
    /// Resources that the node has for containers.
    pub capacity: Resources,
    /// Time at which the node measured its containers, in microseconds of its own clock that is never set. Absent if
    /// the node doesn't answer or couldn't measure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_us: Option<u64>,
    /// The disk that holds the node's data and its containers. Absent if the node doesn't answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskSpace>,
    /// The disk that holds its persistent volumes, which is mostly the same. Absent if the node doesn't say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume_disk: Option<DiskSpace>,
    /// The space that `volumes`, `logs`, `images`, `layers` and `other` files take of `disk`. It is measured once the disk fills up.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub disk_shares: BTreeMap<String, Bytes>,
    /// True if the allocs' `requests` have those that came in at this node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub counts_requests: bool,
}

/// Space on a node's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DiskSpace {
    /// Space that is taken, by Mill or by others.
    pub used: Bytes,
    /// Size of the disk.
    pub size: Bytes,
}

impl DiskSpace {
    /// Returns the part that is taken.
    pub fn percent(&self) -> u64 {
        self.used.0.saturating_mul(100).checked_div(self.size.0).unwrap_or_default()
    }
}

/// An alloc and what it uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TopAlloc {
    /// Id of the alloc.
    pub id: AllocId,
    /// Service or task of which the alloc is an instance.
    pub workload: Workload,
    /// Node that runs the alloc.
    pub node: NodeName,
    /// Phase of the alloc's life cycle.
    pub phase: Phase,
    /// Times that it was started again after a failure. Another number means another container: its counter begins
    /// at nothing.
    pub restarts: u32,
    /// The most that it may use: its ceilings, or without one all of its node's capacity.
    pub limit: Resources,
    /// Past and current resource use of the alloc's container. Absent if it has no container, or if its use isn't
    /// known here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spent: Option<Spent>,
    /// Space on the node's disk that the alloc takes outside of its persistent volumes. Absent if it isn't known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<Bytes>,
    /// Requests of visitors that it has had while healthy, by the node at which they came in.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub requests: BTreeMap<NodeName, RouteTraffic>,
}

impl Top {
    /// Returns the requests that allocs have had since an earlier measurement, at the nodes that took part in both.
    pub fn requests_since(&self, earlier: &Self) -> BTreeMap<AllocId, RouteTraffic> {
        let counted = |node: &NodeName| earlier.nodes.iter().any(|it| it.name == *node && it.counts_requests);
        let before: BTreeMap<_, _> =
            earlier.allocs.iter().map(|alloc| (&alloc.id, &alloc.requests)).collect();
        let mut all = BTreeMap::<AllocId, RouteTraffic>::new();
        for alloc in &self.allocs {
            for (node, now) in alloc.requests.iter().filter(|(node, _)| counted(node)) {
                let before = before.get(&alloc.id).and_then(|requests| requests.get(node));
                // Smaller counts have begun anew.
                let added = before.and_then(|before| now.since(before));
                all.entry(alloc.id.clone()).or_default().add(added.as_ref().unwrap_or(now));
            }
        }
        all
    }
}

/// Past and current resource use of a container.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Spent {
    /// Processor time since its start, in microseconds.
    pub cpu_us: u64,
    /// Memory in bytes, page cache that can be dropped not counted.
    pub memory: u64,
    /// Processes that the kernel killed because memory ran out, since its start.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub oom_kills: u64,
}

const fn is_zero(number: &u64) -> bool {
    *number == 0
}
