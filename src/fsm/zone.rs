//! Says which nodes fail together, and how far they are from each other.
//!
//! A node without the label `zone` may be anywhere. So it counts as part of every zone, and as apart from none.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mill_model::node::ZONE;
use mill_model::{LabelValue, NodeId};

use crate::{Cluster, Node};

/// The round trip from which on a node is far. A mirror then allows one client at most 200 commits a second. The data centres
/// of one region are 1 to 3 ms apart.
pub const FAR: Duration = Duration::from_millis(5);

/// The milliseconds from one node to each other one and back. Nodes that are less than one away are left out.
pub type RoundTrips = BTreeMap<NodeId, u32>;

impl Node {
    pub fn zone(&self) -> Option<&LabelValue> {
        self.labels.get(ZONE)
    }
}

impl Cluster {
    pub fn zones(&self) -> BTreeSet<&LabelValue> {
        let mut zones = BTreeSet::new();
        zones.extend(self.nodes.values().filter_map(Node::zone));
        zones
    }

    /// Returns the nodes that may be lost together with a zone.
    pub fn nodes_in(&self, zone: &LabelValue) -> BTreeSet<NodeId> {
        let inside = self.nodes.values().filter(|node| node.zone().is_none_or(|own| own == zone));
        inside.map(|node| node.facts.id).collect()
    }

    pub fn are_in_different_zones(&self, first: NodeId, second: NodeId) -> bool {
        let zone = |node| self.nodes.get(&node)?.zone();
        zone(first).zip(zone(second)).is_some_and(|(first, second)| first != second)
    }

    /// Returns true if another state has the same nodes in the same zones.
    pub fn has_zones_of(&self, other: &Self) -> bool {
        self.nodes.values().map(Node::zone).eq(other.nodes.values().map(Node::zone))
    }

    /// Returns the longer of the times that two nodes have reported. It is zero until one of them has.
    pub fn round_trip(&self, first: NodeId, second: NodeId) -> Duration {
        let reported = |from, to| self.round_trips.get(&from)?.get(&to).copied();
        let millis = reported(first, second).max(reported(second, first));
        Duration::from_millis(millis.unwrap_or_default().into())
    }

    /// Returns true if any service has `availability: multi-zone`.
    pub fn requires_zones(&self) -> bool {
        let mut services = self.projects.values().flat_map(|project| project.services.values());
        services.any(|service| service.spec.requires_zones())
    }
}
