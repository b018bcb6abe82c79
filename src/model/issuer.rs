//! Defines the issuer of the hosts' certificates.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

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
}

impl Issuer {
    /// The directory of Let's Encrypt (<https://letsencrypt.org/docs/acme-protocol-updates/>).
    pub const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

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
        }
    }
}
