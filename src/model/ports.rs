//! Ports: the ones a program listens on, and the ones where the world reaches it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::num::NonZeroU16;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::names::PortName;

/// Protocol spoken on a port.
#[derive(
    Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    /// Transmission Control Protocol (TCP).
    #[default]
    Tcp,
    /// User Datagram Protocol (UDP).
    Udp,
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
        })
    }
}

/// An alloc's private loopback on its node, by number: where ports go that it keeps to itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Loopback(pub NonZeroU16);

impl fmt::Display for Loopback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// A port at the address of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServicePort {
    /// The service's address.
    pub address: Ipv4Addr,
    /// The port that its programs bind. `None` stands for all ports without an entry of their own.
    pub port: Option<NonZeroU16>,
    /// Transport protocol of the port.
    pub protocol: Protocol,
}

/// The places where the healthy replicas behind each port of each service are reached. Port 0 stands for the port that the
/// client has asked for.
pub type ServiceTable = BTreeMap<ServicePort, BTreeSet<SocketAddrV4>>;

/// A port that a program listens on, as its config declares it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct Port {
    /// Its name, if it has one.
    pub name: Option<PortName>,
    /// The number that the program binds.
    pub number: NonZeroU16,
    /// Transport protocol of the port.
    pub protocol: Protocol,
}

impl Port {
    /// Returns true if two programs on one address can't bind both.
    pub fn is_same_as(&self, other: &Self) -> bool {
        (self.number, self.protocol) == (other.number, other.protocol)
    }

    /// Its name, else its number: how people and references call it.
    pub fn label(&self) -> String {
        self.name.as_ref().map_or_else(|| self.number.to_string(), ToString::to_string)
    }
}

/// A port that is declared or was opened, and the number from the node's pool that stands for it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct MappedPort {
    /// The port as the config declares it, or as the program has bound it.
    pub declared: Port,
    /// The number on the node, unique there among live allocs.
    pub mapped: NonZeroU16,
    /// Address on which the program was seen to listen instead. Set if the program ignores `PORT` or listens on one
    /// address only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen: Option<SocketAddr>,
}

impl MappedPort {
    /// A declared port, and the number that is to stand for it.
    pub const fn new(declared: Port, mapped: NonZeroU16) -> Self {
        Self { declared, mapped, seen: None }
    }

    /// Returns the address at which the port is reached on a node with the address `node`.
    pub fn reached_at(&self, node: IpAddr) -> SocketAddr {
        self.seen.unwrap_or_else(|| SocketAddr::new(node, self.mapped.get()))
    }
}

/// Well-known ports of servers that don't speak HTTP.
const NOT_HTTP: [u16; 22] = [
    21, 22, 25, 53, 143, 389, 465, 587, 993, 1433, 1883, 2222, 3306, 4222, 5432, 5672, 6379, 9042, 9092,
    11211, 25565, 27017,
];

/// Returns false for the well-known port of a database, mail server or the like.
pub fn is_likely_http(port: u16) -> bool {
    !NOT_HTTP.contains(&port)
}
