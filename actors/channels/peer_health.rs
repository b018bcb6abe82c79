//! Defines the health of the other nodes, as gossip publishes it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mill_gossip::Liveness;
use mill_model::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// Health of the other nodes, as far as it is known.
pub type PeerMap = Arc<BTreeMap<NodeId, PeerHealth>>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerHealth {
    pub standing: Liveness,
    pub since: Instant,
    /// False if the node answers others, and this one only through them.
    pub is_direct: bool,
    /// `None` until it is measured.
    pub round_trip: Option<Duration>,
    /// Facts that the node reports about itself. `None` if it has reported nothing yet.
    pub told: Option<GossipFacts>,
}

/// Facts that a node reports about itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GossipFacts {
    /// Level of the log that the node's binary knows.
    pub level: u32,
    /// By which keys it knows the others in the mesh: [`mill_fsm::Cluster::mesh_digest`].
    #[serde(default)]
    pub mesh: u64,
    /// Living nodes that it reaches only through others. Gossip lists only a few, so that the facts fit.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreached: Vec<NodeId>,
    /// True if its container runtime doesn't answer.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_runtime_silent: bool,
}

/// Pairs of living nodes that don't reach each other, the lower number first.
pub fn pairs_apart(seen: &PeerMap) -> BTreeSet<(NodeId, NodeId)> {
    let is_down = |node: &NodeId| seen.get(node).is_some_and(|peer| peer.standing == Liveness::Down);
    let living = seen.iter().filter(|(node, _)| !is_down(node));
    let unreached = living.filter_map(|(node, peer)| Some((*node, &peer.told.as_ref()?.unreached)));
    let pairs = unreached.flat_map(|(node, unreached)| unreached.iter().map(move |other| (node, *other)));
    pairs.filter(|(_, other)| !is_down(other)).map(|(a, b)| (a.min(b), a.max(b))).collect()
}
