//! Writes the addresses at which clients outside the cluster reach a service.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use crate::ServiceSpec;
use crate::ports::{Protocol, is_likely_http};
use crate::route::{ANY_HOST, PublishedPort};

/// Lists a service's routes and published ports, as URLs where they speak HTTP. `node` gives the address of a node that has
/// opened a port.
pub fn external_addresses(service: &ServiceSpec, node: impl Fn(u16) -> IpAddr) -> Vec<String> {
    let routes = service.routes.iter().map(|route| {
        let path = route.path.trim_end_matches('/');
        match route.host.as_str() {
            ANY_HOST => {
                format!("http://{}{path}", SocketAddr::new(node(80), 80).to_string().trim_end_matches(":80"))
            }
            host if route.https_off || host.ends_with("localhost") || host.parse::<IpAddr>().is_ok() => {
                format!("http://{host}{path}")
            }
            host => format!("https://{host}{path}"),
        }
    });
    let published = service.listen.iter().map(|port| {
        let only = port.addresses.first().copied().or(port.loopback.then_some(Ipv4Addr::LOCALHOST.into()));
        let address =
            SocketAddr::new(only.unwrap_or_else(|| node(port.at.number.get())), port.at.number.get());
        if let Some((last, _)) = port.ports().skip(1).last() {
            return format!("{address}-{last}");
        }
        match port.at.protocol {
            Protocol::Udp => format!("{address}/udp"),
            Protocol::Tcp if port.port.get() % 1000 == 443 => format!("https://{address}"),
            Protocol::Tcp if is_http(port) => format!("http://{address}"),
            Protocol::Tcp => address.to_string(),
        }
    });
    routes.chain(published).collect()
}

/// Returns true if the port's number suggests plain HTTP.
pub fn is_http(port: &PublishedPort) -> bool {
    port.at.protocol == Protocol::Tcp && is_likely_http(port.port.get())
}
