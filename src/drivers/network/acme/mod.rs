//! Certificates from an ACME server (RFC 8555), for hosts that prove themselves by HTTP-01, and wildcards by DNS-01.
//!
//! # Why
//! - **HTTP-01**, because any node can answer it without knowing the order: the answer is the challenge's token followed by the
//!   thumbprint of the account's key (§8.3).
//! - **Most DNS providers need a program of the operator's.** There are a hundred of them, each with an API of its own.

mod client;
#[cfg(any(test, feature = "fakes"))]
mod fake;
mod revoke;

use std::net::IpAddr;
use std::time::Duration;

use async_trait::async_trait;
use mill_model::{Issuer, SecretBox, Timestamp};
use thiserror::Error;

use crate::dns_provider::DnsError;

pub use client::AcmeClient;
#[cfg(any(test, feature = "fakes"))]
pub use fake::FakeAcme;

#[async_trait]
pub trait Acme: Send + Sync + 'static {
    /// Creates an account, and with it accepts the server's terms of service. `external_key` is that of the issuer's external account.
    async fn register(
        &self,
        issuer: &Issuer,
        external_key: Option<&SecretBox<Vec<u8>>>,
    ) -> Result<NewAccount, AcmeError>;

    /// Orders a certificate for a host. The server asks the host for the answer to its challenge meanwhile.
    async fn order(
        &self,
        issuer: &Issuer,
        credentials: &SecretBox<Vec<u8>>,
        request: CertificateRequest<'_>,
    ) -> Result<NewCertificate, AcmeError>;

    /// Has the first certificate of a chain revoked, because its key is compromised. That key signs the request.
    async fn revoke(&self, issuer: &Issuer, chain: &str, key: &SecretBox<Vec<u8>>) -> Result<(), AcmeError>;

    /// Asks when the server wants a chain of its own replaced (RFC 9773). `None`: it doesn't tell such things.
    async fn renewal_window(
        &self,
        issuer: &Issuer,
        credentials: &SecretBox<Vec<u8>>,
        chain: &str,
    ) -> Result<Option<RenewalWindow>, AcmeError>;
}

#[derive(Debug, Clone, Copy)]
pub struct CertificateRequest<'a> {
    pub host: &'a str,
    /// The chain that the host has. Servers exempt its replacement from their limits.
    pub replaced: Option<&'a str>,
    /// The key for the issuer's DNS provider.
    pub dns_key: Option<&'a SecretBox<Vec<u8>>>,
}

/// The time within which an issuer wants a certificate replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RenewalWindow {
    pub start: Timestamp,
    pub end: Timestamp,
    /// Pause before it may be asked again.
    pub retry_after: Duration,
}

/// An account that was just created.
#[derive(Debug)]
pub struct NewAccount {
    /// Thumbprint of its public key (RFC 7638).
    pub thumbprint: String,
    pub credentials: SecretBox<Vec<u8>>,
}

/// A certificate that was just issued.
#[derive(Debug)]
pub struct NewCertificate {
    /// PEM, the host's own certificate first.
    pub chain: String,
    /// Its private key, PEM.
    pub key: SecretBox<Vec<u8>>,
    pub from: Timestamp,
    pub until: Timestamp,
}

/// Reason for which no certificate was issued.
#[derive(Debug, Error)]
pub enum AcmeError {
    #[error("the CA for the ACME server isn't PEM, or this machine trusts none")]
    Authorities(#[source] reqwest::Error),
    #[error("the ACME server can't be reached")]
    Unreachable(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("the ACME server refuses: {0}")]
    Refused(String),
    /// It was set up anew, or has removed the account (RFC 8555 §6.7).
    #[error("the ACME server doesn't know the cluster's account")]
    UnknownAccount,
    /// The server didn't get the answer to its challenge from the host.
    #[error("{host} failed the ACME challenge: {reason} ({})", resolution(host, addresses))]
    Unproved { host: String, reason: String, addresses: Vec<IpAddr> },
    /// The server didn't find the record that was set.
    #[error("{host} failed the ACME challenge: {reason} (did all name servers have the record in time?)")]
    NoRecord { host: String, reason: String },
    #[error(transparent)]
    Dns(#[from] DnsError),
    #[error("the ACME server's response doesn't conform to RFC 8555")]
    Protocol(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("the ACME server didn't finish in time")]
    Deadline,
}

fn resolution(host: &str, addresses: &[IpAddr]) -> String {
    match addresses {
        [] => format!("the leader's name server can't resolve {host}"),
        _ => {
            let addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
            format!(
                "{host} resolves to {}: is that a node of this cluster, and does it serve port 80?",
                addresses.join(", ")
            )
        }
    }
}
