//! Defines the settings of the cluster, which are the same on all nodes.

use std::ops::RangeInclusive;

use ipnet::{IpNet, Ipv4Net};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Bytes;
use crate::builder::BuilderSetting;

/// Valid node timeouts in seconds. Failure detection needs the minimum anyway. The maximum catches a wrong unit.
pub const NODE_TIMEOUT_SECONDS: RangeInclusive<u32> = 3..=600;

/// Valid times for which logs are kept, in seconds: up to a year. A longer record belongs in a log collector.
pub const LOG_RETENTION_SECONDS: RangeInclusive<u32> = 0..=366 * 24 * 3600;

/// Valid sizes of a service's logs on a node. The minimum catches a missing unit.
pub const LOG_BYTES: RangeInclusive<Bytes> = Bytes(1 << 20)..=Bytes(64 << 30);

/// A week: a problem that is reported on Monday can still be traced to Friday's deploy.
const fn default_log_retention() -> u32 {
    7 * 24 * 3600
}

/// About two million lines, and small enough for twenty busy services on a small disk.
const fn default_log_bytes() -> Bytes {
    Bytes(256 << 20)
}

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
    /// Seconds for which container logs are kept, also after their containers were replaced.
    #[serde(default = "default_log_retention")]
    pub log_retention_seconds: u32,
    /// Bytes of logs that each node keeps of each service.
    #[serde(default = "default_log_bytes")]
    pub log_bytes: Bytes,
    /// True if containers in private mode connect out over IPv6 where their node can. An upgrade leaves it off.
    #[serde(default)]
    pub container_ipv6: bool,
    #[serde(default)]
    pub builder: BuilderSetting,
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
            log_retention_seconds: default_log_retention(),
            log_bytes: default_log_bytes(),
            container_ipv6: false,
            builder: BuilderSetting::Off,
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
            log_retention_seconds: change.log_retention_seconds.unwrap_or(self.log_retention_seconds),
            log_bytes: change.log_bytes.unwrap_or(self.log_bytes),
            container_ipv6: change.container_ipv6.unwrap_or(self.container_ipv6),
            builder: change.builder.as_ref().unwrap_or(&self.builder).clone(),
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
    /// At most 366 days. With 0, the logs of replaced containers aren't kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_retention_seconds: Option<u32>,
    /// From 1 MiB to 64 GiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_bytes: Option<Bytes>,
    /// It applies to each container at its next start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container_ipv6: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub builder: Option<BuilderSetting>,
}
