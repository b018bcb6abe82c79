//! The name servers of this node, as resolv.conf(5) names them.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};
use std::path::{Path, PathBuf};
use std::time::Duration;

use mill_model::container_network::EMBEDDED_DNS;
use mill_model::spec::NetworkOptions;

pub const FILE: &str = "/etc/resolv.conf";

/// The port of name servers.
pub const PORT: u16 = 53;

/// The C library's bounds: name servers that count, rounds over them by default and at most, and seconds for each.
const SERVERS_MAX: usize = 3;
const ATTEMPTS: u64 = 2;
const ATTEMPTS_MAX: u64 = 5;
const TIMEOUT_MAX: u64 = 30;

/// The node's file; `None`: it has none.
pub fn resolv_conf() -> Option<PathBuf> {
    Some(PathBuf::from(FILE)).filter(|path| path.exists())
}

/// Lists the node's IPv4 name servers on other machines, including those behind systemd-resolved.
pub fn upstream_servers() -> Vec<SocketAddr> {
    let all = [FILE, "/run/systemd/resolve/resolv.conf"]
        .into_iter()
        .flat_map(|file| NameServers::read(Path::new(file), 53).addresses);
    all.filter(|server| server.is_ipv4() && !server.ip().is_loopback()).collect()
}

/// The name servers that programs of this node ask.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NameServers {
    pub addresses: Vec<SocketAddr>,
    /// Time for each of them to answer. `None`: the file doesn't say.
    pub timeout: Option<Duration>,
    /// Rounds over all of them.
    pub attempts: u64,
}

impl NameServers {
    /// Reads a `resolv.conf`. Its name servers listen at `port`.
    pub fn read(file: &Path, port: u16) -> Self {
        Self::of(&String::from_utf8_lossy(&fs::read(file).unwrap_or_default()), port)
    }

    pub fn at(servers: &[IpAddr], port: u16) -> Self {
        Self {
            addresses: servers.iter().map(|server| (*server, port).into()).collect(),
            timeout: None,
            attempts: ATTEMPTS,
        }
    }

    fn of(text: &str, port: u16) -> Self {
        let named = values(text, "nameserver").filter_map(|value| server(value, port));
        let mut addresses: Vec<SocketAddr> = named.take(SERVERS_MAX).collect();
        if addresses.is_empty() {
            // The C library does the same.
            addresses.push((Ipv4Addr::LOCALHOST, port).into());
        }
        let option = |name: &str, most| {
            let options = values(text, "options").flat_map(str::split_ascii_whitespace);
            let last = options.filter_map(|option| option.strip_prefix(name)?.parse::<u64>().ok()).last();
            last.map(|number| number.clamp(1, most))
        };
        let timeout = option("timeout:", TIMEOUT_MAX).map(Duration::from_secs);
        Self { addresses, timeout, attempts: option("attempts:", ATTEMPTS_MAX).unwrap_or(ATTEMPTS) }
    }
}

/// The name server of a container, and the domains in which it looks for short names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resolver {
    pub address: Ipv4Addr,
    pub domains: Vec<String>,
    /// The domains after those. Empty: the node's.
    pub search: Vec<String>,
    /// Empty: the node's.
    pub options: Vec<String>,
}

impl Resolver {
    /// Returns the resolver of a container in private mode. The name server knows its networks, so it needs no domain of the cluster.
    pub fn embedded(network: &NetworkOptions) -> Self {
        Self {
            address: EMBEDDED_DNS,
            domains: vec![],
            search: network.dns_search.clone(),
            options: network.dns_options.clone(),
        }
    }

    /// The container's `/etc/resolv.conf`. Domains and options of the node's file hold as well.
    pub fn file(&self) -> String {
        self.beside(&fs::read_to_string(Path::new(FILE)).unwrap_or_default())
    }

    fn beside(&self, node: &str) -> String {
        // Of several such lines the last one counts.
        let domain = |line| value(line, "search").or_else(|| value(line, "domain"));
        let of_node = node.lines().rev().find_map(domain).unwrap_or_default();
        let search = if self.search.is_empty() { of_node.to_owned() } else { self.search.join(" ") };
        let mut domains: Vec<&str> = self.domains.iter().map(String::as_str).collect();
        domains.extend(search.split_ascii_whitespace().filter(|domain| *domain != "."));
        let mut text = format!("nameserver {}\n", self.address);
        if !domains.is_empty() {
            text.push_str(&format!("search {}\n", domains.join(" ")));
        }
        let mut lines: Vec<String> = if self.options.is_empty() {
            values(node, "options").map(str::to_owned).collect()
        } else {
            vec![self.options.join(" ")]
        };
        // As in Docker, a service's name is looked up before the search domains are tried.
        if self.address == EMBEDDED_DNS && !self.options.iter().any(|option| option.starts_with("ndots:")) {
            lines.push("ndots:0".to_owned());
        }
        for options in lines {
            text.push_str(&format!("options {options}\n"));
        }
        text
    }
}

/// An address that holds on one link only has the link's name behind it: `fe80::1%eth0`.
fn server(value: &str, port: u16) -> Option<SocketAddr> {
    let value = value.split_ascii_whitespace().next()?;
    let (address, link) = value.split_once('%').unwrap_or((value, ""));
    Some(match address.parse().ok()? {
        IpAddr::V6(address) => SocketAddrV6::new(address, port, 0, link_index(link).unwrap_or(0)).into(),
        address @ IpAddr::V4(_) => (address, port).into(),
    })
}

fn link_index(name: &str) -> Option<u32> {
    let path = Path::new("/sys/class/net").join(name).join("ifindex");
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

/// The values of a keyword, one for each of its lines.
fn values<'a>(text: &'a str, keyword: &'a str) -> impl Iterator<Item = &'a str> {
    text.lines().filter_map(move |line| value(line, keyword))
}

fn value<'a>(line: &'a str, keyword: &str) -> Option<&'a str> {
    let line = line.split(['#', ';']).next()?;
    let rest = line.trim_start_matches('\u{feff}').trim().strip_prefix(keyword)?;
    rest.starts_with([' ', '\t']).then(|| rest.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_asks_its_node_and_keeps_the_nodes_domains_and_options() {
        let domains = vec!["shop.mill".to_owned(), "mill".to_owned()];
        let resolver = Resolver { address: [10, 98, 0, 1].into(), domains, search: vec![], options: vec![] };
        let own = "nameserver 10.98.0.1\nsearch shop.mill mill";
        for (node, wanted) in [
            ("", format!("{own}\n")),
            (
                "nameserver 127.0.0.53\noptions edns0 trust-ad\nsearch .\n",
                format!("{own}\noptions edns0 trust-ad\n"),
            ),
            ("domain old.lan\nsearch a.lan\tb.lan\r\n# search c.lan\n", format!("{own} a.lan b.lan\n")),
        ] {
            assert_eq!(resolver.beside(node), wanted, "{node}");
        }
    }

    #[test]
    fn private_container_asks_for_bare_names_first() {
        let node = "nameserver 10.0.0.2\nsearch a.lan\noptions edns0\n";
        let plain = Resolver::embedded(&NetworkOptions::default());
        assert_eq!(
            plain.beside(node),
            "nameserver 127.0.0.11\nsearch a.lan\noptions edns0\noptions ndots:0\n"
        );
        let own = Resolver { search: vec![".".to_owned()], options: vec!["ndots:2".to_owned()], ..plain };
        assert_eq!(own.beside(node), "nameserver 127.0.0.11\noptions ndots:2\n");
    }

    #[test]
    fn name_servers_are_read_in_their_order() {
        for (text, wanted) in [
            (
                "nameserver 10.0.0.2\n nameserver\tfe80::1%lo\nnameservers 10.0.0.3",
                vec!["10.0.0.2:53", "[fe80::1%1]:53"],
            ),
            // Google's and Oracle's clouds have it at the address of their metadata.
            ("nameserver 169.254.169.254\nsearch c.shop.internal", vec!["169.254.169.254:53"]),
            (
                "\u{feff}nameserver 10.0.0.2 # office\r\nnameserver 10.0.0.3;old",
                vec!["10.0.0.2:53", "10.0.0.3:53"],
            ),
            ("# nothing\nnameserver x", vec!["127.0.0.1:53"]),
        ] {
            let found: Vec<String> =
                NameServers::of(text, PORT).addresses.iter().map(ToString::to_string).collect();
            assert_eq!(found, wanted, "{text}");
        }
        let options = NameServers::of("options timeout:9 rotate\noptions attempts:99 timeout:1", PORT);
        assert_eq!((options.timeout, options.attempts), (Some(Duration::from_secs(1)), ATTEMPTS_MAX));
    }
}
