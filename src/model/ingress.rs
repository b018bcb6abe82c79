//! The table by which a node's ingress serves requests from outside: hosts, paths, and the replicas behind them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, SocketAddrV4};
use std::sync::Arc;

use ipnet::{IpNet, Ipv4Net};

use crate::maintenance::Maintenance;
use crate::names::{ProjectName, Workload};
use crate::route::{ANY_HOST, NodePort, PublishedPort, Route, wildcard_above};

/// All that an ingress serves.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IngressTable {
    /// Hosts by their names in lower case. The first label may be `*`.
    pub hosts: BTreeMap<String, IngressHost>,
    /// Thumbprint of the cluster's ACME account key. With it any node can answer any HTTP-01 challenge, because the answer is
    /// the challenge's token followed by this (RFC 8555 §8.1 and §8.3). `None`: there is no account.
    pub acme_thumbprint: Option<String>,
    /// Networks of proxies whose word on who a visitor is counts.
    pub trusted_proxies: Vec<IpNet>,
    /// Requests of a million for which a trace is begun. 0: no request has a span.
    pub traced_per_million: u32,
    /// True if load balancers should avoid this node.
    pub is_draining: bool,
    /// Ports that services publish with `listen`.
    pub ports: BTreeMap<NodePort, Arc<IngressPort>>,
    /// Replicas in this range see the addresses of the clients of published ports.
    pub container_network: Option<Ipv4Net>,
    /// The projects whose routes serve a maintenance page.
    pub maintenance: BTreeMap<ProjectName, Arc<Maintenance>>,
}

/// A host with its services.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IngressHost {
    /// Services by their path prefixes.
    pub paths: BTreeMap<String, Arc<IngressPath>>,
    /// `None`: a self-signed certificate is shown.
    pub certificate: Option<SealedCertificate>,
}

/// The service behind a path prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IngressPath {
    pub service: Workload,
    pub route: Route,
    /// The route's host and path.
    pub name: String,
    /// The secret that the route's `basic_auth` names. A route that names one and lacks it lets no visitor in.
    pub users: Option<SealedSecret>,
    /// Addresses of the healthy replicas of the service that `forward_auth` names.
    pub auth_replicas: BTreeSet<SocketAddrV4>,
    /// Addresses of the healthy replicas.
    pub replicas: BTreeSet<SocketAddrV4>,
}

impl IngressPath {
    pub fn new(service: Workload, route: Route, replicas: BTreeSet<SocketAddrV4>) -> Self {
        Self {
            service,
            name: format!("{}{}", route.host, route.path),
            route,
            users: None,
            auth_replicas: BTreeSet::new(),
            replicas,
        }
    }
}

/// The service behind a published port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IngressPort {
    pub service: Workload,
    pub published: PublishedPort,
    /// Addresses of the healthy replicas.
    pub replicas: BTreeSet<SocketAddrV4>,
}

/// A secret's value, encrypted with the cluster key.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct SealedSecret {
    /// The label by which it was encrypted.
    pub label: String,
    pub value: Arc<[u8]>,
}

impl fmt::Debug for SealedSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SealedSecret({})", self.label)
    }
}

/// A certificate chain with its private key, which is encrypted with the cluster key.
#[derive(Clone, PartialEq, Eq)]
pub struct SealedCertificate {
    /// The host or wildcard for which its key was encrypted.
    pub name: String,
    /// PEM, the host's own certificate first.
    pub chain: Arc<str>,
    pub key: Arc<[u8]>,
}

impl fmt::Debug for SealedCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SealedCertificate({} bytes)", self.chain.len())
    }
}

impl IngressTable {
    /// The entry for a host name in lower case: that of the name itself, else that of the wildcard above it, else that for any host.
    pub fn host(&self, name: &str) -> Option<(&str, &IngressHost)> {
        let above = || self.hosts.get_key_value(&wildcard_above(name)?);
        let found =
            self.hosts.get_key_value(name).or_else(above).or_else(|| self.hosts.get_key_value(ANY_HOST));
        found.map(|(name, host)| (name.as_str(), host))
    }

    /// Returns true if an address is that of a trusted proxy.
    pub fn is_proxy(&self, address: IpAddr) -> bool {
        self.trusted_proxies.iter().any(|network| network.contains(&address))
    }

    /// Lists the routes of all hosts.
    pub fn paths(&self) -> impl Iterator<Item = &Arc<IngressPath>> {
        self.hosts.values().flat_map(|host| host.paths.values())
    }

    /// The healthy replicas of all services.
    pub fn replicas(&self) -> BTreeSet<SocketAddrV4> {
        let of_ports = self.ports.values().flat_map(|port| &port.replicas);
        self.paths()
            .flat_map(|path| path.replicas.iter().chain(&path.auth_replicas))
            .chain(of_ports)
            .copied()
            .collect()
    }

    /// The service for a request. The longest path prefix wins; an exact host comes before a wildcard.
    pub fn find(&self, host: &str, path: &str) -> Option<&Arc<IngressPath>> {
        self.host(host)?.1.find(path)
    }
}

impl IngressHost {
    /// The route with the longest prefix of a path.
    pub fn find(&self, path: &str) -> Option<&Arc<IngressPath>> {
        let covering = self.paths.iter().filter(|(prefix, _)| covers(prefix, path));
        covering.max_by_key(|(prefix, _)| prefix.len()).map(|(_, found)| found)
    }

    /// Returns true if a program may take a path for one below a guarded route other than `found`. Servers decode `%61`, merge
    /// slashes, follow `..`, drop `;x` or ignore case, so such a request would pass the guard by another route to the same program.
    pub fn evades_guard(&self, path: &str, found: &IngressPath) -> bool {
        let is_other_guard = |other: &IngressPath| other.route.rules.is_guarded() && other.name != found.name;
        if !self.paths.values().any(|other| is_other_guard(other)) {
            return false;
        }
        let decoded = segments(path);
        let mut resolved: Vec<Vec<u8>> = vec![];
        for segment in &decoded {
            match segment.as_slice() {
                b".." => drop(resolved.pop()),
                _ => resolved.push(segment.clone()),
            }
        }
        [decoded, resolved].iter().any(|path| {
            let routes = self.paths.iter().map(|(prefix, other)| (segments(prefix), is_other_guard(other)));
            let covering = routes.filter(|(prefix, _)| path.starts_with(prefix));
            covering.map(|(prefix, is_guard)| (prefix.len(), is_guard)).max().is_some_and(|(_, is)| is)
        })
    }
}

/// The segments of a path, as the most lenient server reads them.
fn segments(path: &str) -> Vec<Vec<u8>> {
    let (mut decoded, mut rest) = (Vec::with_capacity(path.len()), path.as_bytes());
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    while let Some((first, after)) = rest.split_first() {
        let escaped = match after {
            [high, low, after @ ..] if *first == b'%' => digit(high)
                .zip(digit(low))
                .and_then(|(high, low)| Some((u8::try_from(high * 16 + low).ok()?, after))),
            _ => None,
        };
        let (byte, after) = escaped.unwrap_or((*first, after));
        decoded.push(byte.to_ascii_lowercase());
        rest = after;
    }
    let parts = decoded.split(|byte| matches!(byte, b'/' | b'\\'));
    let names = parts.filter_map(|part| part.split(|byte| *byte == b';').next());
    names.filter(|name| !matches!(name, [] | [b'.'])).map(<[u8]>::to_vec).collect()
}

/// Returns true if a path is below a prefix. The prefix ends at the border of a segment: `/api` covers `/api/v1` and
/// not `/apis`.
pub fn covers(prefix: &str, path: &str) -> bool {
    let rest = path.strip_prefix(prefix.trim_end_matches('/'));
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(routes: &[(&str, &str, &str)]) -> IngressTable {
        let mut table = IngressTable::default();
        for (host, path, service) in routes {
            let service = Workload { project: "shop".parse().unwrap(), name: service.parse().unwrap() };
            let mut route = Route::new(host, path, 80.try_into().unwrap());
            route.rules.basic_auth = (service.name.as_str() == "admin").then(|| "users".to_owned());
            let path_entry = IngressPath::new(service, route, BTreeSet::new());
            let host = table.hosts.entry((*host).to_owned()).or_default();
            host.paths.insert((*path).to_owned(), Arc::new(path_entry));
        }
        table
    }

    #[test]
    fn longest_path_of_the_nearest_host_is_found() {
        let table = table(&[
            ("shop.test", "/", "web"),
            ("shop.test", "/api", "api"),
            ("shop.test", "/api/admin/", "admin"),
            ("*.test", "/", "any"),
            ("bare.test", "/only", "only"),
        ]);
        for (host, path, service) in [
            ("shop.test", "/", Some("web")),
            ("shop.test", "/apis", Some("web")),
            ("shop.test", "/api", Some("api")),
            ("shop.test", "/api/v1", Some("api")),
            ("shop.test", "/api/admin", Some("admin")),
            ("shop.test", "/api/admin/x", Some("admin")),
            ("other.test", "/x", Some("any")),
            ("a.other.test", "/x", None),
            ("test", "/", None),
            ("bare.test", "/", None),
            ("bare.test", "/only/x", Some("only")),
            ("", "/", None),
        ] {
            let found = table.find(host, path).map(|path| path.service.name.as_str());
            assert_eq!(found, service, "{host}{path}");
        }
    }

    #[test]
    fn route_for_any_host_gets_only_hosts_without_a_route() {
        let table = table(&[("*", "/", "any"), ("*.test", "/", "tenant"), ("bare.com", "/only", "only")]);
        for (host, service) in
            [("10.0.0.1", Some("any")), ("", Some("any")), ("a.test", Some("tenant")), ("bare.com", None)]
        {
            assert_eq!(table.find(host, "/").map(|path| path.service.name.as_str()), service, "{host}");
        }
    }

    #[test]
    fn other_spellings_of_a_guarded_path_are_found() {
        let table = table(&[("a", "/", "web"), ("a", "/admin", "admin"), ("a", "/admin/logo", "web")]);
        let evades = |path| table.hosts["a"].evades_guard(path, table.find("a", path).unwrap());
        for path in [
            "/%61dmin",
            "//admin",
            "/./admin/x",
            "/x/../admin",
            "/x/%2e%2E/admin",
            "/x%2f..%2fadmin",
            "/ADMIN",
            "/admin;x=1/users",
            "/x/..;/admin",
            "/admin\\users",
            "/%61dmin/../x",
            "/admin/logo/../users",
        ] {
            assert!(evades(path), "{path}");
        }
        for path in
            ["/", "/admin", "/admin//x", "/admins", "/admin/logo/a.png", "/x/admin", "/100%", "/a/../b"]
        {
            assert!(!evades(path), "{path}");
        }
    }
}
