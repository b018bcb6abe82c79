//! Defines the settings of the cluster, which are the same on all nodes.

use std::ops::RangeInclusive;

use ipnet::{IpNet, Ipv4Net};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Valid node timeouts in seconds. Failure detection needs the minimum anyway. The maximum catches a wrong unit.
pub const NODE_TIMEOUT_SECONDS: RangeInclusive<u32> = 3..=600;

/// Settings of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterSettings {
    /// Choice among the nodes that have as few replicas of a service.
    pub placement: PlacementPolicy,
    /// True if the cluster moves replicas by itself after a node has joined or returned.
    pub rebalance: bool,
    /// Networks of load balancers and other proxies in front of the nodes. Their word on who a visitor is counts.
    #[serde(default)]
    #[schemars(with = "Vec<String>")]
    pub trusted_proxies: Vec<IpNet>,
    /// True if a service without `allow` is reached only from its own project.
    #[serde(default)]
    pub isolate: bool,
    /// Seconds without an answer after which a node is down. 0: automatic, which is under 3 s on a good network.
    #[serde(default)]
    pub node_timeout_seconds: u32,
    /// The range of the addresses of containers in private mode. Absent until it is set, or a deploy needs it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub container_network: Option<Ipv4Net>,
}

impl Default for ClusterSettings {
    fn default() -> Self {
        Self {
            placement: PlacementPolicy::default(),
            rebalance: true,
            trusted_proxies: vec![],
            isolate: false,
            node_timeout_seconds: 0,
            container_network: None,
        }
    }
}

impl ClusterSettings {
    /// Returns the settings after a change. Settings that the change doesn't name stay.
    #[must_use]
    pub fn changed(&self, change: &SettingsChange) -> Self {
        Self {
            placement: change.placement.unwrap_or(self.placement),
            rebalance: change.rebalance.unwrap_or(self.rebalance),
            trusted_proxies: change.trusted_proxies.as_ref().unwrap_or(&self.trusted_proxies).clone(),
            isolate: change.isolate.unwrap_or(self.isolate),
            node_timeout_seconds: change.node_timeout_seconds.unwrap_or(self.node_timeout_seconds),
            container_network: change.container_network.or(self.container_network),
        }
    }
}

/// Choice of a node for a replica. Replicas of one service are spread over nodes in any case.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum PlacementPolicy {
    /// The node with the most free resources, so that no node is busy while another is idle.
    #[default]
    Spread,
    /// The fullest node that has room, so that other nodes keep room for large services.
    Pack,
}

/// New values for some of the cluster's settings.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SettingsChange {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placement: Option<PlacementPolicy>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rebalance: Option<bool>,
    /// Networks such as `10.0.0.0/8`. They replace all earlier ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Vec<String>>")]
    pub trusted_proxies: Option<Vec<IpNet>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub isolate: Option<bool>,
    /// From 3 to 600, or 0 for automatic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_timeout_seconds: Option<u32>,
    /// A network from /8 to /20, such as `172.16.0.0/16`. It can change only while no container has an address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub container_network: Option<Ipv4Net>,
}
