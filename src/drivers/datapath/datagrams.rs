//! Moves connected UDP sockets to a current replica of their service.
//!
//! # Why
//! The kernel chooses a replica at `connect`, and a statsd or syslog client never connects again. Rewriting each packet would work
//! only behind a veth pair, and closing the socket would leave such a client without one. So the daemon repeats the program's
//! `connect` on a copy of its descriptor, with the policy of its container. That happens before a replica gets its stop signal.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::num::NonZeroU16;
use std::os::fd::AsFd as _;

use aya::maps::MapData;
use mill_model::ports::{Protocol, ServicePort, ServiceTable};
use tracing::debug;

use crate::sockets::{self, ConnectedDatagrams, ProcSockets};

/// Offsets of `peer_asked` and `peer_real` in `struct belief` (`mill.bpf.c`).
const PEER_ASKED: usize = 48;
const PEER_REAL: usize = 68;

/// A socket whose peer is no replica of its service.
#[derive(Debug)]
pub(super) struct StaleSocket {
    inode: u64,
    service: SocketAddrV4,
}

/// Finds those of this thread's network namespace whose service has other replicas.
pub(super) fn find(beliefs: &MapData, table: &ServiceTable) -> io::Result<Vec<StaleSocket>> {
    let stale = |ConnectedDatagrams { inode, peer, storage }| {
        let service = address_at(&storage, PEER_ASKED)?;
        (address_at(&storage, PEER_REAL)? == peer && has_moved(table, service, peer))
            .then_some(StaleSocket { inode, service })
    };
    Ok(sockets::connected_datagrams(beliefs.fd().as_fd())?.into_iter().filter_map(stale).collect())
}

pub(super) fn reconnect(stale: &[StaleSocket]) {
    if stale.is_empty() {
        return;
    }
    let links = ProcSockets::default().links(stale.iter().map(|socket| socket.inode).collect());
    for StaleSocket { inode, service } in stale {
        let Some(link) = links.get(inode) else { continue };
        let reconnect = || -> io::Result<()> {
            let socket = sockets::duplicate(link, *inode)?;
            // This is the service's address in the program's own family, unless it has connected elsewhere since.
            let asked = socket.peer_addr()?;
            if SocketAddr::new(asked.ip().to_canonical(), asked.port()) == SocketAddr::V4(*service) {
                socket.connect(asked)?;
            }
            Ok(())
        };
        // The socket may be closed by now, or the policy may forbid the new replica.
        if let Err(error) = reconnect() {
            debug!(%service, %error, "a UDP socket keeps its peer");
        }
    }
}

fn has_moved(table: &ServiceTable, service: SocketAddrV4, peer: SocketAddrV4) -> bool {
    let replicas_at =
        |port| table.get(&ServicePort { address: *service.ip(), port, protocol: Protocol::Udp });
    let Some(replicas) = replicas_at(NonZeroU16::new(service.port())).or_else(|| replicas_at(None)) else {
        return false;
    };
    // Port 0 stands for all ports of a replica.
    !replicas.is_empty() && !replicas.contains(&peer) && !replicas.contains(&SocketAddrV4::new(*peer.ip(), 0))
}

/// Reads a `struct place` with an IPv4 address.
fn address_at(belief: &[u8], offset: usize) -> Option<SocketAddrV4> {
    let address = Ipv4Addr::from(*belief.get(offset + 12..)?.first_chunk::<4>()?);
    let port = u32::from_ne_bytes(*belief.get(offset + 16..)?.first_chunk()?);
    Some(SocketAddrV4::new(address, port.try_into().ok()?))
}
