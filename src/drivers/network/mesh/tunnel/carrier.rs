//! Carries packets between a TUN device and the peers. Its state belongs to a single thread.

use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use boringtun::noise::errors::WireGuardError;
use boringtun::noise::handshake::parse_handshake_anon;
use boringtun::noise::rate_limiter::RateLimiter;
use boringtun::noise::{Packet, Tunn, TunnResult};
use boringtun::x25519::{PublicKey, StaticSecret};
use mill_drivers_pki::mesh_keys::{MeshKey, MeshKeyError};
use mill_drivers_system::random::{KernelRandom, Random as _};
use mill_model::MeshPublicKey;
use rustix::io::Errno;

use super::peers::{Peer, Peers};
use super::sockets::{Sockets, receive};
use crate::mesh::difference::{ActualDevice, KnownEndpoints, PutPeer, Step, steps};
use crate::mesh::{Change, MeshError, MeshSpec};

/// Packets that are carried one way before the other way has its turn.
const BATCH: usize = 128;

/// Size of the largest IP packet. Packets fit into this buffer whatever MTU the device is set to.
const PACKET_BYTES: usize = 65_535;

/// Bytes that the protocol adds to a packet. This is also the minimum buffer size for a handshake initiation.
const AROUND: usize = 148;

/// Handshake initiations per second from which on a sender must prove its address (WireGuard's cookies; Donenfeld
/// §5.4.7). Fifty nodes that all come back at once stay well below. Each initiation costs a tenth of a millisecond.
const GREETINGS_MAX: u64 = 200;

/// A node's own keys, and what is made of them.
struct Own {
    secret: StaticSecret,
    public: PublicKey,
    /// Looks at everything that comes.
    limiter: Arc<RateLimiter>,
    /// For tunnels, which look again: it refuses nothing, since the first one has decided.
    lenient: Arc<RateLimiter>,
}

/// See the module's header.
pub(super) struct Carrier {
    tun: OwnedFd,
    sockets: Option<Sockets>,
    port: u16,
    own: Option<Own>,
    peers: Peers,
    told: KnownEndpoints,
    incoming: Vec<u8>,
    outgoing: Vec<u8>,
}

impl Carrier {
    pub(super) fn new(tun: OwnedFd) -> Self {
        Self {
            tun,
            sockets: None,
            port: 0,
            own: None,
            peers: Peers::default(),
            told: KnownEndpoints::new(),
            incoming: vec![0; PACKET_BYTES + AROUND],
            outgoing: vec![0; PACKET_BYTES + AROUND],
        }
    }

    pub(super) fn tun(&self) -> &OwnedFd {
        &self.tun
    }

    pub(super) fn sockets(&self) -> Option<&Sockets> {
        self.sockets.as_ref()
    }

    pub(super) fn found(&self) -> ActualDevice {
        let key = self.own.as_ref().map(|own| MeshPublicKey::new(own.public.to_bytes()));
        ActualDevice { key, port: self.port, peers: self.peers.found().collect() }
    }

    /// Makes keys, port and peers as they should be.
    pub(super) fn settle(&mut self, wanted: &MeshSpec, key: &MeshKey) -> Result<Vec<Change>, MeshError> {
        let steps = steps(&self.found(), wanted, &self.told);
        let changes = steps.into_iter().map(|step| self.take(step, key)).collect::<Result<_, _>>()?;
        self.told = wanted.peers.iter().map(|(key, peer)| (*key, peer.endpoint)).collect();
        Ok(changes)
    }

    fn take(&mut self, step: Step, key: &MeshKey) -> Result<Change, MeshError> {
        match step {
            Step::Key(public) => {
                self.be(key);
                Ok(Change::Key(public))
            }
            Step::Port(port) => self.listen(port).map(|()| Change::Port(port)),
            Step::Remove(gone) => {
                self.peers.take(&gone);
                Ok(Change::Gone(gone))
            }
            Step::Put(key, put) => self.put(key, put).map(|()| Change::Peer(key)),
        }
    }

    fn be(&mut self, key: &MeshKey) {
        let secret = key.secret();
        let public = PublicKey::from(&secret);
        let limiter = |max| Arc::new(RateLimiter::new(&public, max));
        let own = Own { secret, public, limiter: limiter(GREETINGS_MAX), lenient: limiter(u64::MAX) };
        for peer in self.peers.each() {
            peer.tunn.set_static_private(own.secret.clone(), own.public, Some(Arc::clone(&own.lenient)));
            greet(peer, self.sockets.as_ref(), &mut self.outgoing);
        }
        self.own = Some(own);
    }

    fn listen(&mut self, port: NonZeroU16) -> Result<(), MeshError> {
        // The old ones first: they may have the port in one version of IP.
        (self.sockets, self.port) = (None, 0);
        let sockets = Sockets::open(port.get());
        self.sockets = Some(sockets.map_err(|source| MeshError::Port { port, source: Arc::new(source) })?);
        self.port = port.get();
        // They learn by it where this node is heard from now on.
        self.peers.each().for_each(|peer| greet(peer, self.sockets.as_ref(), &mut self.outgoing));
        Ok(())
    }

    /// Sets a peer. What was agreed upon with one that only moves stays good.
    fn put(&mut self, key: MeshPublicKey, put: PutPeer) -> Result<(), MeshError> {
        let known = self.peers.take(&key);
        let endpoint = put.endpoint.or(known.as_ref().map(|(_, peer)| peer.endpoint));
        // The steps before have given this node its keys, and of a new peer it is always said where it is.
        let (Some(own), Some(endpoint)) = (&self.own, endpoint) else { return Ok(()) };
        let keepalive = put.keepalive.get();
        let kept = known.filter(|(_, peer)| peer.keepalive == keepalive);
        let is_new = kept.is_none();
        let (number, tunn) = match kept {
            Some((number, peer)) => (number, peer.tunn),
            None => {
                let number = free_number(&self.peers)?;
                let theirs = PublicKey::from(*key.as_bytes());
                let lenient = Some(Arc::clone(&own.lenient));
                let tunn = Tunn::new(own.secret.clone(), theirs, None, Some(keepalive), number, lenient);
                (number, tunn)
            }
        };
        let mut peer = Peer { key, tunn, endpoint, addresses: put.addresses, keepalive };
        if is_new {
            greet(&mut peer, self.sockets.as_ref(), &mut self.outgoing);
        }
        self.peers.put(number, peer);
        Ok(())
    }

    /// Carries what the kernel routes into the mesh.
    ///
    /// # Errors
    /// The device is gone.
    pub(super) fn carry_out(&mut self) -> Result<(), Errno> {
        let Some(sockets) = &self.sockets else { return Ok(()) };
        for _ in 0..BATCH {
            let length = match rustix::io::read(&self.tun, &mut self.incoming[..PACKET_BYTES]) {
                Ok(length) => length,
                Err(Errno::AGAIN | Errno::INTR) => return Ok(()),
                Err(errno) => return Err(errno),
            };
            let packet = self.incoming.get(..length).unwrap_or_default();
            let Some(peer) = Tunn::dst_address(packet).and_then(|address| self.peers.at(address)) else {
                continue;
            };
            if let TunnResult::WriteToNetwork(sealed) = peer.tunn.encapsulate(packet, &mut self.outgoing) {
                sockets.send(sealed, peer.endpoint);
            }
        }
        Ok(())
    }

    /// Carries what comes from peers at one of the sockets.
    pub(super) fn carry_in(&mut self, socket: fn(&Sockets) -> Option<&OwnedFd>) {
        for _ in 0..BATCH {
            let socket = self.sockets.as_ref().and_then(socket);
            let Some((length, from)) = socket.and_then(|socket| receive(socket, &mut self.incoming)) else {
                return;
            };
            self.open(length, from);
        }
    }

    /// Opens a datagram that lies in `incoming`.
    fn open(&mut self, length: usize, from: SocketAddr) {
        let (Some(own), Some(sockets)) = (&self.own, &self.sockets) else { return };
        let datagram = self.incoming.get(..length).unwrap_or_default();
        let packet = match own.limiter.verify_packet(Some(from.ip()), datagram, &mut self.outgoing) {
            Ok(packet) => packet,
            Err(TunnResult::WriteToNetwork(cookie)) => return sockets.send(cookie, from),
            Err(_) => return,
        };
        // A cookie reply proves nothing: any machine that has seen the handshake initiation can make one.
        let is_sealed = !matches!(packet, Packet::PacketCookieReply(_));
        // Who is greeted has to hear from the other before there are keys to send with.
        let has_keys = matches!(packet, Packet::HandshakeResponse(_) | Packet::PacketData(_));
        let peer = match packet {
            Packet::HandshakeInit(greeting) => parse_handshake_anon(&own.secret, &own.public, &greeting)
                .ok()
                .and_then(|whose| self.peers.known_as(&MeshPublicKey::new(whose.peer_static_public))),
            // The last byte of a number tells sessions with one peer apart.
            Packet::HandshakeResponse(answer) => self.peers.number(answer.receiver_idx >> 8),
            Packet::PacketCookieReply(cookie) => self.peers.number(cookie.receiver_idx >> 8),
            Packet::PacketData(data) => self.peers.number(data.receiver_idx >> 8),
        };
        let Some(peer) = peer else { return };
        match peer.tunn.decapsulate(None, datagram, &mut self.outgoing) {
            TunnResult::Err(_) => return,
            TunnResult::WriteToTunnelV4(packet, source) if peer.may_send_from(source.into()) => {
                let _ = rustix::io::write(&self.tun, packet);
            }
            TunnResult::WriteToTunnelV6(packet, source) if peer.may_send_from(source.into()) => {
                let _ = rustix::io::write(&self.tun, packet);
            }
            TunnResult::WriteToTunnelV4(..) | TunnResult::WriteToTunnelV6(..) => {}
            TunnResult::WriteToNetwork(answer) => sockets.send(answer, from),
            TunnResult::Done => {}
        }
        if is_sealed {
            // By the peer: this is where it is now.
            peer.endpoint = from;
        }
        if !has_keys {
            return;
        }
        // What waited for them.
        while let TunnResult::WriteToNetwork(sealed) = peer.tunn.decapsulate(None, &[], &mut self.outgoing) {
            sockets.send(sealed, from);
        }
    }

    /// Runs the timers of the protocol. Must be called each second.
    pub(super) fn tick(&mut self) {
        let (Some(own), Some(sockets)) = (&self.own, &self.sockets) else { return };
        own.limiter.reset_count();
        for peer in self.peers.each() {
            match peer.tunn.update_timers(&mut self.outgoing) {
                TunnResult::WriteToNetwork(sealed) => sockets.send(sealed, peer.endpoint),
                // It was away for long. A member may come back at any time: it is greeted on.
                TunnResult::Err(WireGuardError::ConnectionExpired) => {
                    greet(peer, Some(sockets), &mut self.outgoing);
                }
                _ => {}
            }
        }
    }
}

/// Begins to agree upon keys, without waiting for something to send: the other end may be the one that has something, and
/// keys that this process doesn't know any more.
fn greet(peer: &mut Peer, sockets: Option<&Sockets>, room: &mut [u8]) {
    let greeting = peer.tunn.format_handshake_initiation(room, false);
    if let (TunnResult::WriteToNetwork(greeting), Some(sockets)) = (greeting, sockets) {
        sockets.send(greeting, peer.endpoint);
    }
}

/// Draws a random number of 24 bits that no peer has. Since it is random, packets for an earlier process match no
/// peer.
fn free_number(peers: &Peers) -> Result<u32, MeshError> {
    loop {
        let mut drawn = [0; 4];
        let random = KernelRandom.fill(&mut drawn[..3]);
        random.map_err(|source| MeshKeyError::Random { source: Arc::new(source) })?;
        let number = u32::from_le_bytes(drawn);
        if !peers.has(number) {
            return Ok(number);
        }
    }
}
