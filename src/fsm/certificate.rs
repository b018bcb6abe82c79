//! Certificates of the hosts that routes name.
//!
//! The leader orders them from an ACME server (`mill_control::certificates`), and the ingress of every node shows them.
//!
//! # Why
//! - **A removed node knows their private keys**, and that of the ACME account. So the cluster then gets another account, and each
//!   certificate is ordered anew. The old one is revoked once its successor is there.
//! - **A certificate is kept until it expires, also without a route.** A project that is deployed again needs no new one, and ACME
//!   servers limit how many they issue for a host.
//! - **A certificate of the operator's stays until it is removed**, and none is ordered in its place: an issuer that wasn't
//!   chosen for a host would publish its name.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use imbl::OrdMap;
use mill_model::issuer::Issuer;
use mill_model::route::wildcard_above;
use mill_model::{ProjectName, Timestamp};

use crate::cluster::Cluster;
use crate::level::DNS_PROVIDERS;

/// All certificates of hosts, with their issuer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Certificates {
    pub issuer: Issuer,
    /// The cluster's account with the issuer; `None`: it has none yet.
    pub account: Option<AcmeAccount>,
    /// The key of the issuer's external account.
    pub external_key: Option<ExternalKey>,
    /// The key for its DNS provider.
    pub dns_key: Option<ExternalKey>,
    pub hosts: OrdMap<String, HostCertificate>,
    /// Exposed certificates that aren't shown any more and are still to be revoked, with their hosts.
    pub revocations: Vec<(String, IssuedCertificate)>,
}

impl Certificates {
    /// The certificate that is shown for a route's host, with the name under which it is kept. One of the operator's comes first,
    /// also if it is for the wildcard above.
    pub fn shown(&self, host: &str) -> Option<(&str, &IssuedCertificate)> {
        let issued = |name: &str| {
            let (name, known) = self.hosts.get_key_value(name)?;
            Some((name.as_str(), known.issued.as_ref()?))
        };
        let exact = issued(host);
        let above = wildcard_above(host).and_then(|wildcard| issued(&wildcard));
        exact.into_iter().chain(above).min_by_key(|(_, issued)| !issued.is_own)
    }

    /// Lists the keys of the issuer's accounts, with their names.
    pub fn account_keys(&self) -> impl Iterator<Item = (&'static str, &ExternalKey)> {
        [(ExternalKey::NAME, &self.external_key), (ExternalKey::DNS_NAME, &self.dns_key)]
            .into_iter()
            .filter_map(|(name, key)| Some((name, key.as_ref()?)))
    }
}

/// The key of an account with the issuer's operator (RFC 8555 §7.3.4), or with a DNS provider.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExternalKey {
    /// Encrypted with the cluster key.
    pub sealed: Arc<[u8]>,
    /// True if that is the previous cluster key.
    pub has_old_key: bool,
}

impl ExternalKey {
    /// Its name among the keys of certificates. No host has it.
    pub const NAME: &str = "external account";
    pub const DNS_NAME: &str = "dns provider";
}

/// A certificate that the operator adds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnCertificate {
    /// PEM, the hosts' own certificate first.
    pub chain: Arc<str>,
    pub from: Timestamp,
    pub until: Timestamp,
    /// Its private key, encrypted for each of its hosts.
    pub keys: BTreeMap<String, Arc<[u8]>>,
}

/// An account with an ACME server.
#[derive(Clone, PartialEq, Eq)]
pub struct AcmeAccount {
    /// Thumbprint of its public key (RFC 7638), by which nodes answer challenges.
    pub thumbprint: String,
    /// Its credentials, encrypted with the cluster key.
    pub sealed: Arc<[u8]>,
}

impl fmt::Debug for AcmeAccount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AcmeAccount({})", self.thumbprint)
    }
}

/// Certificate of a host, and the last failure to get one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostCertificate {
    pub issued: Option<IssuedCertificate>,
    /// `None`: the last order succeeded.
    pub failure: Option<OrderFailure>,
}

/// A certificate that an ACME server has issued, or the operator has added.
#[derive(Clone, PartialEq, Eq)]
pub struct IssuedCertificate {
    /// PEM, the host's own certificate first.
    pub chain: Arc<str>,
    /// Its private key, encrypted with the cluster key.
    pub sealed_key: Arc<[u8]>,
    pub from: Timestamp,
    pub until: Timestamp,
    /// True if the certificate must be replaced at once: a removed node knows its key, or the cluster has another
    /// issuer.
    pub is_due: bool,
    /// True if the certificate's key is encrypted with the previous cluster key.
    pub has_old_key: bool,
    /// True if the operator has added it.
    pub is_own: bool,
    /// True if a removed node knows its key.
    pub is_exposed: bool,
    /// The time at which its issuer wants it replaced (RFC 9773). `None`: it hasn't said so.
    pub renew_at: Option<Timestamp>,
}

impl IssuedCertificate {
    /// A certificate that an ACME server has just issued.
    pub const fn new(chain: Arc<str>, sealed_key: Arc<[u8]>, from: Timestamp, until: Timestamp) -> Self {
        Self {
            chain,
            sealed_key,
            from,
            until,
            is_due: false,
            has_old_key: false,
            is_own: false,
            is_exposed: false,
            renew_at: None,
        }
    }
}

impl fmt::Debug for IssuedCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "IssuedCertificate({}..{}, due: {})", self.from, self.until, self.is_due)
    }
}

/// Reason for the last failed order, and the time of the next one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OrderFailure {
    pub reason: String,
    /// Orders that failed in a row.
    pub attempts: u32,
    pub retry_at: Timestamp,
}

/// The result of an order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FinishedOrder {
    pub host: String,
    /// The directory of the issuer that it went to.
    pub directory: String,
    pub result: Result<IssuedCertificate, OrderFailure>,
}

impl Cluster {
    /// Returns the wildcard whose certificate a project's host shares. Otherwise each preview would count against the issuer's limits.
    pub fn shared_wildcard(&self, project: &ProjectName, host: &str) -> Option<String> {
        if self.level < DNS_PROVIDERS
            || !self.is_preview(project)
            || !self.certificates.issuer.can_order_wildcards()
        {
            return None;
        }
        wildcard_above(host).filter(|wildcard| wildcard.matches('.').count() > 1)
    }

    /// Returns the routed hosts, and the wildcards that they share.
    pub(crate) fn certified_names(&self) -> BTreeSet<String> {
        let routes = self.routes().into_iter();
        routes
            .flat_map(|(service, route)| {
                self.shared_wildcard(&service.project, &route.host).into_iter().chain([route.host.clone()])
            })
            .collect()
    }

    /// The hosts that routes name.
    pub fn routed_hosts(&self) -> BTreeSet<&str> {
        self.routes().into_iter().map(|(_, route)| route.host.as_str()).collect()
    }
}
