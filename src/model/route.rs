//! The ways from outside to a service: routes with their rules, and published ports.

use std::fmt;
use std::net::IpAddr;
use std::num::{NonZeroU16, NonZeroU32};
use std::time::Duration;

use ipnet::IpNet;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::limits::PATH_BYTES_MAX;
use crate::names::{ProjectName, Workload, WorkloadName};
use crate::ports::Protocol;
use crate::resources::Bytes;
use crate::time::{human, optional_human};

/// The host of a route that serves every name and address that no other route has.
pub const ANY_HOST: &str = "*";

/// A rule of the ingress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Route {
    /// Host name, lower case; the first label may be `*`. `*` alone stands for all hosts that no other route has.
    pub host: String,
    /// Path prefix, cut at `/` borders.
    pub path: String,
    /// True if connections may be upgraded to WebSocket.
    pub websocket: bool,
    /// True if the service speaks HTTP/2 without TLS (gRPC).
    pub h2c: bool,
    /// True if requests by HTTP aren't redirected, and the route needs no certificate.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub https_off: bool,
    /// Declared port that gets the requests.
    pub port: NonZeroU16,
    /// Changes to requests and responses, and conditions for visitors.
    #[serde(default, skip_serializing_if = "RouteRules::is_empty")]
    pub rules: RouteRules,
}

impl Route {
    /// A route that forwards all requests as they are.
    pub fn new(host: &str, path: &str, port: NonZeroU16) -> Self {
        let (host, path, rules) = (host.to_owned(), path.to_owned(), RouteRules::default());
        Self { host, path, websocket: false, h2c: false, https_off: false, port, rules }
    }
}

/// Changes to the requests and responses of a route, and conditions for its visitors.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RouteRules {
    /// Address that visitors are sent to. The service isn't asked.
    pub redirect: Option<Redirect>,
    /// True if the service gets the path without the route's prefix.
    pub strip_prefix: bool,
    /// Longest silence of a replica that has a request.
    #[serde(with = "optional_human")]
    #[schemars(with = "Option<String>")]
    pub timeout: Option<Duration>,
    /// Largest body of a request.
    pub max_body: Option<Bytes>,
    /// Name of the secret with the users who may visit.
    pub basic_auth: Option<String>,
    /// The service that decides on each request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub forward_auth: Option<ForwardAuth>,
    /// Networks from which visitors may come. Empty: all.
    #[schemars(with = "Vec<String>")]
    pub allow_networks: Vec<IpNet>,
    /// Requests that one client may send to one node.
    pub rate_limit: Option<RateLimit>,
    /// True if a cookie keeps each visitor with one replica.
    pub sticky: bool,
    /// True if text is compressed for visitors who take gzip.
    pub compress: bool,
    /// Time for which browsers refuse plain HTTP at the host (RFC 6797).
    #[serde(with = "optional_human")]
    #[schemars(with = "Option<String>")]
    pub hsts: Option<Duration>,
    /// True if requests are written to the node's log.
    pub access_log: bool,
    pub request_headers: Vec<HeaderRule>,
    pub response_headers: Vec<HeaderRule>,
}

impl RouteRules {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns true if some requests are kept from the service.
    pub const fn is_guarded(&self) -> bool {
        self.is_private() || self.rate_limit.is_some()
    }

    /// Returns true if some clients may not use the route at all.
    pub const fn is_private(&self) -> bool {
        self.basic_auth.is_some() || self.forward_auth.is_some() || !self.allow_networks.is_empty()
    }
}

/// A service that the ingress asks before it forwards a request, such as oauth2-proxy or Authelia.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ForwardAuth {
    pub service: WorkloadName,
    /// The service's project. Absent: that of the route.
    pub project: Option<ProjectName>,
    /// A declared port of the service.
    pub port: NonZeroU16,
    /// Path and query of the request to it.
    pub path: String,
    /// The headers that are copied from its response to the request, in lower case.
    pub headers: Vec<String>,
}

impl ForwardAuth {
    /// Reads `http://SERVICE[.PROJECT][:PORT][/PATH]`.
    pub fn new(url: &str, headers: Vec<String>) -> Option<Self> {
        let rest = url.strip_prefix("http://")?;
        if rest.len() > PATH_BYTES_MAX
            || !rest.bytes().all(|byte| byte.is_ascii_graphic() && !b"#<>`\"".contains(&byte))
        {
            return None;
        }
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (host, port) = authority.split_once(':').unwrap_or((authority, "80"));
        let host = host.replace('_', "-");
        let mut labels = host.splitn(2, '.');
        Some(Self {
            service: labels.next()?.parse().ok()?,
            project: labels.next().map(str::parse).transpose().ok()?,
            port: port.parse().ok()?,
            path: format!("/{path}"),
            headers,
        })
    }

    pub fn url(&self) -> String {
        let project = self.project.as_ref().map(|project| format!(".{project}")).unwrap_or_default();
        format!("http://{}{project}:{}{}", self.service, self.port, self.path)
    }

    /// Returns the service that a route of this project asks.
    pub fn workload(&self, project: &ProjectName) -> Workload {
        Workload { project: self.project.as_ref().unwrap_or(project).clone(), name: self.service.clone() }
    }
}

/// The target of a redirect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Redirect {
    /// An address, or a path on the same host. An address without a path gets the request's path and query.
    pub to: String,
    /// True if browsers may remember it.
    pub permanent: bool,
}

impl Redirect {
    /// The scheme and host of a target that has no path of its own.
    pub fn origin(&self) -> Option<&str> {
        let (_, host) = self.to.split_once("://")?;
        (!host.contains(['/', '?', '#'])).then_some(&self.to)
    }
}

/// A number of requests within a time. A client may send them all at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RateLimit {
    pub requests: NonZeroU32,
    #[serde(with = "human")]
    #[schemars(with = "String")]
    pub per: Duration,
}

/// As a config has it: `100/1m`.
impl fmt::Display for RateLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.requests, humantime::format_duration(self.per).to_string().replace(' ', ""))
    }
}

/// A header that takes the place of all others of its name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HeaderRule {
    /// In lower case.
    pub name: String,
    /// Empty: the others are only removed.
    pub value: String,
}

/// A port that every node opens for a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PublishedPort {
    /// The port of the nodes.
    pub at: NodePort,
    /// Declared port that gets the connections.
    pub port: NonZeroU16,
    /// True if it is open at 127.0.0.1 alone.
    pub loopback: bool,
    /// Networks from which clients may come. Empty: all.
    #[schemars(with = "Vec<String>")]
    pub allow_networks: Vec<IpNet>,
    /// The number of ports in a range that begins at `at`, and at `port` in the container. Those need no declaration. Absent: one port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<NonZeroU16>,
    /// The only addresses at which it is open, each on the node that has it. Empty: `loopback` decides.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<IpAddr>,
}

impl PublishedPort {
    /// One port that is open to all.
    pub const fn new(at: NodePort, port: NonZeroU16) -> Self {
        Self { at, port, loopback: false, allow_networks: vec![], count: None, addresses: vec![] }
    }

    /// Lists its ports of the nodes, each with the container's port.
    pub fn ports(&self) -> impl Iterator<Item = (NodePort, NonZeroU16)> + use<> {
        let Self { at, port, .. } = *self;
        let shifted =
            move |by| Some((NodePort { number: at.number.checked_add(by)?, ..at }, port.checked_add(by)?));
        (0..self.count.map_or(1, NonZeroU16::get)).map_while(shifted)
    }

    /// Returns the number of sockets that a node opens for it.
    pub fn sockets(&self) -> usize {
        usize::from(self.count.map_or(1, NonZeroU16::get)) * self.addresses.len().max(1)
    }

    /// Returns its ports of the nodes as `53/udp` or `10000-10999/udp`.
    pub fn label(&self) -> String {
        match self.ports().skip(1).last() {
            Some((last, _)) => format!("{}-{last}", self.at.number),
            None => self.at.to_string(),
        }
    }

    /// Returns the only addresses at which it is open, as text. `None`: all.
    pub fn only_at(&self) -> Option<String> {
        let addresses: Vec<String> = self.addresses.iter().map(ToString::to_string).collect();
        (!addresses.is_empty())
            .then(|| addresses.join(", "))
            .or_else(|| self.loopback.then(|| "127.0.0.1".to_owned()))
    }
}

/// A port of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
pub struct NodePort {
    pub number: NonZeroU16,
    pub protocol: Protocol,
}

impl NodePort {
    /// Returns true for the ports of HTTP and HTTPS, which the ingress shares.
    pub fn is_web(self) -> bool {
        matches!(self.number.get(), 80 | 443) && self.protocol == Protocol::Tcp
    }
}

impl fmt::Display for NodePort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, self.protocol)
    }
}

/// Returns true if a list `allow-networks` lets a client in.
pub fn admits(networks: &[IpNet], client: IpAddr) -> bool {
    networks.is_empty() || networks.iter().any(|network| network.contains(&client.to_canonical()))
}

/// The wildcard that covers a host: it stands for one label, as in certificates (RFC 6125 §6.4.3).
pub fn wildcard_above(host: &str) -> Option<String> {
    host.split_once('.').map(|(_, rest)| format!("*.{rest}"))
}
