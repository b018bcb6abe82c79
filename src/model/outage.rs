//! Defines the status of a machine whose daemon doesn't answer.

use std::collections::{BTreeMap, BTreeSet};

use crate::{AllocId, NodeId};

/// Results of machine probes. A node is absent if its daemon answers, or if the first probe is still open.
pub type Outages = BTreeMap<NodeId, Outage>;

/// Status of a machine whose daemon doesn't answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outage {
    pub machine: Reachability,
    /// Allocs that had no running container at the last answer of the machine's data plane.
    pub exited: BTreeSet<AllocId>,
}

/// Result of probing a machine's data plane.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reachability {
    /// The data plane answers.
    Up,
    /// Probes have failed for a short time. New connections prefer other machines.
    Suspect,
    /// Neither the daemon nor the data plane has answered within the node timeout.
    Unreachable,
}

impl Outage {
    /// Returns true if the alloc's container is considered gone.
    pub fn has_lost(&self, alloc: &AllocId) -> bool {
        self.machine == Reachability::Unreachable || self.exited.contains(alloc)
    }
}

impl From<Reachability> for Outage {
    fn from(machine: Reachability) -> Self {
        Self { machine, exited: BTreeSet::new() }
    }
}
