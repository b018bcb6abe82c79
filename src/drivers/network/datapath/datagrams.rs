//! Moves connected UDP sockets to a current replica of their service.
//!
//! # Why
//! The kernel chooses a replica at `connect`, and a statsd or syslog client never connects again. Rewriting each packet would work
//! only behind a veth pair, and closing the socket would leave such a client without one. So the daemon repeats the program's
//! `connect` on a copy of its descriptor, with the policy of its container. That happens before a replica gets its stop signal.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::num::NonZeroU16;
use std::path::Path;

use mill_drivers_system::sockets::{self, ProcSockets};
use mill_model::ports::{Protocol, ServicePort, ServiceTable};
use tracing::debug;

use super::layout::{NAMESPACES, UDP_PEERS};
use super::network::error::refused;
use super::network::{NodeNetwork, in_namespace};
use super::pins::Pins;
use super::{DatapathError, maps, netns};

/// `struct udp_peer` of `mill.bpf.c`.
type PeerBytes = [u8; 24];

/// A replica to which sockets of one network namespace were connected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct UdpPeer {
    namespace: u64,
    service: Ipv4Addr,
    replica: Ipv4Addr,
    /// 0 stands for any.
    port: u32,
}

/// Moves the sockets whose replica isn't in the table any more.
pub(super) fn follow(pins: &Pins, table: &ServiceTable, network: &NodeNetwork) -> Result<(), DatapathError> {
    // A kernel without this number has no private mode either.
    let node = netns::cookie().ok();
    let is_node = |namespace| node.is_none_or(|node| node == namespace);
    let recorded = maps::read_all::<PeerBytes, u32>(pins, UDP_PEERS)?;
    let mut stale: BTreeSet<UdpPeer> = recorded
        .iter()
        .filter_map(|(key, _)| UdpPeer::read(key))
        .filter(|peer| peer.is_replaced(table))
        .collect();

    let cookies: BTreeSet<u64> = stale.iter().map(|peer| peer.namespace).collect();
    let containers = if cookies.is_empty() { BTreeMap::new() } else { network.open_namespaces(&cookies)? };
    let list = || sockets::udp_peers().map_err(refused("list UDP sockets"));
    for cookie in cookies {
        let mut found = match containers.get(&cookie) {
            Some(namespace) => in_namespace(namespace, list)?,
            None if is_node(cookie) => list()?,
            None => {
                stale.retain(|peer| peer.namespace != cookie);
                continue;
            }
        };
        found.retain(|_, address| stale.iter().any(|peer| peer.namespace == cookie && peer.is_at(*address)));
        let left = reconnect_all(found, table);
        stale.retain(|peer| peer.namespace != cookie || !left.iter().any(|address| peer.is_at(*address)));
    }

    let running: BTreeMap<u64, u32> = maps::read_all(pins, NAMESPACES)?.into_iter().collect();
    let is_needed = |peer: UdpPeer| {
        !stale.contains(&peer) && (is_node(peer.namespace) || running.contains_key(&peer.namespace))
    };
    maps::retain(pins, UDP_PEERS, |key: &PeerBytes, _: &u32| UdpPeer::read(key).is_some_and(is_needed))
}

impl UdpPeer {
    fn read(key: &PeerBytes) -> Option<Self> {
        let (namespace, rest) = key.split_first_chunk()?;
        let [service, replica, port, _] = *rest.as_chunks::<4>().0.first_chunk()?;
        Some(Self {
            namespace: u64::from_ne_bytes(*namespace),
            service: service.into(),
            replica: replica.into(),
            port: u32::from_ne_bytes(port),
        })
    }

    fn is_at(&self, address: SocketAddrV4) -> bool {
        *address.ip() == self.replica && [0, address.port().into()].contains(&self.port)
    }

    /// Returns true if the service has replicas, and this isn't one of them.
    fn is_replaced(&self, table: &ServiceTable) -> bool {
        let first = ServicePort { address: self.service, port: None, protocol: Protocol::Tcp };
        let ports = table.range(first..).take_while(|(key, _)| key.address == self.service);
        let mut replicas = ports
            .filter(|(key, _)| key.protocol == Protocol::Udp)
            .flat_map(|(_, replicas)| replicas)
            .peekable();
        replicas.peek().is_some() && !replicas.any(|replica| self.is_at(*replica))
    }
}

/// Returns the peers of the sockets that have to be tried again.
fn reconnect_all(mut peers: BTreeMap<u64, SocketAddrV4>, table: &ServiceTable) -> Vec<SocketAddrV4> {
    for (inode, link) in ProcSockets::default().links(peers.keys().copied().collect()) {
        match reconnect(&link, inode, table) {
            Ok(()) => drop(peers.remove(&inode)),
            // The socket may be closed by now, or the policy may forbid the new replica.
            Err(error) => debug!(%error, "a UDP socket keeps its peer"),
        }
    }
    peers.into_values().collect()
}

fn reconnect(link: &Path, inode: u64, table: &ServiceTable) -> io::Result<()> {
    let socket = sockets::duplicate(link, inode)?;
    // The kernel shows the address that the program has asked for.
    let asked = socket.peer_addr()?;
    let IpAddr::V4(address) = asked.ip().to_canonical() else { return Ok(()) };
    let replicas_at = |port| table.get(&ServicePort { address, port, protocol: Protocol::Udp });
    match replicas_at(NonZeroU16::new(asked.port())).or_else(|| replicas_at(None)) {
        None => Ok(()),
        Some(replicas) if replicas.is_empty() => Err(io::ErrorKind::HostUnreachable.into()),
        Some(_) => socket.connect(asked),
    }
}
