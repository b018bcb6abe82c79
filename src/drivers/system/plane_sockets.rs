//! Names the plane's listening sockets, for their handover and for systemd's store of descriptors.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use mill_model::ports::Protocol;
use mill_model::route::NodePort;
use serde::{Deserialize, Serialize};

/// The sockets that a plane listens on. Planes of different versions know them by these names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SocketName {
    Http,
    Https,
    DnsTcp,
    DnsUdp,
    /// The socket of a port that a service publishes with `listen`.
    Tcp(u16),
    Udp(u16),
    /// The same on one address.
    TcpAt(SocketAddr),
    UdpAt(SocketAddr),
}

impl SocketName {
    pub const fn published(port: NodePort, address: Option<IpAddr>) -> Self {
        let number = port.number.get();
        match (port.protocol, address) {
            (Protocol::Tcp, None) => Self::Tcp(number),
            (Protocol::Udp, None) => Self::Udp(number),
            (Protocol::Tcp, Some(address)) => Self::TcpAt(SocketAddr::new(address, number)),
            (Protocol::Udp, Some(address)) => Self::UdpAt(SocketAddr::new(address, number)),
        }
    }

    pub const fn is_of_ingress(self) -> bool {
        !matches!(self, Self::DnsTcp | Self::DnsUdp)
    }

    /// Its name in the service manager's store.
    pub(crate) fn stored(self) -> String {
        match self {
            Self::Http => "http.socket".to_owned(),
            Self::Https => "https.socket".to_owned(),
            Self::DnsTcp => "dns-tcp.socket".to_owned(),
            Self::DnsUdp => "dns-udp.socket".to_owned(),
            Self::Tcp(port) => format!("tcp-{port}.socket"),
            Self::Udp(port) => format!("udp-{port}.socket"),
            // A colon separates the names in `LISTEN_FDNAMES`.
            Self::TcpAt(address) => format!("tcp@{address}.socket").replace(':', "_"),
            Self::UdpAt(address) => format!("udp@{address}.socket").replace(':', "_"),
        }
    }

    /// The socket that has this name in the service manager's store.
    pub(crate) fn of_stored(name: &str) -> Option<Self> {
        let port =
            name.trim_matches(|character: char| !character.is_ascii_digit()).parse().unwrap_or_default();
        let all = [Self::Http, Self::Https, Self::DnsTcp, Self::DnsUdp, Self::Tcp(port), Self::Udp(port)];
        let address = name
            .split_once('@')
            .and_then(|(_, rest)| rest.strip_suffix(".socket")?.replace('_', ":").parse().ok());
        let at_address = address.into_iter().flat_map(|address| [Self::TcpAt(address), Self::UdpAt(address)]);
        all.into_iter().chain(at_address).find(|known| known.stored() == name)
    }
}

pub type Sockets = BTreeMap<SocketName, Arc<OwnedFd>>;
