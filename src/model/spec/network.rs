//! Defines how a container is connected.

use std::net::IpAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::names::WorkloadName;

/// Precedes the owner's name in the network mode of a sidecar.
pub const SIDECAR_PREFIX: &str = "service:";

/// The network of containers that join no other.
pub const DEFAULT_NETWORK: &str = "default";

/// Network settings of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NetworkOptions {
    #[serde(default)]
    pub mode: NetworkMode,
    /// In the mode `service`: the service of the same project whose network it uses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<WorkloadName>,
    /// The networks that it is a member of. Empty: its project's default network.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub joins: Vec<NetworkMembership>,
    /// True if its names resolve to the addresses of its replicas, instead of the service address.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub dns_round_robin: bool,
    /// DNS servers for names outside the cluster. Empty: the node's.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dns_servers: Vec<IpAddr>,
    /// Search domains. Empty: the node's.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dns_search: Vec<String>,
    /// Options of resolv.conf(5). Empty: the node's.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dns_options: Vec<String>,
    /// Upper limit for the MTU of its interface, which otherwise follows the node's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u32>,
}

/// The network namespace of a container.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum NetworkMode {
    /// The node's, with mapped ports.
    #[default]
    Mapped,
    /// Its own, with an address that the whole cluster reaches.
    Private,
    /// Its own, with only a loopback interface.
    None,
    /// The node's, with the ports that the program binds.
    Host,
    /// The namespace of another service's replica. Such a container is a *sidecar*, and that replica its *owner*.
    Service,
}

/// A container's membership in a network. Containers reach each other if they have a network in common.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NetworkMembership {
    pub name: String,
    /// True if the name means the same network in all projects.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub shared: bool,
    /// True if the network gives no access to addresses outside the cluster.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub internal: bool,
    /// Further names by which the network's members find the container, in lower case.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<String>,
}

impl NetworkMode {
    /// The modes that a config names with one word.
    pub const WORDS: [(&str, Self); 4] =
        [("mapped", Self::Mapped), ("private", Self::Private), ("none", Self::None), ("host", Self::Host)];

    pub fn word(self) -> &'static str {
        Self::WORDS.iter().find(|(_, mode)| *mode == self).map_or("", |(word, _)| word)
    }

    /// Returns true if the namespace isn't the node's.
    pub const fn has_own_namespace(self) -> bool {
        matches!(self, Self::Private | Self::None | Self::Service)
    }
}

impl NetworkOptions {
    /// Returns the mode as a config has it.
    pub fn mode_text(&self) -> String {
        self.owner
            .as_ref()
            .map_or_else(|| self.mode.word().to_owned(), |owner| format!("{SIDECAR_PREFIX}{owner}"))
    }

    pub fn is_private(&self) -> bool {
        self.mode == NetworkMode::Private
    }

    pub fn is_host(&self) -> bool {
        self.mode == NetworkMode::Host
    }

    /// Returns true if the container can't reach addresses outside the cluster.
    pub fn is_internal(&self) -> bool {
        !self.joins.is_empty() && self.joins.iter().all(|network| network.internal)
    }
}
