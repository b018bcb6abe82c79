//! Defines the rules by which a service or task chooses its nodes.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{NodeName, WorkloadName};

/// A constraint or preference on nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Place {
    /// Only nodes whose label has this value.
    Label {
        /// Name of the label.
        label: String,
        /// Required value of the label.
        is: String,
    },
    /// Spread over the values of a label.
    Spread {
        /// Name of the label.
        label: String,
    },
    /// Only the node of this name.
    Node {
        /// Name of the node.
        name: NodeName,
    },
    /// Only nodes that lack the label, or have it with another value.
    NotLabel { label: String, is: String },
    /// Any node but this one.
    NotNode { name: NodeName },
    /// Only nodes that have the role `primary`, or only those that lack it.
    Primary { is: bool },
    /// At most so many replicas on one node.
    MaxPerNode { replicas: u32 },
    /// Only nodes that run this service of the same project.
    Beside { service: WorkloadName },
    /// Never on a node together with this service of the same project. It binds both services.
    ApartFrom { service: WorkloadName },
}

impl Place {
    /// Returns the service that an affinity rule names.
    pub const fn other_service(&self) -> Option<&WorkloadName> {
        match self {
            Self::Beside { service } | Self::ApartFrom { service } => Some(service),
            _ => None,
        }
    }

    /// Returns true if the rule depends on what else runs on a node.
    pub const fn concerns_neighbours(&self) -> bool {
        matches!(self, Self::MaxPerNode { .. } | Self::Beside { .. } | Self::ApartFrom { .. })
    }
}

/// Returns the only node that these rules allow, if they name one.
pub fn pinned_node(place: &[Place]) -> Option<&NodeName> {
    place.iter().find_map(|place| match place {
        Place::Node { name } => Some(name),
        _ => None,
    })
}

/// Lists the services that these rules require on the same node.
pub fn companions(place: &[Place]) -> impl Iterator<Item = &WorkloadName> {
    place.iter().filter_map(|place| match place {
        Place::Beside { service } => Some(service),
        _ => None,
    })
}

/// Lists the services that these rules forbid on the same node.
pub fn apart_from(place: &[Place]) -> impl Iterator<Item = &WorkloadName> {
    place.iter().filter_map(|place| match place {
        Place::ApartFrom { service } => Some(service),
        _ => None,
    })
}
