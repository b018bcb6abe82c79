//! Passes a connection to port 80 or 443 on to the service that publishes the port, unless a route has the host that it asks for.
//!
//! # Why
//! Many applications bring their own proxy, with their own certificates. The bytes are only peeked at, so TLS and ACME challenges reach
//! it unchanged. While there are routes, plain HTTP is routed for each request instead (`shared_port.rs`), because a load
//! balancer sends all hosts over one connection.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::uri::Authority;
use mill_model::ingress::{IngressPort, IngressTable};
use mill_model::limits::INGRESS_HEAD_BYTES_MAX;
use mill_model::route::{ANY_HOST, admits};
use rustls::server::Acceptor;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::visitor::{Ends, Visitor};
use super::workers::Worker;
use super::{Scheme, gate, tcp};

/// Headers in which the host is looked for. Clients send it first (RFC 9110 §7.2).
const HEADERS_MAX: usize = 128;

/// Interval at which a relayed connection checks for a cluster's first route. A deploy takes longer than that.
const FIRST_ROUTE_POLL: Duration = Duration::from_secs(1);

/// The result of reading a connection's first bytes.
#[derive(Debug, PartialEq, Eq)]
enum Greeting {
    Incomplete,
    Host(String),
    /// It names no host, or is neither HTTP nor TLS.
    Other,
}

/// Returns the published port that a connection belongs to. `None`: the routes serve it.
pub(super) async fn claim(worker: &Worker, stream: &TcpStream, scheme: Scheme) -> Option<Arc<IngressPort>> {
    let table = Arc::clone(&worker.site.load().table);
    let port = Arc::clone(table.ports.get(&scheme.node_port())?);
    if !has_named_routes(&table) {
        return Some(port);
    }

    let host = timeout(worker.timings.api_head_deadline, host_of(worker, stream, scheme)).await;
    let is_for_proxy = match scheme {
        // A balancer may open a connection long before its first request.
        Scheme::Http => !matches!(host, Ok(None)),
        Scheme::Https => host.ok().flatten().is_some_and(|host| has_route(&table, &host)),
    };
    (!is_for_proxy).then_some(port)
}

pub(super) async fn relay(worker: &Worker, port: Arc<IngressPort>, stream: TcpStream, visitor: &Visitor) {
    let Some(client) = admitted_client(&port, visitor) else { return };
    let is_outdated = || has_named_routes(&worker.site.load().table);
    let ends_with_first_route = visitor.scheme == Scheme::Http && !is_outdated();
    // Later requests on this connection could be for that route.
    let first_route = async {
        while !is_outdated() {
            sleep(FIRST_ROUTE_POLL).await;
        }
    };
    tokio::select! {
        () = tcp::relay(worker, port, stream, client) => {}
        () = first_route, if ends_with_first_route => {}
    }
}

/// Returns the client as the replica is to see it. `None`: the port isn't published to it.
pub(super) fn admitted_client(port: &IngressPort, visitor: &Visitor) -> Option<SocketAddr> {
    let Ends { own, peer } = visitor.ends?;
    let address = visitor.origin.address;
    // The socket is the routes' too, so it is open on all addresses.
    let is_local = peer.ip().to_canonical().is_loopback();
    let only = &port.published.addresses;
    let is_open = only.is_empty() || only.contains(&own.ip().to_canonical());
    let is_admitted =
        admits(&port.published.allow_networks, address) && is_open && (is_local || !port.published.loopback);
    is_admitted.then_some(SocketAddr::new(address, peer.port()))
}

fn has_named_routes(table: &IngressTable) -> bool {
    table.hosts.keys().any(|host| host != ANY_HOST)
}

pub(super) fn has_route(table: &IngressTable, host: &str) -> bool {
    table.host(host).is_some_and(|(name, _)| name != ANY_HOST)
}

async fn host_of(worker: &Worker, stream: &TcpStream, scheme: Scheme) -> Option<String> {
    // Most greetings fit, and a connection that sends nothing shouldn't hold more.
    let mut bytes = vec![0; INGRESS_HEAD_BYTES_MAX.min(4096)];
    loop {
        let count = stream.peek(&mut bytes).await.ok().filter(|count| *count > 0)?;
        let received = bytes.get(..count)?;
        match if scheme == Scheme::Http { http_host(received) } else { server_name(received) } {
            Greeting::Host(host) => return Some(host.trim_end_matches('.').to_ascii_lowercase()),
            Greeting::Incomplete if count < bytes.len() => sleep(worker.timings.ingress_look).await,
            Greeting::Incomplete if count < INGRESS_HEAD_BYTES_MAX => bytes.resize(INGRESS_HEAD_BYTES_MAX, 0),
            Greeting::Incomplete | Greeting::Other => return None,
        }
    }
}

fn http_host(bytes: &[u8]) -> Greeting {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut request = httparse::Request::new(&mut headers);
    let is_partial = request.parse(bytes).is_ok_and(|status| status.is_partial());
    let is_health_check = request.path == Some(gate::HEALTH);

    let host = headers.iter().find(|header| header.name.eq_ignore_ascii_case("host"));
    match host.map(|header| Authority::try_from(header.value)) {
        Some(Ok(authority)) => Greeting::Host(authority.host().to_owned()),
        None if is_partial => Greeting::Incomplete, // HAProxy's default check names no host.
        None if is_health_check => Greeting::Host(String::new()),

        _ => Greeting::Other,
    }
}

fn server_name(mut bytes: &[u8]) -> Greeting {
    let mut acceptor = Acceptor::default();
    while !bytes.is_empty() {
        if acceptor.read_tls(&mut bytes).is_err() {
            return Greeting::Other;
        }
        match acceptor.accept() {
            Ok(None) => {}
            Ok(Some(accepted)) => {
                return accepted
                    .client_hello()
                    .server_name()
                    .map_or(Greeting::Other, |name| Greeting::Host(name.to_owned()));
            }
            Err(_) => return Greeting::Other,
        }
    }
    Greeting::Incomplete
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_is_read_from_a_request_that_is_still_arriving() {
        let host = || Greeting::Host("shop.test".to_owned());
        for (bytes, expected) in [
            ("GET / HTTP/1.1\r\nHo", Greeting::Incomplete),
            ("GET / HTTP/1.1\r\nHost: shop.te", Greeting::Incomplete),
            ("GET / HTTP/1.1\r\nA: b\r\nhOST: shop.test:80\r\nCoo", host()),
            ("GET / HTTP/1.1\r\nHost: shop.test\r\n\r\n", host()),
            ("GET / HTTP/1.0\r\n\r\n", Greeting::Other),
            ("SSH-2.0-OpenSSH_9.2\r\n", Greeting::Other),
        ] {
            assert_eq!(http_host(bytes.as_bytes()), expected, "{bytes}");
        }
    }

    #[test]
    fn server_name_is_read_from_a_whole_client_hello() {
        let provider = mill_local::tls::provider();
        let config = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap();
        let config = config.with_root_certificates(rustls::RootCertStore::empty()).with_no_client_auth();
        let mut hello = vec![];
        rustls::ClientConnection::new(Arc::new(config), "shop.test".try_into().unwrap())
            .unwrap()
            .write_tls(&mut hello)
            .unwrap();
        assert_eq!(server_name(&hello), Greeting::Host("shop.test".to_owned()));
        assert_eq!(server_name(&hello[..50]), Greeting::Incomplete);
        assert_eq!(server_name(b"GET / HTTP/1.1\r\n"), Greeting::Other);
    }
}
