//! The origin of a request. Trusted proxies name it for their visitors: by the PROXY protocol
//! (<https://www.haproxy.org/download/3.0/doc/proxy-protocol.txt>), or by `X-Forwarded-*`.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use http::{HeaderMap, HeaderValue};
use mill_model::ingress::IngressTable;
use mill_model::limits::PROXY_HEADER_BYTES_MAX;
use proxy_header::{Error, ParseConfig, ProxyHeader};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;

use super::Scheme;
use super::headers::{FORWARDED_FOR, FORWARDED_PORT, FORWARDED_PROTO, words};

/// A visitor, and the way in which it has asked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Origin {
    pub(super) address: IpAddr,
    pub(super) scheme: Scheme,
    /// Address and port, as replicas are told them.
    pub(super) address_text: HeaderValue,
    pub(super) port_text: HeaderValue,
}

impl Origin {
    /// `port` is the one that the visitor connected to.
    pub(super) fn new(address: IpAddr, scheme: Scheme, port: u16) -> Self {
        let address = address.to_canonical();
        // An address is always a valid value.
        let text = HeaderValue::from_str(&address.to_string())
            .unwrap_or_else(|_| HeaderValue::from_static("unknown"));
        Self { address, scheme, address_text: text, port_text: port.into() }
    }

    /// Reads a header of the PROXY protocol, if a trusted proxy's connection begins with one. `look` is the pause while only a part
    /// of it has come.
    pub(super) async fn after_proxy_header(self, stream: &mut TcpStream, look: Duration) -> io::Result<Self> {
        let mut bytes = vec![0; PROXY_HEADER_BYTES_MAX];
        loop {
            let count = stream.peek(&mut bytes).await?;
            match ProxyHeader::parse(bytes.get(..count).unwrap_or_default(), ParseConfig::default()) {
                Ok((header, length)) => {
                    let origin = self.by(&header);
                    stream.read_exact(bytes.get_mut(..length).unwrap_or_default()).await?;
                    return Ok(origin);
                }
                Err(Error::BufferTooShort) if count == 0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                Err(Error::BufferTooShort) if count < bytes.len() => tokio::time::sleep(look).await,
                // It is HTTP or TLS, or those refuse it.
                Err(_) => return Ok(self),
            }
        }
    }

    fn by(self, header: &ProxyHeader<'_>) -> Self {
        // A proxy's own health checks name no visitor.
        let Some(proxied) = header.proxied_address() else { return self };
        let port = proxied.destination.port();
        // Not all balancers that end TLS say so.
        let had_tls = port == Scheme::Https.port() || header.ssl().is_some_and(|tls| tls.client_ssl());
        Self::new(proxied.source.ip(), if had_tls { Scheme::Https } else { self.scheme }, port)
    }

    /// The origin of a request that this proxy forwards.
    pub(super) fn behind(&self, headers: &HeaderMap, table: &IngressTable) -> Self {
        // Each proxy adds its client at the end. Whatever stands before the last stranger may be made up.
        let mut visitor = self.address;
        for hop in words(headers, FORWARDED_FOR).rev().map_while(address) {
            visitor = hop;
            if !table.is_proxy(hop) {
                break;
            }
        }
        let scheme = words(headers, FORWARDED_PROTO).next().and_then(scheme);
        let port = words(headers, FORWARDED_PORT).next().and_then(|port| port.parse().ok());
        match port.or(scheme.map(Scheme::port)) {
            Some(port) => Self::new(visitor, scheme.unwrap_or(self.scheme), port),
            None => Self { port_text: self.port_text.clone(), ..Self::new(visitor, self.scheme, 0) },
        }
    }
}

/// Azure's balancers write the port behind an address.
fn address(word: &str) -> Option<IpAddr> {
    let read = word.parse::<IpAddr>().or_else(|_| word.parse::<SocketAddr>().map(|both| both.ip()));
    read.ok().map(|address| address.to_canonical())
}

/// Traefik writes `wss` for WebSockets.
fn scheme(word: &str) -> Option<Scheme> {
    let known =
        [("https", Scheme::Https), ("wss", Scheme::Https), ("http", Scheme::Http), ("ws", Scheme::Http)];
    known.into_iter().find(|(name, _)| word.eq_ignore_ascii_case(name)).map(|(_, scheme)| scheme)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn visitor_is_the_last_one_that_is_no_trusted_proxy() {
        let table =
            IngressTable { trusted_proxies: vec!["10.0.0.0/8".parse().unwrap()], ..IngressTable::default() };
        let proxy = Origin::new([10, 0, 0, 1].into(), Scheme::Http, 80);
        for (lines, visitor) in [
            (&[][..], "10.0.0.1"),
            (&["192.0.2.7"], "192.0.2.7"),
            (&["10.9.9.9, 192.0.2.7, 10.0.0.2"], "192.0.2.7"),
            (&["198.51.100.1", "192.0.2.7:51234"], "192.0.2.7"),
            (&["[2001:db8::1]:443"], "2001:db8::1"),
            (&["10.0.0.3, 10.0.0.2"], "10.0.0.3"),
            (&["192.0.2.7, unknown"], "10.0.0.1"),
            (&["198.51.100.1", "caf\u{e9}, 192.0.2.7"], "192.0.2.7"),
        ] {
            let headers = lines.iter().map(|line| {
                (FORWARDED_FOR.parse().unwrap(), HeaderValue::from_bytes(line.as_bytes()).unwrap())
            });
            let expected = Origin::new(visitor.parse().unwrap(), Scheme::Http, 80);
            assert_eq!(proxy.behind(&headers.collect(), &table), expected, "{lines:?}");
        }
    }
}
