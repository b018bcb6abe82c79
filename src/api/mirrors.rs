//! Defines the status of a volume's mirror.

use mill_model::{Advice, NodeName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(crate) const MIRROR_STUCK: Advice = Advice::mend(
    "the volume has no current second copy, and its services may wait until it is clear which copy has the newest data",
    "follow the warning's remedy; Mill retries automatically, and keeps both copies",
);

pub(crate) const MIRROR_FAR: Advice = Advice::mend(
    "every commit waits for the round trip to the mirror's node",
    "add a near node, and `mill drain` the far one until the mirror has moved; `availability: multi-zone` accepts the distance",
);

/// The second copy of a volume, which gets every write before that is acknowledged.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MirrorStatus {
    /// `None` if no node has the copy yet.
    pub node: Option<NodeName>,
    /// True if the volume would fail over automatically.
    pub in_sync: bool,
    /// The progress of the comparison that brings the copy up to date.
    pub copied_percent: Option<u8>,
    /// Says why the copy makes no progress, and what to do.
    pub problem: Option<String>,
    /// The node that will have the copy instead, as during a drain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moving_to: Option<NodeName>,
    /// Reason for which the copy stays on a drained node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stays_because: Option<String>,
    /// The node that keeps an older copy until this one is in sync.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<NodeName>,
    /// True if the volume has new data, and its services start only when the mirror is in sync.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub delays_services: bool,
    /// The time that each write takes to the copy and back. Absent if it is too short to matter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub round_trip_ms: Option<u32>,
}
