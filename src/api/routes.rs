//! `/v1/routes`, `/v1/ports`, `/v1/host-certs`, `/v1/issuer`: the hosts and ports at which services are reached from outside, and
//! where the certificates of the hosts come from.

use std::net::IpAddr;

use std::fmt;

use mill_model::issuer::DnsProvider;
use mill_model::route::{NodePort, PublishedPort};
use mill_model::traffic::{DURATIONS_MS, Traffic};
use mill_model::{Issuer, NodeName, ProjectName, Timestamp, Workload};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::client::{Api, ClientError};
use crate::endpoint::{EmptyAnswer, Endpoint, Route};

pub const LIST: Endpoint<(), (), Vec<HostRoute>> =
    Endpoint::get("/v1/routes", "List ingress routes and their certificates");
pub const PORTS: Endpoint<(), (), Vec<ServedPort>> = Endpoint::get("/v1/ports", "List published ports");
pub const PROJECT_PORTS: Endpoint<ProjectName, (), Vec<PortStatus>> =
    Endpoint::get("/v1/projects/{project}/ports", "Show whether each node has opened a project's ports");
pub const CERTIFICATES: Endpoint<(), (), Vec<OwnCertificate>> =
    Endpoint::get("/v1/host-certs", "List the hosts that have a custom certificate");
pub const ADD_CERTIFICATE: Endpoint<(), AddCertificate, Vec<OwnCertificate>> =
    Endpoint::post("/v1/host-certs", "Add a custom certificate for the hosts that it covers")
        .access(Access::Admin)
        .secret();
pub const REMOVE_CERTIFICATE: Endpoint<String, (), EmptyAnswer> = Endpoint::delete(
    "/v1/host-certs/{site}",
    "Remove a host's custom certificate, and use the ACME issuer again",
)
.access(Access::Admin);
pub const ISSUER: Endpoint<(), (), Issuer> =
    Endpoint::get("/v1/issuer", "Show the ACME server that issues certificates for hosts");
pub const SET_ISSUER: Endpoint<(), SetIssuer, Issuer> =
    Endpoint::put("/v1/issuer", "Change the ACME server for all certificates").access(Access::Admin).secret();

pub(crate) const ROUTES: &[Route] = &[
    LIST.route,
    PORTS.route,
    PROJECT_PORTS.route,
    CERTIFICATES.route,
    ADD_CERTIFICATE.route,
    REMOVE_CERTIFICATE.route,
    ISSUER.route,
    SET_ISSUER.route,
];

impl Api {
    pub async fn routes(&self) -> Result<Vec<HostRoute>, ClientError> {
        self.call(LIST, &(), &()).await
    }

    pub async fn ports(&self) -> Result<Vec<ServedPort>, ClientError> {
        self.call(PORTS, &(), &()).await
    }

    pub async fn project_ports(&self, project: &ProjectName) -> Result<Vec<PortStatus>, ClientError> {
        self.call(PROJECT_PORTS, project, &()).await
    }

    pub async fn own_certificates(&self) -> Result<Vec<OwnCertificate>, ClientError> {
        self.call(CERTIFICATES, &(), &()).await
    }

    pub async fn add_certificate(
        &self,
        request: &AddCertificate,
    ) -> Result<Vec<OwnCertificate>, ClientError> {
        self.call(ADD_CERTIFICATE, &(), request).await
    }

    pub async fn remove_certificate(&self, host: &str) -> Result<(), ClientError> {
        self.call(REMOVE_CERTIFICATE, &host.to_owned(), &()).await.map(drop)
    }

    pub async fn issuer(&self) -> Result<Issuer, ClientError> {
        self.call(ISSUER, &(), &()).await
    }

    pub async fn set_issuer(&self, request: &SetIssuer) -> Result<Issuer, ClientError> {
        self.call(SET_ISSUER, &(), request).await
    }
}

/// A host and path with the service behind them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostRoute {
    /// The host name; `*.` before it stands for one label. `*` stands for all that no other route has.
    pub host: String,
    /// The beginning of the paths that go to the service.
    pub path: String,
    /// Service behind the route.
    pub service: Workload,
    /// Replicas that get requests.
    pub healthy: u32,
    /// The host's certificate.
    pub certificate: HostCertificate,
    /// The address that visitors are sent to in place of the service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redirect: Option<String>,
    /// Its requests within the last minute, at all nodes that answer.
    #[serde(default)]
    pub last_minute: RouteTraffic,
    /// True if it serves its project's maintenance page.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_maintenance: bool,
}

/// Requests that a route has answered.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RouteTraffic {
    pub requests: u64,
    /// Those with a status from 500 on.
    pub errors: u64,
    /// Requests by the time to the head of their response: up to 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000 and 10,000 ms,
    /// and longer.
    pub durations: Vec<u64>,
}

impl RouteTraffic {
    /// Adds the requests of another node.
    pub fn add(&mut self, other: &Self) {
        self.requests += other.requests;
        self.errors += other.errors;
        self.durations.resize(self.durations.len().max(other.durations.len()), 0);
        self.durations.iter_mut().zip(&other.durations).for_each(|(count, more)| *count += more);
    }

    /// Returns the requests since earlier counts. `None`: some of those are higher.
    pub fn since(&self, earlier: &Self) -> Option<Self> {
        let classes = self.durations.iter().zip(&earlier.durations);
        Some(Self {
            requests: self.requests.checked_sub(earlier.requests)?,
            errors: self.errors.checked_sub(earlier.errors)?,
            durations: classes.map(|(now, before)| now.checked_sub(*before)).collect::<Option<_>>()?,
        })
    }

    /// The milliseconds within which 99 % of the requests were answered. `None`: it is more than the last class has.
    pub fn p99_ms(&self) -> Option<u32> {
        let mut below = 0;
        let reaches = |(_, count): &(u32, &u64)| {
            below += **count;
            below * 100 >= self.requests * 99
        };
        DURATIONS_MS.into_iter().zip(&self.durations).find(reaches).map(|(ms, _)| ms)
    }
}

impl From<&Traffic> for RouteTraffic {
    fn from(traffic: &Traffic) -> Self {
        let [.., errors] = traffic.responses;
        Self { requests: traffic.durations.iter().sum(), errors, durations: traffic.durations.to_vec() }
    }
}

/// A port that every node opens, with the service behind it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServedPort {
    /// The port, as the service's config has it.
    pub listen: PublishedPort,
    pub service: Workload,
    /// Replicas that get connections.
    pub healthy: u32,
}

/// The state of a published port, or of port 80 or 443 of a route, on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PortStatus {
    pub node: NodeName,
    pub port: NodePort,
    pub state: PortState,
    /// The cause of a failure, such as the process that holds the port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The only addresses at which the port is published.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<IpAddr>,
    /// The command that would open the port in the node's iptables or ufw, if those deny by default and have no rule for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_rule: Option<String>,
}

/// The result of opening a port on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum PortState {
    /// The node listens on the port.
    Open,
    /// The node can't open the port, and keeps trying.
    Failed,
    /// The port is published only on addresses that the node doesn't have.
    Elsewhere,
    /// The node is down, didn't answer in time, or runs an older version.
    Unknown,
}

/// A certificate of your own, for all hosts that it names.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AddCertificate {
    /// The certificate and those of its CAs, PEM.
    pub chain: String,
    /// Its private key, PEM, without a passphrase.
    pub key: String,
}

impl fmt::Debug for AddCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AddCertificate").finish_non_exhaustive()
    }
}

/// A host that has a certificate of your own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OwnCertificate {
    /// The host name; `*.` before it stands for one label.
    pub host: String,
    /// Expiry of the certificate.
    pub until: Timestamp,
    /// True if a route shows it.
    pub is_used: bool,
}

/// State of a host's certificate that browsers trust. Until there is one, a self-signed certificate is shown.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostCertificate {
    /// Expiry of the certificate; `None`: there is none yet.
    #[serde(default)]
    pub until: Option<Timestamp>,
    /// Time at which the certificate is replaced by a new one.
    #[serde(default)]
    pub renewed_at: Option<Timestamp>,
    /// Failure of the last order.
    #[serde(default)]
    pub failure: Option<OrderFailure>,
    /// Reason why no certificate is ordered.
    #[serde(default)]
    pub exemption: Option<String>,
    /// True if the certificate is one of your own.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_own: bool,
}

/// An order for a certificate that failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OrderFailure {
    pub reason: String,
    /// Orders that failed in a row.
    pub attempts: u32,
    /// Time of the next order.
    pub retry_at: Timestamp,
}

/// The ACME server that is to issue certificates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetIssuer {
    /// Address of the server's directory.
    pub directory: String,
    /// The CAs by which the server itself is checked, PEM; `None`: those that the nodes trust.
    #[serde(default)]
    pub ca: Option<String>,
    /// An e-mail address to which the server may write.
    #[serde(default)]
    pub contact: Option<String>,
    /// The account with the server's operator, if the server asks for one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external_account: Option<ExternalAccount>,
    /// Absolute path of a program on all primaries that sets DNS records, by which wildcards prove themselves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns_hook: Option<String>,
    /// The DNS provider at which Mill sets those records itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns_account: Option<DnsAccount>,
}

/// A DNS provider with its key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DnsAccount {
    /// `cloudflare` or `rfc2136://HOST:PORT`.
    #[schemars(with = "String")]
    pub provider: DnsProvider,
    /// An API token or a TSIG key. It is never shown again.
    pub key: String,
}

impl fmt::Debug for DnsAccount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DnsAccount").field("provider", &self.provider).finish_non_exhaustive()
    }
}

/// Credentials for external account binding (RFC 8555 §7.3.4).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExternalAccount {
    pub key_id: String,
    /// The HMAC key in Base64, as the operator gives it out. It is never shown again.
    pub key: String,
}

impl fmt::Debug for ExternalAccount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ExternalAccount").field("key_id", &self.key_id).finish_non_exhaustive()
    }
}

impl From<SetIssuer> for Issuer {
    fn from(
        SetIssuer { directory, ca, contact, external_account, dns_hook, dns_account }: SetIssuer,
    ) -> Self {
        Self {
            directory,
            ca,
            contact,
            external_account: external_account.map(|account| account.key_id),
            dns_hook,
            dns_provider: dns_account.map(|account| account.provider),
        }
    }
}
