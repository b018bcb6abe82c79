//! Defines what a view knows of its node besides the replicated state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mill_api::nodes::Usage;
use mill_api::pulling::Pulling;
use mill_control::prefetch::PrefetchReport;
use mill_gossip::Liveness;
use mill_model::{ContainerName, ImageRef, NodeId, NodeName, Timestamp};

/// Current facts that only this node knows and that are not replicated. They cover its own containers and images, not
/// those of other nodes.
#[derive(Debug, Clone, Default)]
pub struct LocalStatus {
    /// Progress of the images that the node is pulling, by image without its tag.
    pub pulls: BTreeMap<ImageRef, Pulling>,
    /// State of the images that deploys want on the node before their allocs need them.
    pub ahead: BTreeMap<NodeName, PrefetchReport>,
    pub used: Arc<BTreeMap<ContainerName, Usage>>,
    /// Reason why the node's kernel maps no ports. `None` if it does.
    pub unmapped: Option<String>,
    /// Reason why the node can't load the default AppArmor profile.
    pub profile_failure: Option<String>,
    /// Reason why the node doesn't serve all routes. `None` if it does.
    pub ingress_trouble: Option<String>,
    /// Health of the other nodes as far as it is known, and since when.
    pub standings: BTreeMap<NodeId, (Liveness, Timestamp)>,
    /// Pairs of living nodes that don't reach each other.
    pub apart: BTreeSet<(NodeId, NodeId)>,
    /// Reason for which the node's last scheduled backup failed.
    pub backup_trouble: Option<String>,
    /// File servers of its containers that don't answer.
    pub silent_servers: BTreeSet<String>,
    /// True if it lacks the root key.
    pub is_sealed: bool,
}

impl LocalStatus {
    /// Returns the pull progress of a pinned image. `None` if the node isn't pulling it.
    pub fn pulling(&self, image: &ImageRef) -> Option<Pulling> {
        self.pulls.get(&image.untagged()).cloned()
    }
}
