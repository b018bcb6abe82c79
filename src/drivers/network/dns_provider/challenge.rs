//! Sets and removes the TXT record of a DNS-01 challenge (RFC 8555 §8.4).

use std::time::Duration;

use mill_model::issuer::DnsProvider;
use mill_model::{Issuer, SecretBox, Timings};

use super::cloudflare::{self, Cloudflare};
use super::rfc2136::Rfc2136;
use super::{DnsError, hook, query};

pub(crate) struct Challenge {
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

impl Challenge {
    /// Returns `None` if the host needs no record, or the issuer can't set one.
    pub(crate) fn new(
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
    pub(crate) async fn present(&mut self, value: String) -> Result<(), DnsError> {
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

    pub(crate) async fn clean_up(self) -> Result<(), DnsError> {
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
