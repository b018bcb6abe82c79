//! Sockets that take what comes, and the ends of connections, by sock_diag(7).
//!
//! # Why
//! `/proc/net/tcp` walks through the table of all connections to list those that listen: 6 ms on an idle machine with
//! 24 GB. This walks through the small one of listeners: some microseconds.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV4};

use mill_model::ports::Protocol;
use rustix::io::Errno;
use rustix::net::{AddressFamily, ipproto, netlink};

use super::tables::Row;
use crate::netlink::{ACKNOWLEDGED, DUMP, Request};

/// Kinds of requests (linux/sock_diag.h).
const BY_FAMILY: u16 = 20;
const DESTROY: u16 = 21;

/// Bits of states (include/net/tcp_states.h): a TCP socket that listens; a UDP socket without a peer is "closed".
const LISTEN: u32 = 1 << 10;
const CLOSED: u32 = 1 << 7;
/// From "established" to "last acknowledgement", without "time wait" and "closed": both ends are known.
const CONNECTED: u32 = (1 << 1) | (1 << 2) | (1 << 4) | (1 << 5) | (1 << 8) | (1 << 9) | (1 << 11);

/// Bytes of an `inet_diag_sockid` (linux/inet_diag.h): empty, it stands for any.
const ANY: [u8; 48] = [0; 48];

/// Pairs of address family and protocol that can be queried.
const ASKED: [(AddressFamily, Protocol); 4] = [
    (AddressFamily::INET, Protocol::Tcp),
    (AddressFamily::INET6, Protocol::Tcp),
    (AddressFamily::INET, Protocol::Udp),
    (AddressFamily::INET6, Protocol::Udp),
];

/// Lists the UDP sockets of this network namespace that have an IPv4 peer, by their inodes.
pub fn udp_peers() -> Result<BTreeMap<u64, SocketAddrV4>, Errno> {
    let mut found = BTreeMap::new();
    for family in [AddressFamily::INET, AddressFamily::INET6] {
        let read = |answer: &Vec<u8>| {
            let (IpAddr::V4(address), port) = peer(answer.get(4..)?.first_chunk()?, family)? else {
                return None;
            };
            Some((row(answer, Protocol::Udp)?.inode, SocketAddrV4::new(address, port)))
        };
        let request = Request::new(BY_FAMILY, DUMP, &sockets(family, Protocol::Udp, CONNECTED, &ANY));
        found.extend(request.ask(Some(netlink::SOCK_DIAG))?.iter().filter_map(read));
    }
    Ok(found)
}

/// All of this network namespace.
///
/// # Errors
/// The kernel's: [`Errno::NOENT`], if it can't be asked in this way.
pub(super) fn rows() -> Result<Vec<Row>, Errno> {
    let mut found = vec![];
    for (family, protocol) in ASKED {
        let states = match protocol {
            Protocol::Tcp => LISTEN,
            Protocol::Udp => CLOSED,
        };
        let answers = Request::new(BY_FAMILY, DUMP, &sockets(family, protocol, states, &ANY))
            .ask(Some(netlink::SOCK_DIAG))?;
        found.extend(answers.iter().filter_map(|answer| row(answer, protocol)));
    }
    Ok(found)
}

/// Ends the TCP connections of this network namespace to ports of other machines, and counts them. Programs at this end see an
/// error at once. Port 0 stands for all ports.
///
/// # Errors
/// The kernel's: [`Errno::OPNOTSUPP`], if it can't do this.
pub fn disconnect(peers: &BTreeSet<SocketAddrV4>) -> Result<usize, Errno> {
    let (mut ended, mut refused) = (0, None);
    for family in [AddressFamily::INET, AddressFamily::INET6] {
        let all = Request::new(BY_FAMILY, DUMP, &sockets(family, Protocol::Tcp, CONNECTED, &ANY));
        for answer in all.ask(Some(netlink::SOCK_DIAG))? {
            let Some(connection) = answer.get(4..52).and_then(|id| id.first_chunk::<48>()) else { continue };
            let Some((IpAddr::V4(peer), port)) = peer(connection, family) else { continue };
            if ![port, 0].into_iter().any(|port| peers.contains(&SocketAddrV4::new(peer, port))) {
                continue;
            }
            let this = sockets(family, Protocol::Tcp, CONNECTED, connection);
            match Request::new(DESTROY, ACKNOWLEDGED, &this).ask(Some(netlink::SOCK_DIAG)) {
                Ok(_) => ended += 1,
                // It has ended meanwhile.
                Err(Errno::NOENT) => {}
                Err(error) => refused = Some(error),
            }
        }
    }
    refused.map_or(Ok(ended), Err)
}

/// The other end of a connection, by its `inet_diag_sockid`.
fn peer(connection: &[u8; 48], family: AddressFamily) -> Option<(IpAddr, u16)> {
    let port = u16::from_be_bytes(*connection.get(2..)?.first_chunk()?);
    let address = connection.get(20..36)?;
    let address = match family {
        AddressFamily::INET => Ipv4Addr::from(*address.first_chunk::<4>()?).into(),
        _ => Ipv6Addr::from(*address.first_chunk::<16>()?).to_canonical(),
    };
    Some((address, port))
}

/// An `inet_diag_req_v2` (linux/inet_diag.h).
fn sockets(family: AddressFamily, protocol: Protocol, states: u32, socket: &[u8; 48]) -> Vec<u8> {
    let number = match protocol {
        Protocol::Tcp => ipproto::TCP,
        Protocol::Udp => ipproto::UDP,
    };
    let family = u8::try_from(family.as_raw()).unwrap_or_default();
    let number = u8::try_from(number.as_raw().get()).unwrap_or_default();
    let (extensions, padding) = (0, 0);
    let mut head = vec![family, number, extensions, padding];
    head.extend(states.to_ne_bytes());
    head.extend(socket);
    head
}

/// An `inet_diag_msg`. One that is shorter than it should be is skipped.
fn row(answer: &[u8], protocol: Protocol) -> Option<Row> {
    let field = |at: usize| answer.get(at..at + 4)?.first_chunk::<4>().copied();
    let [high, low, ..] = field(4)?;
    let address: IpAddr = match AddressFamily::from_raw(u16::from(*answer.first()?)) {
        AddressFamily::INET => Ipv4Addr::from(field(8)?).into(),
        // A socket that speaks both and is bound to one address of IPv4.
        _ => Ipv6Addr::from(*answer.get(8..24)?.first_chunk::<16>()?).to_canonical(),
    };
    let inode = u32::from_ne_bytes(field(68)?).into();
    Some(Row { protocol, address, port: u16::from_be_bytes([high, low]), inode })
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn connections_to_a_lost_replica_end_and_others_go_on() {
        let listeners = ["127.0.0.2:0", "127.0.0.2:0"].map(|address| TcpListener::bind(address).unwrap());
        let [lost, other] = listeners.each_ref().map(|listener| listener.local_addr().unwrap());
        let (mut cut, kept) = (TcpStream::connect(lost).unwrap(), TcpStream::connect(other).unwrap());
        let ended = disconnect(&[lost.to_string().parse().unwrap()].into());
        assert_eq!(ended, Ok(1), "this needs root, and a kernel with CONFIG_INET_DIAG_DESTROY");
        assert_eq!(cut.read(&mut [0]).unwrap_err().kind(), std::io::ErrorKind::ConnectionAborted);
        assert!(kept.peer_addr().is_ok());
    }
}
