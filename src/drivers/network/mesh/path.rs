//! Measures how large a packet may be to reach each peer, and has the kernel send no larger ones.
//!
//! # Why
//! A path may be narrower than Ethernet: a cloud's own tunnels, PPPoE. The tunnel's outer packets may be divided on their way,
//! but some networks drop the pieces. Then small packets arrive and large ones don't: nodes seem healthy, and every transfer
//! stops.
//! - **ICMP echo** inside the mesh is answered by the kernel of every node, whatever version of Mill it runs. A peer that
//!   answers nothing is down or doesn't want to be asked: nothing follows from that.
//! - **A route for each narrow path** limits packets to it. The interface keeps its size, so that larger ones can be tried again,
//!   and other paths lose nothing.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use rustix::net::sockopt::{Ipv4PathMtuDiscovery, ip_mtu, ipv6_mtu, set_ip_mtu_discover};
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, ipproto, socket_with};
use tokio::net::UdpSocket;
use tokio::time::{Instant, timeout_at};

use super::{MeshError, MeshSpec, PathMtus, Peer, aside, link, routes};

/// Smallest packet that is tried. Every network that speaks IPv4 takes it as a whole (RFC 791 §3.1).
const LEAST: u16 = 576;

/// Sizes between [`LEAST`] and the interface's. WireGuard fills packets up to multiples of 16 bytes.
const STEP: u16 = 16;

/// Attempts for each size. Where a tenth of all packets is lost, one path in 10,000 is taken for too narrow, until it is measured
/// again.
const ROUNDS: usize = 4;

/// Bytes that WireGuard, UDP and IP add to a packet.
const AROUND_V4: u32 = 60;
const AROUND_V6: u32 = 80;

/// Bytes of the headers of IPv4 and of ICMP echo (RFC 792).
const IP_HEAD: usize = 20;
const ECHO_HEAD: usize = 8;
const REQUEST: u8 = 8;
const REPLY: u8 = 0;

/// Measures the paths to all peers, each attempt for at most `patience`, and limits packets to what passes. Returns the paths
/// that take no full packets.
pub(super) async fn fit(spec: &MeshSpec, patience: Duration) -> Result<PathMtus, MeshError> {
    let peers: BTreeMap<Ipv4Addr, Peer> =
        spec.peers.values().filter_map(|peer| Some((address(peer)?, peer.clone()))).collect();
    let (name, full) = (spec.interface.name.clone(), spec.interface.mtu);
    let own_end = spec.interface.clone();
    let source_for = move |to| own_end.source_for(to);
    let Some(own) = peers.keys().copied().find_map(&source_for).map(IpAddr::V4) else {
        return Ok(PathMtus::new());
    };
    let found = measure(own, peers.keys().copied().collect(), full, patience).await;
    let found =
        found.map_err(|source| MeshError::Kernel { doing: "measure paths", source: Arc::new(source) })?;
    aside(move || {
        let Some(interface) = link::index(&name)? else { return Ok(PathMtus::new()) };
        let mut narrow = PathMtus::new();
        for (address, arrived) in found {
            let Some(peer) = peers.get(&address) else { continue };
            let mtu = arrived.min(undivided(peer.endpoint).unwrap_or(full));
            let limit = (mtu < full).then_some(mtu);
            narrow.extend(limit.map(|mtu| (address, mtu)));
            for to in &peer.addresses {
                let source = if to.is_ipv4() { source_for(address) } else { None };
                routes::limit(interface, (*to).into(), source, limit)?;
            }
            if let Some(subnet) = peer.subnet {
                routes::limit(interface, subnet.into(), source_for(subnet.addr()), limit)?;
            }
        }
        Ok(narrow)
    })
    .await
}

fn address(peer: &Peer) -> Option<Ipv4Addr> {
    peer.addresses.iter().find_map(|address| match address {
        IpAddr::V4(address) => Some(*address),
        IpAddr::V6(_) => None,
    })
}

/// The largest packet that this machine needn't divide on its way to an endpoint, as far as its kernel knows. `None`: there is no
/// way.
fn undivided(endpoint: SocketAddr) -> Option<u16> {
    let any = if endpoint.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let socket = std::net::UdpSocket::bind(any).ok()?;
    // Sends nothing.
    socket.connect(endpoint).ok()?;
    let inner = match endpoint {
        SocketAddr::V4(_) => ip_mtu(&socket).ok()?.checked_sub(AROUND_V4)?,
        SocketAddr::V6(_) => ipv6_mtu(&socket).ok()?.checked_sub(AROUND_V6)?,
    };
    Some(u16::try_from(inner).unwrap_or(u16::MAX).max(LEAST))
}

/// The largest packets that arrived, by peer. Peers that answered nothing are left out.
async fn measure(
    own: IpAddr,
    peers: Vec<Ipv4Addr>,
    full: u16,
    patience: Duration,
) -> io::Result<BTreeMap<Ipv4Addr, u16>> {
    let echo = Echo::open(own)?;
    let mut arrived: BTreeMap<Ipv4Addr, u16> = BTreeMap::new();
    for _ in 0..ROUNDS {
        for peer in &peers {
            let sizes = match arrived.get(peer) {
                Some(size) if *size >= full => vec![],
                // It is there, and full packets don't reach it.
                Some(size) => {
                    let above = (size / STEP + 1..).map(|steps| steps * STEP);
                    above.take_while(|size| *size < full).chain([full]).collect()
                }
                None => vec![LEAST, full],
            };
            for size in sizes {
                echo.ask(*peer, size).await;
            }
        }
        let deadline = Instant::now() + patience;
        while peers.iter().any(|peer| arrived.get(peer).is_none_or(|size| *size < full))
            && let Ok(answer) = timeout_at(deadline, echo.answer()).await
        {
            let (peer, size) = answer?;
            let largest = arrived.entry(peer).or_default();
            *largest = size.max(*largest);
        }
    }
    Ok(arrived)
}

/// Asks for echoes by ICMP.
struct Echo {
    /// It speaks ICMP. Sending and receiving are the same as with UDP.
    socket: UdpSocket,
    /// Tells its answers from those to other programs.
    id: [u8; 2],
}

impl Echo {
    /// Opens a socket at this node's address in the mesh. Without that address, packets would leave outside of the mesh.
    fn open(own: IpAddr) -> io::Result<Self> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = socket_with(AddressFamily::INET, SocketType::RAW, flags, Some(ipproto::ICMP))?;
        bind(&socket, &SocketAddr::new(own, 0))?;
        // Packets aren't divided, and may be larger than the limit that was set before.
        set_ip_mtu_discover(&socket, Ipv4PathMtuDiscovery::PROBE)?;
        let [.., high, low] = std::process::id().to_be_bytes();
        Ok(Self { socket: UdpSocket::from_std(socket.into())?, id: [high, low] })
    }

    /// Sends a packet of this size, which is its number too. One that can't be sent has no answer either.
    async fn ask(&self, peer: Ipv4Addr, size: u16) {
        let _ = self.socket.send_to(&request(self.id, size), (peer, 0)).await;
    }

    /// The next answer: whose, and to a packet of which size.
    async fn answer(&self) -> io::Result<(Ipv4Addr, u16)> {
        // The longest header of IPv4, and what is of interest behind it.
        let mut buffer = [0; IP_HEAD * 3 + ECHO_HEAD];
        loop {
            let (length, from) = self.socket.recv_from(&mut buffer).await?;
            let size = answered(self.id, buffer.get(..length).unwrap_or_default());
            if let (IpAddr::V4(peer), Some(size)) = (from.ip(), size) {
                return Ok((peer, size));
            }
        }
    }
}

fn request(id: [u8; 2], size: u16) -> Vec<u8> {
    // RFC 1071: all other words are zero.
    let sum = u32::from(REQUEST) * 256 + u32::from(u16::from_be_bytes(id)) + u32::from(size);
    let checksum = !u16::try_from(sum % 0xffff).unwrap_or_default();
    let mut packet = [[REQUEST, 0], checksum.to_be_bytes(), id, size.to_be_bytes()].concat();
    packet.resize(usize::from(size).saturating_sub(IP_HEAD).max(ECHO_HEAD), 0);
    packet
}

/// Returns the number of a packet that is an answer to this id.
fn answered(id: [u8; 2], packet: &[u8]) -> Option<u16> {
    let head = usize::from(packet.first()? & 0xf) * 4;
    match *packet.get(head..)?.first_chunk::<ECHO_HEAD>()? {
        [REPLY, 0, _, _, high, low, number @ ..] if [high, low] == id => Some(u16::from_be_bytes(number)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_has_its_size_and_a_checksum_that_cancels_all_words() {
        for (id, size) in [([0, 1], LEAST), ([0xff, 0xfe], 1420), ([0xf7, 0xff - 5], 5)] {
            let packet = request(id, size);
            let words = packet.chunks(2).map(|word| u32::from(word[0]) * 256 + u32::from(word[1]));
            assert_eq!(words.sum::<u32>() % 0xffff, 0, "{id:?} {size}");
        }
        assert_eq!(request([1, 2], 1420).len() + IP_HEAD, 1420);
    }

    #[test]
    fn only_answers_to_its_own_requests_count() {
        let packet = |kind, id: [u8; 2]| {
            let mut packet = vec![0x45];
            packet.resize(IP_HEAD, 0);
            packet.extend([kind, 0, 9, 9, id[0], id[1], 5, 0x8c]);
            packet
        };
        assert_eq!(answered([1, 2], &packet(REPLY, [1, 2])), Some(1420));
        assert_eq!(answered([1, 2], &packet(REPLY, [2, 1])), None);
        assert_eq!(answered([1, 2], &packet(REQUEST, [1, 2])), None);
        assert_eq!(answered([1, 2], &packet(REPLY, [1, 2])[..24]), None);
    }
}
