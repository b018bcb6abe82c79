//! Defines the data layout shared by the programs and this crate: maps, keys and values, byte by byte, as in
//! `mill.bpf.c` and `shared.h`.
//!
//! Any change to them is a new layout. [`VERSION`] then has to be incremented, so that maps with another name are
//! created.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::num::NonZeroU16;

use mill_model::ContainerName;
use mill_model::isolation::Callers;
use mill_model::limits::{OPENED_PORTS, PORTS_MAX};
use mill_model::ports::{Loopback, Protocol, ServicePort};
use sha2::{Digest as _, Sha256};

use super::Mapping;

/// Prefix of the names of pinned maps.
pub(super) const VERSION: &str = "v1";

pub(super) const NODE: &str = "node";
pub(super) const ENTRIES: &str = "entries";
pub(super) const PORTS: &str = "ports";
pub(super) const NODE_PORTS: &str = "node_ports";
pub(super) const PROFILES: &str = "profiles";
pub(super) const OPENINGS: &str = "openings";
pub(super) const METADATA: &str = "metadata";
pub(super) const MESH: &str = "mesh";
pub(super) const SERVICES: &str = "services";
pub(super) const HOST: &str = "host";
pub(super) const GUESTS: &str = "guests";
pub(super) const BRIDGES: &str = "bridges";
pub(super) const CLOSED: &str = "closed";
pub(super) const CALLERS: &str = "callers";
pub(super) const ALLOWED: &str = "allowed";
pub(super) const REFUSALS: &str = "refusals";
pub(super) const NETWORK: &str = "network";
pub(super) const MEMBERS: &str = "members";
pub(super) const INTERFACES: &str = "interfaces";
pub(super) const NAMESPACES: &str = "namespaces";
pub(super) const CLAIMED: &str = "claimed";

pub(super) const UDP_PEERS: &str = "udp_peers";
pub(super) const MAPS: [&str; 25] = [
    NODE,
    ENTRIES,
    PORTS,
    "bound",
    "beliefs",
    PROFILES,
    OPENINGS,
    METADATA,
    MESH,
    SERVICES,
    HOST,
    GUESTS,
    BRIDGES,
    CLOSED,
    CALLERS,
    ALLOWED,
    REFUSALS,
    NETWORK,
    MEMBERS,
    INTERFACES,
    NAMESPACES,
    NODE_PORTS,
    CLAIMED,
    "udp_owners",
    UDP_PEERS,
];

/// The programs that refuse what containers mustn't reach or be reached by. They need no mapped ports.
pub(super) const GUARDS: [&str; 5] =
    ["guard_connect4", "guard_connect6", "guard_sendmsg4", "guard_sendmsg6", "guard_ingress"];

/// The programs that map ports, each named like what it is attached to.
pub(super) const MAPPERS: [&str; 13] = [
    "bind4",
    "bind6",
    "connect4",
    "connect6",
    "sendmsg4",
    "sendmsg6",
    "recvmsg4",
    "recvmsg6",
    "getpeername4",
    "getpeername6",
    "getsockname4",
    "getsockname6",
    "listens",
];

/// The programs that lead the node's own processes to services. They are attached to the root of all cgroups.
pub(super) const HOSTS: [&str; 8] = [
    "host_connect4",
    "host_connect6",
    "host_sendmsg4",
    "host_sendmsg6",
    "host_recvmsg4",
    "host_recvmsg6",
    "host_getpeername4",
    "host_getpeername6",
];

/// Mill's own ports that programs know of, at most.
pub(super) const OWN_PORTS: usize = 6;

/// Bytes of a container's name: an alloc's id and a number.
const NAME_BYTES: usize = 96;

/// Bytes of each value and key.
pub(super) type NodeBytes = [u8; 64];
pub(super) type EntryBytes = [u8; 32 + NAME_BYTES];
pub(super) type PortBytes = [u8; 16];
pub(super) type NumberBytes = [u8; 8];
pub(super) type ProfileBytes = [u8; 16];
pub(super) type MeshBytes = [u8; 24];
pub(super) type ReplicaKeyBytes = [u8; 12];
pub(super) type ReplicaBytes = [u8; 8];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Node {
    pub(super) parent: u64,
    pub(super) v4: Ipv4Addr,
    pub(super) v6: Ipv6Addr,
    pub(super) net: Net,
    pub(super) pool: (u16, u16),
    pub(super) own: [u16; OWN_PORTS],
}

impl Node {
    pub(super) fn bytes(&self) -> NodeBytes {
        let own = self.own.map(u16::to_ne_bytes).concat();
        joined(&[
            &self.parent.to_ne_bytes(),
            &self.v4.to_ipv6_mapped().octets(),
            &self.v6.octets(),
            &self.net.0,
            &self.pool.0.to_ne_bytes(),
            &self.pool.1.to_ne_bytes(),
            &own,
        ])
    }
}

/// The addresses that a Mill has for its containers alone: by a number of its own, so that two on one machine mostly have
/// different ones. Where they don't, undeclared ports of the one's containers may be taken by the other's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Net([u8; 8]);

impl Net {
    /// Returns the network of the Mill whose containers' cgroups are below `parent`.
    pub(super) fn of(parent: &str) -> Self {
        let [_, a, b, c] = crc32fast::hash(parent.as_bytes()).to_be_bytes();
        // fd00::/8 is for everyone's own use (RFC 4193); the rest spells `mill`.
        Self([0xfd, b'm', b'i', b'l', b'l', a, b, c])
    }

    /// Its node's address, on which sockets that speak IPv6 alone are reached.
    pub(super) fn node(self) -> Ipv6Addr {
        self.at([0, 0, 0, 1])
    }

    /// An alloc's private addresses. That of IPv4 is in 127.64.0.0/10, which needs no setting up.
    pub(super) fn private(self, loopback: Loopback) -> (Ipv4Addr, Ipv6Addr) {
        let [high, low] = loopback.0.get().to_be_bytes();
        let octets = [127, 64 | (self.0[7] & 0x3f), high, low];
        (octets.into(), self.at(octets))
    }

    /// The number of an alloc by its private address.
    pub(super) fn loopback(self, v4: Ipv4Addr) -> Option<Loopback> {
        let [_, _, high, low] = v4.octets();
        NonZeroU16::new(u16::from_be_bytes([high, low])).map(Loopback)
    }

    /// Returns true if the address belongs to this network.
    pub(super) fn has(self, address: Ipv6Addr) -> bool {
        address.octets().starts_with(&self.0)
    }

    fn at(self, last: [u8; 4]) -> Ipv6Addr {
        Ipv6Addr::from(joined::<16>(&[&self.0, &[0; 4], &last]))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct EntryValue {
    pub(super) v4: Ipv4Addr,
    pub(super) v6: Ipv6Addr,
    pub(super) name: ContainerName,
}

impl EntryValue {
    pub(super) fn bytes(&self) -> EntryBytes {
        let name = self.name.to_string();
        joined(&[&self.v4.to_ipv6_mapped().octets(), &self.v6.octets(), name.as_bytes()])
    }

    pub(super) fn read(bytes: &EntryBytes) -> Option<Self> {
        let v4 = Ipv6Addr::from(joined::<16>(&[bytes.get(..16)?])).to_ipv4_mapped()?;
        let v6 = Ipv6Addr::from(joined::<16>(&[bytes.get(16..32)?]));
        let name = bytes.get(32..)?.split(|byte| *byte == 0).next()?;
        Some(Self { v4, v6, name: str::from_utf8(name).ok()?.parse().ok()? })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct MeshEnd {
    pub(super) v4: Ipv4Addr,
    pub(super) v6: Ipv6Addr,
    pub(super) interface: u32,
}

impl MeshEnd {
    pub(super) fn bytes(&self) -> MeshBytes {
        joined(&[&self.v4.octets(), &self.v6.octets(), &self.interface.to_ne_bytes()])
    }
}

pub(super) fn replica_key(service: &ServicePort, number: u32) -> ReplicaKeyBytes {
    let protocol = protocol_number(service.protocol);
    let port = service.port.map_or(0, NonZeroU16::get).to_ne_bytes();
    joined(&[&service.address.octets(), &port, &[protocol, 0], &number.to_ne_bytes()])
}

/// `struct replica`. Number 0 has no address, and the count for a port.
pub(super) fn replica(address: Ipv4Addr, port: u32) -> ReplicaBytes {
    joined(&[&address.octets(), &port.to_ne_bytes()])
}

/// Encodes an address as the BPF programs' `struct replica_port`.
pub(super) fn replica_port(address: SocketAddr, protocol: Protocol) -> [u8; 20] {
    let at = match address.ip() {
        IpAddr::V4(v4) => v4.to_ipv6_mapped(),
        IpAddr::V6(v6) => v6,
    };
    joined(&[&at.octets(), &address.port().to_ne_bytes(), &[protocol_number(protocol)]])
}

/// The number for a workload or a whole project. Finding a name with the number of another takes 2⁶⁴ tries.
pub(super) fn callers_id(callers: &Callers) -> u64 {
    u64::from_ne_bytes(joined(&[&Sha256::digest(callers.to_string())]))
}

const fn protocol_number(protocol: Protocol) -> u8 {
    match protocol {
        Protocol::Tcp => 6,
        Protocol::Udp => 17,
    }
}

/// The flags of `struct profile`.
const HAS_METADATA: u32 = 1;
const IS_HOST: u32 = 2;

/// Encodes the settings of a container as `struct profile`.
pub(super) fn profile(mapping: &Mapping) -> ProfileBytes {
    let flag = |is_set: bool, bit: u32| if is_set { bit } else { 0 };
    let count = u16::try_from(OPENED_PORTS.len()).unwrap_or_default();
    joined(&[
        &mapping.service.unwrap_or(Ipv4Addr::UNSPECIFIED).octets(),
        &(flag(mapping.has_metadata, HAS_METADATA) | flag(mapping.is_host, IS_HOST)).to_ne_bytes(),
        &OPENED_PORTS.start().to_ne_bytes(),
        &count.to_ne_bytes(),
        &u32::try_from(PORTS_MAX).unwrap_or_default().to_ne_bytes(),
    ])
}

/// Returns a mapping with the settings of a `struct profile`.
pub(super) fn with_profile(mapping: Mapping, bytes: &ProfileBytes) -> Mapping {
    let [a, b, c, d, e, f, g, h, ..] = *bytes;
    let service = Some(Ipv4Addr::new(a, b, c, d)).filter(|address| !address.is_unspecified());
    let flags = u32::from_ne_bytes([e, f, g, h]);
    Mapping { service, has_metadata: flags & HAS_METADATA != 0, is_host: flags & IS_HOST != 0, ..mapping }
}

/// Kind of a port number in `struct port`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Declared = 0,
    Mapped = 1,
    Taken = 2,
    Opened = 3,
    Exposed = 5,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PortKey {
    pub(super) cgroup: u64,
    pub(super) number: u16,
    pub(super) protocol: Protocol,
    pub(super) kind: Kind,
}

impl PortKey {
    pub(super) fn bytes(&self) -> PortBytes {
        let protocol = protocol_number(self.protocol);
        joined(&[&self.cgroup.to_ne_bytes(), &self.number.to_ne_bytes(), &[protocol, self.kind as u8]])
    }

    /// Reads a key, if it is of this kind.
    pub(super) fn read(bytes: &PortBytes, kind: Kind) -> Option<Self> {
        let protocol = match *bytes.get(10..12)? {
            [6, found] if found == kind as u8 => Protocol::Tcp,
            [17, found] if found == kind as u8 => Protocol::Udp,
            _ => return None,
        };
        let cgroup = u64::from_ne_bytes(joined(&[bytes.get(..8)?]));
        let number = u16::from_ne_bytes(joined(&[bytes.get(8..10)?]));
        Some(Self { cgroup, number, protocol, kind })
    }
}

/// `struct mapping`, as it is before the program has bound anything.
pub(super) fn number(number: u16) -> NumberBytes {
    joined(&[&u32::from(number).to_ne_bytes()])
}

/// The number in a `struct mapping`.
pub(super) fn number_in(bytes: &NumberBytes) -> u16 {
    let [a, b, c, d, ..] = *bytes;
    u16::try_from(u32::from_ne_bytes([a, b, c, d])).unwrap_or_default()
}

/// One after the other; what is left over is zero, and what is too much is cut.
pub(super) fn joined<const N: usize>(parts: &[&[u8]]) -> [u8; N] {
    let mut whole = [0; N];
    let bytes = parts.iter().copied().flatten();
    whole.iter_mut().zip(bytes).for_each(|(to, from)| *to = *from);
    whole
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loopback(number: u16) -> Loopback {
        Loopback(number.try_into().unwrap())
    }

    #[test]
    fn private_addresses_are_loopback_and_lie_apart_for_each_alloc_and_each_mill() {
        let (ours, theirs) = (Net::of("/mill"), Net::of("/mill-e2e"));
        let (v4, v6) = ours.private(loopback(258));
        assert!(v4.is_loopback() && v4.octets()[1] & 0xc0 == 64, "{v4}");
        assert_eq!(v4.octets()[2..], [1, 2]);
        assert_eq!(v6.octets()[12..], v4.octets());
        assert!(ours.has(v6) && ours.has(ours.node()) && !theirs.has(v6), "{v6}");
        assert!(v6.to_string().starts_with("fd6d:696c:6c"), "{v6}");
        assert_ne!(ours.private(loopback(1)), ours.private(loopback(2)));
        assert_ne!(ours.node(), v6);
        assert_eq!(ours.loopback(v4), Some(loopback(258)));
    }

    #[test]
    fn entries_and_ports_read_back_what_they_write() {
        let (v4, v6) = Net::of("/mill").private(loopback(7));
        let entry = EntryValue { v4, v6, name: "web-7k2f.3".parse().unwrap() };
        assert_eq!(EntryValue::read(&entry.bytes()), Some(entry));
        let key = |kind| PortKey { cgroup: 1 << 40, number: 80, protocol: Protocol::Udp, kind };
        assert_eq!(PortKey::read(&key(Kind::Declared).bytes(), Kind::Declared), Some(key(Kind::Declared)));
        assert_eq!(PortKey::read(&key(Kind::Mapped).bytes(), Kind::Declared), None);
        assert_eq!(number_in(&number(20_001)), 20_001);
    }

    #[test]
    fn the_longest_name_has_room() {
        let alloc = format!("{}-2222", "a".repeat(mill_model::limits::NAME_LENGTH_MAX));
        assert!(format!("{alloc}.{}", u64::MAX).len() < NAME_BYTES);
    }
}
