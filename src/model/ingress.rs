//! The table by which a node's ingress serves requests from outside: hosts, paths, and the replicas behind them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, SocketAddrV4};
use std::sync::Arc;

use ipnet::IpNet;

use crate::names::Workload;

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
    /// True if connections may become WebSockets.
    pub websocket: bool,
    /// True if the service speaks HTTP/2 without TLS.
    pub h2c: bool,
    /// True if requests by HTTP aren't redirected.
    pub https_off: bool,
    /// Addresses of the healthy replicas.
    pub replicas: BTreeSet<SocketAddrV4>,
}

/// A certificate chain with its private key, which is encrypted with the cluster key.
#[derive(Clone, PartialEq, Eq)]
pub struct SealedCertificate {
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
    /// The entry for a host name in lower case: that of the name itself, else that of the wildcard above it. A wildcard stands
    /// for one label, as in certificates (RFC 6125 §6.4.3).
    pub fn host(&self, name: &str) -> Option<(&str, &IngressHost)> {
        let above = || self.hosts.get_key_value(&format!("*.{}", name.split_once('.')?.1));
        let found = self.hosts.get_key_value(name).or_else(above);
        found.map(|(name, host)| (name.as_str(), host))
    }

    /// Returns true if an address is that of a trusted proxy.
    pub fn is_proxy(&self, address: IpAddr) -> bool {
        self.trusted_proxies.iter().any(|network| network.contains(&address))
    }

    /// All services that have a route.
    pub fn services(&self) -> BTreeSet<&Workload> {
        self.hosts.values().flat_map(|host| host.paths.values()).map(|path| &path.service).collect()
    }

    /// The healthy replicas of all services.
    pub fn replicas(&self) -> BTreeSet<SocketAddrV4> {
        let paths = self.hosts.values().flat_map(|host| host.paths.values());
        paths.flat_map(|path| path.replicas.iter().copied()).collect()
    }

    /// The service for a request. The longest path prefix wins; an exact host comes before a wildcard.
    pub fn find(&self, host: &str, path: &str) -> Option<&Arc<IngressPath>> {
        let (_, host) = self.host(host)?;
        let covering = host.paths.iter().filter(|(prefix, _)| covers(prefix, path));
        covering.max_by_key(|(prefix, _)| prefix.len()).map(|(_, found)| found)
    }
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
            let path_entry = IngressPath {
                service,
                websocket: false,
                h2c: false,
                https_off: false,
                replicas: BTreeSet::new(),
            };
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
}
