//! Describes the effect of a node's reboot on the workloads that run there.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Workload;

/// The forecast for one service or task on a node that is drained without its volumes, and then rebooted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RebootImpact {
    /// Its name and project.
    #[serde(flatten)]
    pub workload: Workload,
    /// The way in which it gets through the reboot.
    pub effect: RebootEffect,
    /// Number of its containers that will leave the node, and haven't ended yet.
    pub leaving: u32,
    /// Number of its replicas on other nodes that are up.
    pub elsewhere: u32,
}

/// The way in which a service or task gets through a reboot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RebootEffect {
    /// Its replicas are replaced on other nodes without a gap.
    Moves,
    /// Its replicas stop before their replacements start on other nodes.
    Restarts,
    /// Its replicas stay with their volumes, and are down during the reboot.
    KeepsVolume,
    /// No other node can run all of its replicas. The remaining ones are down during the reboot.
    NoOtherNode,
    /// It runs on each node, and this node's replica stops.
    PerNode,
    /// It is a task, which runs to its end first.
    Task,
}
