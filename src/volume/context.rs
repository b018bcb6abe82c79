//! Defines the facts that a state machine reads in each step.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use mill_fsm::Cluster;
use mill_model::limits::VOLUME_REASON_CHARS_MAX;
use mill_model::text::cut;
use mill_model::{NodeId, Timestamp, Timings, VolumeId};

/// The node at the moment of a step.
#[derive(Debug, Clone, Copy)]
pub struct Context<'a> {
    /// The replicated state as this node has it, which may be old.
    pub cluster: &'a Cluster,
    pub node: NodeId,
    /// The wall clock, for schedules and records.
    pub now: Timestamp,
    /// A clock that never jumps, for pauses.
    pub uptime: Duration,
    pub timings: &'a Timings,
    /// True if the node lacks the root key, and therefore the key of the backup store.
    pub is_sealed: bool,
    /// The cloud volumes that have a mount point on the node, and whether each is ready for containers.
    pub disks: &'a BTreeMap<VolumeId, bool>,
}

impl Context<'_> {
    pub(crate) fn name_of(&self, node: NodeId) -> String {
        self.cluster.nodes.get(&node).map_or_else(|| format!("node {node}"), |it| it.facts.name.to_string())
    }

    /// Describes a failure of this node for the replicated state.
    pub(crate) fn reason(&self, error: impl Display) -> String {
        cut(format!("{}: {error}", self.name_of(self.node)), VOLUME_REASON_CHARS_MAX)
    }
}
