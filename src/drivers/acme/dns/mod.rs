//! Sets and removes the TXT record of a DNS-01 challenge (RFC 8555 §8.4).

mod cloudflare;
mod hook;
mod query;
mod rfc2136;

use std::io;
use std::time::Duration;

use hickory_proto::ProtoError;
use mill_model::issuer::DnsProvider;
use mill_model::{Issuer, SecretBox, Timings};
use thiserror::Error;

use self::cloudflare::Cloudflare;
use self::hook::HookError;
use self::rfc2136::Rfc2136;

/// Seconds for which resolvers may keep the record. Cloudflare takes no fewer.
const TTL: u32 = 60;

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
    #[error("the DNS provider refuses the change: {reason}")]
    Refused { reason: String },
    #[error("a DNS message isn't valid")]
    Message(#[from] ProtoError),
}

pub(super) struct Challenge {
    provider: Provider,
    name: String,
    /// The value that may have been set.
    value: Option<String>,
    deadline: Duration,
}

enum Provider {
    Hook(String),
    Cloudflare(Cloudflare),
    Rfc2136(Rfc2136),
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

impl Challenge {
    /// Returns `None` if the host needs no record, or the issuer can't set one.
    pub(super) fn new(
        issuer: &Issuer,
        key: Option<&SecretBox<Vec<u8>>>,
        host: &str,
        timings: &Timings,
    ) -> Result<Option<Self>, DnsError> {
        let Some(domain) = host.strip_prefix("*.") else { return Ok(None) };
        let key = key.and_then(|key| str::from_utf8(key.expose()).ok()).unwrap_or_default();
        let provider = match (&issuer.dns_provider, &issuer.dns_hook) {
            (Some(DnsProvider::Cloudflare), _) => {
                Provider::Cloudflare(Cloudflare::new(cloudflare::API, key, timings.acme_request_deadline)?)
            }
            (Some(DnsProvider::Rfc2136(server)), _) => Provider::Rfc2136(Rfc2136::new(server, key)?),
            (None, Some(program)) => Provider::Hook(program.clone()),
            (None, None) => return Ok(None),
        };
        Ok(Some(Self {
            provider,
            name: format!("_acme-challenge.{domain}."),
            value: None,
            deadline: timings.dns_hook_deadline,
        }))
    }

    /// Adds the record beside any others of its name, and waits until the zone's name servers have it.
    pub(super) async fn present(&mut self, value: String) -> Result<(), DnsError> {
        let value = self.value.insert(value);
        let name_servers = match &mut self.provider {
            Provider::Hook(program) => {
                return Ok(hook::run(program, ["present", &self.name, value], self.deadline).await?);
            }
            Provider::Cloudflare(api) => api.add(&self.name, value).await?,
            Provider::Rfc2136(server) => server.add(&self.name, value).await?,
        };
        query::wait_for_record(&name_servers, &self.name, value).await
    }

    pub(super) async fn clean_up(self) -> Result<(), DnsError> {
        let Some(value) = &self.value else { return Ok(()) };
        match &self.provider {
            Provider::Hook(program) => {
                Ok(hook::run(program, ["cleanup", &self.name, value], self.deadline).await?)
            }
            Provider::Cloudflare(api) => api.remove().await,
            Provider::Rfc2136(server) => server.remove(&self.name, value).await,
        }
    }
}
