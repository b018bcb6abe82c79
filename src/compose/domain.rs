//! Parses the value of `--domain`.

use std::net::IpAddr;
use std::num::NonZeroU16;
use std::str::FromStr;

use mill_config::authoring::is_host;
use thiserror::Error;

/// A route as the command line gives it: `[SERVICE[:PORT]=]HOST`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DomainRequest {
    pub(crate) host: String,
    /// `None` stands for the project's web service.
    pub(crate) service: Option<String>,
    pub(crate) port: Option<NonZeroU16>,
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum DomainError {
    #[error("expected a host name such as shop.example.com, in ASCII and without scheme, port or path")]
    Host,
    #[error("expected SERVICE or SERVICE:PORT before `=`, such as web:3000=shop.example.com")]
    Service,
}

impl FromStr for DomainRequest {
    type Err = DomainError;

    fn from_str(text: &str) -> Result<Self, DomainError> {
        let (target, host) = text.split_once('=').map_or((None, text), |(target, host)| (Some(target), host));
        let host = host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase();
        if !is_host(&host) || host.parse::<IpAddr>().is_ok() {
            return Err(DomainError::Host);
        }
        let (service, port) = match target.and_then(|target| target.split_once(':')) {
            Some((service, port)) => (Some(service), Some(port.parse().map_err(|_| DomainError::Service)?)),
            None => (target, None),
        };
        if service.is_some_and(str::is_empty) {
            return Err(DomainError::Service);
        }
        Ok(Self { host, service: service.map(str::to_owned), port })
    }
}
