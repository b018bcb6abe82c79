//! The addresses of containers that have their own network namespace.
//!
//! The cluster has one range, and each node has a subnet of it. The first address of a subnet is the node's: the *gateway*.
//!
//! # Why
//! A node routes to all containers of another node by one subnet, so it reaches new ones also while its daemon is down.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

use ipnet::Ipv4Net;

use crate::networks::overlap;
use crate::route::NodePort;

/// Prefix length of a node's subnet: 1,021 containers on each of 64 nodes in a /16. `shared.h` has the same number.
pub const SUBNET_PREFIX: u8 = 22;

/// Valid prefix lengths of the range: from four nodes to a whole private block.
pub const RANGE_PREFIXES: RangeInclusive<u8> = 8..=20;

/// Many configs trust 172.16.0.0/12, and Docker's default pools begin at 172.17.0.0. The others are rarely used.
const CANDIDATES: [Ipv4Net; 4] = [
    Ipv4Net::new_assert(Ipv4Addr::new(172, 16, 0, 0), 16),
    Ipv4Net::new_assert(Ipv4Addr::new(10, 97, 0, 0), 16),
    Ipv4Net::new_assert(Ipv4Addr::new(100, 97, 0, 0), 16),
    Ipv4Net::new_assert(Ipv4Addr::new(192, 168, 128, 0), 18),
];

/// The address of Docker's embedded DNS server, which configs name.
pub const EMBEDDED_DNS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

/// The UDP port of the VXLAN tunnels between nodes without a mesh. Swarm has the usual one, 4789.
pub const VXLAN_PORT: u16 = 4404;

/// The container network as one node needs it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkTable {
    pub range: Ipv4Net,
    pub subnet: Ipv4Net,
    pub overlay: Overlay,
    /// The setting `container-ipv6`.
    pub allows_ipv6: bool,
    /// The subnets and the mesh addresses of all nodes. The rest of both ranges may belong to other networks.
    pub claimed: BTreeSet<Ipv4Net>,
    /// The service address of the name server.
    pub name_service: Option<Ipv4Addr>,
    /// The port at which the node's name server listens. `None`: it isn't known.
    pub name_server_port: Option<u16>,
    /// The ports of other nodes that containers may reach, besides mapped ports and those of Mill's own servers.
    pub node_ports: BTreeSet<NodePort>,
}

/// The way to the containers of other nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Overlay {
    /// The mesh, in which the nodes have addresses of this network.
    Mesh(Ipv4Net),
    /// Unencrypted tunnels to the advertised addresses of the other nodes, by their subnets.
    Vxlan(BTreeMap<Ipv4Net, Ipv4Addr>),
}

/// Returns the first usual range that overlaps with none of these networks.
pub fn free_range(used: &[Ipv4Net]) -> Option<Ipv4Net> {
    CANDIDATES.into_iter().find(|range| !used.iter().any(|network| overlap(range, network)))
}

/// Returns the subnet that an address is in.
pub fn subnet_of(address: Ipv4Addr) -> Ipv4Net {
    Ipv4Net::new_assert(address, SUBNET_PREFIX).trunc()
}

pub fn gateway(subnet: Ipv4Net) -> Ipv4Addr {
    Ipv4Addr::from_bits(subnet.network().to_bits() | 1)
}

/// Lists the addresses that containers can have in a subnet, beginning after `last`.
pub fn addresses_after(subnet: Ipv4Net, last: Option<Ipv4Addr>) -> impl Iterator<Item = Ipv4Addr> {
    let all = subnet.hosts().skip(1);
    let later = all.clone().filter(move |address| Some(*address) > last);
    later.chain(all.filter(move |address| Some(*address) <= last))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_avoids_the_networks_of_the_nodes() {
        let range = |used: &[&str]| {
            let used: Vec<Ipv4Net> = used.iter().map(|text| text.parse().unwrap()).collect();
            free_range(&used).map(|range| range.to_string())
        };
        assert_eq!(range(&["172.17.0.0/16", "10.0.0.0/8"]).unwrap(), "172.16.0.0/16");
        assert_eq!(range(&["172.16.4.0/24"]).unwrap(), "10.97.0.0/16");
        assert_eq!(range(&["172.16.0.0/12", "10.0.0.0/8", "100.64.0.0/10", "192.168.0.0/16"]), None);
    }

    #[test]
    fn addresses_wrap_around_and_leave_out_the_gateway() {
        let last = Ipv4Addr::new(172, 16, 7, 253);
        let subnet = subnet_of(last);
        assert_eq!(gateway(subnet), Ipv4Addr::new(172, 16, 4, 1));
        let all: Vec<String> = addresses_after(subnet, Some(last)).map(|it| it.to_string()).collect();
        assert_eq!(all[..2], ["172.16.7.254", "172.16.4.2"]);
        assert_eq!(all.len(), 1021);
    }
}
