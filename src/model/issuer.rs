//! Defines the issuer of the hosts' certificates.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::limits::PATH_BYTES_MAX;

/// An ACME server (RFC 8555).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Issuer {
    /// Address of the server's directory.
    pub directory: String,
    /// The CAs by which the server itself is checked, PEM; `None`: those that the node trusts.
    #[serde(default)]
    pub ca: Option<String>,
    /// An e-mail address to which the server may write.
    #[serde(default)]
    pub contact: Option<String>,
    /// Key id of the account with the server's operator that the cluster's account is bound to (RFC 8555 §7.3.4).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external_account: Option<String>,
    /// Path of the program on the nodes that sets DNS records, by which wildcards prove themselves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns_hook: Option<String>,
    /// The service at which Mill sets those records itself: `cloudflare` or `rfc2136://HOST:PORT`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub dns_provider: Option<DnsProvider>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum DnsProvider {
    Cloudflare,
    /// A name server that takes dynamic updates, as `HOST:PORT`.
    Rfc2136(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("expected `cloudflare`, or a name server such as `rfc2136://ns1.example.com:53`")]
pub struct DnsProviderError;

impl Issuer {
    /// The directory of Let's Encrypt (<https://letsencrypt.org/docs/acme-protocol-updates/>).
    pub const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

    pub const fn can_order_wildcards(&self) -> bool {
        self.dns_hook.is_some() || self.dns_provider.is_some()
    }

    /// Returns true if this is Mill's default issuer.
    pub fn is_lets_encrypt(&self) -> bool {
        self.directory == Self::LETS_ENCRYPT
    }
}

impl Default for Issuer {
    fn default() -> Self {
        Self {
            directory: Self::LETS_ENCRYPT.to_owned(),
            ca: None,
            contact: None,
            external_account: None,
            dns_hook: None,
            dns_provider: None,
        }
    }
}

impl FromStr for DnsProvider {
    type Err = DnsProviderError;

    fn from_str(text: &str) -> Result<Self, DnsProviderError> {
        if text == "cloudflare" {
            return Ok(Self::Cloudflare);
        }
        let server = text.strip_prefix("rfc2136://").ok_or(DnsProviderError)?;
        let (host, port) =
            server.rsplit_once(':').filter(|(_, port)| !port.ends_with(']')).unwrap_or((server, "53"));
        let is_host = (1..=PATH_BYTES_MAX).contains(&host.len())
            && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-:[]".contains(&byte));
        match port.parse::<u16>() {
            Ok(port) if is_host => Ok(Self::Rfc2136(format!("{host}:{port}"))),
            _ => Err(DnsProviderError),
        }
    }
}

impl TryFrom<String> for DnsProvider {
    type Error = DnsProviderError;

    fn try_from(text: String) -> Result<Self, DnsProviderError> {
        text.parse()
    }
}

impl From<DnsProvider> for String {
    fn from(provider: DnsProvider) -> Self {
        provider.to_string()
    }
}

impl fmt::Display for DnsProvider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cloudflare => f.write_str("cloudflare"),
            Self::Rfc2136(server) => write!(f, "rfc2136://{server}"),
        }
    }
}
