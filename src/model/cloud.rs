//! The clouds whose block volumes Mill uses, and their servers.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::Bytes;

/// The label that names a node's server, by its id or its name.
pub const SERVER_LABEL: &str = "server";

/// A cloud whose block volumes Mill can use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ProviderName {
    DigitalOcean,
    Hetzner,
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("expected `digitalocean` or `hetzner`")]
pub struct UnknownProvider;

/// A machine of a provider. It can have the volumes of its region.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Server {
    pub id: u64,
    pub region: String,
}

/// A server as its provider lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerListing {
    pub server: Server,
    pub name: String,
    pub addresses: Vec<IpAddr>,
}

impl ProviderName {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::DigitalOcean => "digitalocean",
            Self::Hetzner => "hetzner",
        }
    }

    /// Volumes that one server can have attached, by the provider's API documentation.
    pub const fn volumes_per_server(self) -> usize {
        match self {
            Self::DigitalOcean => 15,
            Self::Hetzner => 16,
        }
    }

    /// Returns the smallest size that the provider sells and that holds so much: whole GiB, at Hetzner ten or more.
    pub fn size_for(self, wanted: Bytes) -> Bytes {
        let least = if self == Self::Hetzner { 10 } else { 1 };
        Bytes(wanted.0.div_ceil(1 << 30).max(least).saturating_mul(1 << 30))
    }
}

impl fmt::Display for ProviderName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for ProviderName {
    type Err = UnknownProvider;

    fn from_str(text: &str) -> Result<Self, UnknownProvider> {
        let is_meant = |name: &Self| text.eq_ignore_ascii_case(name.as_str());
        [Self::DigitalOcean, Self::Hetzner].into_iter().find(is_meant).ok_or(UnknownProvider)
    }
}

/// A volume as its provider lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeListing {
    pub id: String,
    pub name: String,
    pub size: Bytes,
    pub region: String,
    /// The server that it is attached to.
    pub server: Option<u64>,
    /// Its path there.
    pub device: String,
}

/// An action of a provider on a volume. The numbers are those of servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    Attach(u64),
    Detach(u64),
    Resize(Bytes),
    Destroy,
}
