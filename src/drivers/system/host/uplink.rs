//! Finds this machine's default routes.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use rustix::net::sockopt::{ip_mtu, ipv6_mtu};

/// Addresses for documentation (RFC 5737 and 3849), to which only a default route leads.
const OUTSIDE_V4: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const OUTSIDE_V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1);

/// The default route of one address family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Uplink {
    /// The source address of its packets.
    pub address: IpAddr,
    pub mtu: u32,
}

impl Uplink {
    pub fn v4() -> Option<Self> {
        Self::towards(Ipv4Addr::UNSPECIFIED.into(), OUTSIDE_V4.into())
    }

    /// A router may advertise itself to a machine that has no address beyond its link.
    pub fn v6() -> Option<Self> {
        let uplink = Self::towards(Ipv6Addr::UNSPECIFIED.into(), OUTSIDE_V6.into())?;
        let IpAddr::V6(address) = uplink.address else { return None };
        (!address.is_unicast_link_local()).then_some(uplink)
    }

    /// Connecting a UDP socket sends nothing. It only looks up the route.
    fn towards(any: IpAddr, outside: IpAddr) -> Option<Self> {
        let socket = UdpSocket::bind((any, 0)).ok()?;
        socket.connect((outside, 9)).ok()?;
        let mtu = if outside.is_ipv4() { ip_mtu(&socket) } else { ipv6_mtu(&socket) };
        Some(Self { address: socket.local_addr().ok()?.ip(), mtu: mtu.ok()? })
    }
}
