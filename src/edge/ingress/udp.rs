//! Forwards the datagrams of a published UDP port, and the answers to them.
//!
//! # Why
//! - **Each client has a socket of its own** towards its replica, so that an answer tells whose it is.
//! - **An answer comes from the address that was asked** (`IP_PKTINFO`, ip(7)). A node may have several, such as a floating one,
//!   and clients drop what comes from another.

use std::collections::HashMap;
use std::io::{self, IoSlice, IoSliceMut};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsRawFd as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use mill_model::ingress::IngressPort;
use mill_model::limits::UDP_CLIENTS_MAX;
use mill_model::ports::Protocol;
use mill_model::route::{NodePort, admits};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt, sockopt,
};
use rustix::net::{RecvFlags, SendFlags};
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, interval};
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use super::replicas::Lease;
use super::workers::Worker;

/// UDP states a datagram's length in 16 bits.
const BYTES_MAX: usize = u16::MAX as usize;

/// Has a socket tell at which address each datagram arrived. It must be said before the first one does.
pub(super) fn prepare(socket: &std::net::UdpSocket) -> io::Result<()> {
    match socket.local_addr()? {
        SocketAddr::V4(_) => Ok(setsockopt(socket, sockopt::Ipv4PacketInfo, &true)?),
        SocketAddr::V6(_) => Ok(setsockopt(socket, sockopt::Ipv6RecvPacketInfo, &true)?),
    }
}

/// Forwards datagrams until the future is dropped.
pub(super) async fn serve(
    worker: Arc<Worker>,
    port: NodePort,
    socket: std::net::UdpSocket,
) -> io::Result<()> {
    let door = Arc::new(Door { socket: UdpSocket::from_std(socket)?, worker: Arc::clone(&worker) });
    let mut sweep = interval(worker.timings.udp_client_idle / 4);
    let mut forwarder = Forwarder { worker, port, door: Arc::clone(&door), clients: HashMap::new() };
    loop {
        let pass_on = || {
            let mut datagram = door.buffer();
            let (length, peer) = receive(&door.socket, &mut datagram)?;
            Ok(forwarder.forward(datagram.get(..length).unwrap_or_default(), peer))
        };
        tokio::select! {
            sent = door.socket.async_io(Interest::READABLE, pass_on) => {
                if let Err(error) = sent.flatten() {
                    debug!(%error, %port, "a datagram is dropped");
                }
            }
            _ = sweep.tick() => {
                let idle = forwarder.worker.timings.udp_client_idle;
                forwarder.clients.retain(|_, client| client.line.active().elapsed() < idle);
            }
        }
    }
}

/// The published socket.
struct Door {
    socket: UdpSocket,
    worker: Arc<Worker>,
}

impl Door {
    fn buffer(&self) -> MutexGuard<'_, Vec<u8>> {
        let mut buffer = self.worker.datagram.lock().unwrap_or_else(PoisonError::into_inner);
        buffer.resize(BYTES_MAX, 0);
        buffer
    }
}

/// A client's address, and the node's address that it has sent to.
#[derive(Clone, Copy)]
struct Peer {
    address: SocketAddr,
    asked: Option<Destination>,
}

#[derive(Clone, Copy)]
enum Destination {
    V4(libc::in_pktinfo),
    V6(libc::in6_pktinfo),
}

struct Forwarder {
    worker: Arc<Worker>,
    port: NodePort,
    door: Arc<Door>,
    clients: HashMap<SocketAddr, Client>,
}

struct Client {
    line: Arc<Line>,
    lease: Lease,
    /// Its place beyond the port's share.
    extra: Option<OwnedSemaphorePermit>,
    _answering: AbortOnDropHandle<()>,
}

/// A client's socket towards its replica.
struct Line {
    socket: UdpSocket,
    /// The last time at which a datagram went either way.
    active: Mutex<Instant>,
}

impl Line {
    fn active(&self) -> MutexGuard<'_, Instant> {
        self.active.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn send(&self, datagram: &[u8]) -> io::Result<()> {
        *self.active() = Instant::now();
        // Tokio would first wait to hear that a new socket has room.
        Ok(rustix::net::send(&self.socket, datagram, SendFlags::empty()).map(drop)?)
    }
}

impl Forwarder {
    fn forward(&mut self, datagram: &[u8], peer: Peer) -> io::Result<()> {
        let site = self.worker.site.load();
        let found = site.table.ports.get(&self.port);
        let Some(found) = found.filter(|found| admits(&found.published.allow_networks, peer.address.ip()))
        else {
            return Ok(());
        };
        let known = self.clients.get(&peer.address);
        if let Some(client) = known.filter(|client| found.replicas.contains(&client.lease.replica.address)) {
            match client.line.send(datagram) {
                // The replica's node has said that nothing listens there.
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                    client.lease.replica.avoid(self.worker.timings.replica_avoided);
                }
                sent => return sent,
            }
        }
        self.clients.remove(&peer.address);
        let ports = site.table.ports.keys().filter(|port| port.protocol == Protocol::Udp).count();
        let extra =
            (self.clients.len() >= UDP_CLIENTS_MAX / 2 / ports.max(1)).then(|| self.make_room()).flatten();
        let client = Client { extra, ..self.connect(found, peer)? };
        self.clients.entry(peer.address).or_insert(client).line.send(datagram)
    }

    /// Takes one of the places that all ports have in common, or else that of the longest silent client.
    fn make_room(&mut self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.worker.udp_clients).try_acquire_owned().ok().or_else(|| {
            let (silent, _) = self.clients.iter().min_by_key(|(_, client)| *client.line.active())?;
            let silent = *silent;
            self.clients.remove(&silent)?.extra
        })
    }

    fn connect(&self, found: &IngressPort, peer: Peer) -> io::Result<Client> {
        let replica = self.worker.replicas.choose(&found.replicas, &[]);
        let mut lease = Lease::new(replica.ok_or_else(|| io::Error::other("no replica is healthy"))?);
        lease.mark_as_stream();
        let socket = std::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        socket.set_nonblocking(true)?;
        self.worker.show_client(&socket, peer.address, lease.replica.address)?;
        socket.connect(lease.replica.address)?;
        let socket = UdpSocket::from_std(socket)?;
        let line = Arc::new(Line { socket, active: Mutex::new(Instant::now()) });
        let answering = tokio::spawn(answer(Arc::clone(&self.door), Arc::clone(&line), peer));
        Ok(Client { line, lease, extra: None, _answering: AbortOnDropHandle::new(answering) })
    }
}

/// Sends a client all that its replica answers. An answer that finds no room is dropped, as on any network.
async fn answer(door: Arc<Door>, line: Arc<Line>, peer: Peer) {
    loop {
        let pass_on = || {
            let mut datagram = door.buffer();
            let (length, _) = rustix::net::recv(&line.socket, datagram.as_mut_slice(), RecvFlags::empty())?;
            *line.active() = Instant::now();
            Ok(send(&door.socket, datagram.get(..length).unwrap_or_default(), peer))
        };
        if let Err(error) | Ok(Err(error)) = line.socket.async_io(Interest::READABLE, pass_on).await {
            debug!(%error, "an answer is dropped");
        }
    }
}

fn receive(socket: &UdpSocket, datagram: &mut [u8]) -> io::Result<(usize, Peer)> {
    let (mut parts, mut control) = ([IoSliceMut::new(datagram)], nix::cmsg_space!(libc::in6_pktinfo));
    let message =
        recvmsg::<SockaddrStorage>(socket.as_raw_fd(), &mut parts, Some(&mut control), MsgFlags::empty())?;
    // The routing table chooses the interface for the answer.
    let asked = message.cmsgs()?.find_map(|control| match control {
        ControlMessageOwned::Ipv4PacketInfo(info) => {
            Some(Destination::V4(libc::in_pktinfo { ipi_ifindex: 0, ..info }))
        }
        ControlMessageOwned::Ipv6PacketInfo(info) => {
            Some(Destination::V6(libc::in6_pktinfo { ipi6_ifindex: 0, ..info }))
        }
        _ => None,
    });
    let v4 = |from: &SockaddrStorage| from.as_sockaddr_in().map(|from| SocketAddr::V4((*from).into()));
    let v6 = |from: &SockaddrStorage| from.as_sockaddr_in6().map(|from| SocketAddr::V6((*from).into()));
    let address = message.address.as_ref().and_then(|from| v4(from).or_else(|| v6(from)));
    Ok((message.bytes, Peer { address: address.ok_or(io::ErrorKind::InvalidData)?, asked }))
}

fn send(socket: &UdpSocket, datagram: &[u8], peer: Peer) -> io::Result<()> {
    let control = peer.asked.as_ref().map(|asked| match asked {
        Destination::V4(info) => ControlMessage::Ipv4PacketInfo(info),
        Destination::V6(info) => ControlMessage::Ipv6PacketInfo(info),
    });
    let (parts, to) = ([IoSlice::new(datagram)], SockaddrStorage::from(peer.address));
    sendmsg(socket.as_raw_fd(), &parts, control.as_slice(), MsgFlags::empty(), Some(&to))?;
    Ok(())
}
