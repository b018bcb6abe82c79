//! Changes records at the cluster's DNS provider: those of ACME challenges, and the addresses of domains.

mod challenge;
mod cloudflare;
#[cfg(any(test, feature = "fakes"))]
mod fake;
mod hook;
mod query;
mod rfc2136;

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use async_trait::async_trait;
use hickory_proto::ProtoError;
use mill_model::SecretBox;
use mill_model::issuer::DnsProvider;
use thiserror::Error;

pub(crate) use self::challenge::Challenge;
use self::cloudflare::Cloudflare;
#[cfg(any(test, feature = "fakes"))]
pub use self::fake::FakeDnsRecords;
use self::hook::HookError;
use self::rfc2136::Rfc2136;

/// Seconds for which resolvers may keep the record of a challenge. Cloudflare takes no fewer.
const TTL: u32 = 60;

/// Clients wait for a change of addresses, so a request that hangs is soon repeated.
const REQUEST_DEADLINE: Duration = Duration::from_secs(10);

/// The A and AAAA records of names.
#[async_trait]
pub trait DnsRecords: Send + Sync + 'static {
    /// Returns what a client gets for a name: its own records, or else those of a wildcard.
    async fn read(&self, access: &DnsAccess, name: &str) -> Result<Records, DnsError>;

    /// Gives a name exactly these addresses. It has some at every moment, and keeps its other records.
    async fn replace(
        &self,
        access: &DnsAccess,
        name: &str,
        addresses: &BTreeSet<IpAddr>,
        ttl: u32,
    ) -> Result<(), DnsError>;
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Records {
    pub addresses: BTreeSet<IpAddr>,
    /// The target of a CNAME record, without the final dot.
    pub alias: Option<String>,
}

#[derive(Debug)]
pub struct DnsAccess {
    pub provider: DnsProvider,
    pub key: SecretBox<Vec<u8>>,
}

#[derive(Debug, Clone, Copy)]
pub struct ProviderRecords;

#[derive(Debug, Error)]
pub enum DnsError {
    #[error(transparent)]
    Hook(#[from] HookError),
    #[error("the key isn't {0}")]
    Key(&'static str),
    #[error("the name server {server} doesn't answer over TCP")]
    Unreachable { server: String, source: io::Error },
    #[error("the DNS provider's API doesn't answer as expected")]
    Api(#[from] reqwest::Error),
    #[error("the DNS provider has no zone for {name} that this key may change")]
    NoZone { name: String },
    #[error("the DNS provider refuses the request: {reason}")]
    Refused { reason: String },
    #[error("{name} is a CNAME record, so it can't have addresses")]
    Alias { name: String },
    #[error("a DNS message isn't valid")]
    Message(#[from] ProtoError),
}

/// Checks the form of a provider's key.
///
/// # Errors
/// [`DnsError::Key`]
pub fn check_dns_key(provider: &DnsProvider, key: &str) -> Result<(), DnsError> {
    match provider {
        DnsProvider::Cloudflare => cloudflare::read_token(key).map(drop),
        DnsProvider::Rfc2136(server) => Rfc2136::new(server, key).map(drop),
    }
}

#[async_trait]
impl DnsRecords for ProviderRecords {
    async fn read(&self, access: &DnsAccess, name: &str) -> Result<Records, DnsError> {
        match &access.provider {
            DnsProvider::Cloudflare => access.cloudflare()?.read(name).await,
            DnsProvider::Rfc2136(server) => Rfc2136::new(server, access.key())?.read(name).await,
        }
    }

    async fn replace(
        &self,
        access: &DnsAccess,
        name: &str,
        addresses: &BTreeSet<IpAddr>,
        ttl: u32,
    ) -> Result<(), DnsError> {
        match &access.provider {
            DnsProvider::Cloudflare => access.cloudflare()?.replace_addresses(name, addresses, ttl).await,
            DnsProvider::Rfc2136(server) => {
                Rfc2136::new(server, access.key())?.replace_addresses(name, addresses, ttl).await
            }
        }
    }
}

impl DnsAccess {
    fn key(&self) -> &str {
        str::from_utf8(self.key.expose()).unwrap_or_default()
    }

    fn cloudflare(&self) -> Result<Cloudflare, DnsError> {
        Cloudflare::new(cloudflare::API, self.key(), REQUEST_DEADLINE)
    }
}
