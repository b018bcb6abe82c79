//! Defines the settings of a host name whose address records the cluster keeps.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::NodeName;

/// Each name costs the provider's API a few requests for each node that fails. Cloudflare allows 1,200 in five minutes.
pub const DOMAINS_MAX: usize = 100;

/// With more than an hour, a change would reach clients too late to matter.
pub const TTL_SECONDS: RangeInclusive<u32> = 1..=3600;

/// The shortest TTL that Cloudflare allows.
pub const DEFAULT_TTL_SECONDS: u32 = 60;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DomainSettings {
    /// Seconds for which resolvers may keep the records.
    pub ttl_seconds: u32,
    /// For an IP version that occurs here, only these addresses are used. Otherwise each node's public address is.
    #[serde(default)]
    pub node_addresses: BTreeSet<NodeAddress>,
}

/// An address at which clients reach a node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct NodeAddress {
    pub node: NodeName,
    pub address: IpAddr,
}

/// Returns the usual form of a host name or a wildcard. `None` if the text is neither.
pub fn normalize(text: &str) -> Option<String> {
    let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    let host = name.strip_prefix("*.").unwrap_or(&name);
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    let is_valid = name.len() <= 253 && host.contains('.') && host.split('.').all(is_label);
    (is_valid && host.parse::<IpAddr>().is_err()).then_some(name)
}
