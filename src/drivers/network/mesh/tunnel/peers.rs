//! The peers of a tunnel, found by what a packet tells of them.

use std::collections::{BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};

use boringtun::noise::Tunn;
use mill_model::container_network::subnet_of;
use mill_model::{IpNet, MeshPublicKey};

use crate::mesh::PeerState;
use crate::mesh::difference::ActualPeer;

/// Another node, and what was agreed upon with it.
pub(super) struct Peer {
    pub(super) key: MeshPublicKey,
    pub(super) tunn: Tunn,
    pub(super) endpoint: SocketAddr,
    pub(super) addresses: BTreeSet<IpNet>,
    pub(super) keepalive: u16,
}

impl Peer {
    pub(super) fn may_send_from(&self, address: IpAddr) -> bool {
        self.addresses.iter().any(|network| network.contains(&address))
    }

    fn found(&self) -> ActualPeer {
        let (handshake_ago, sent, received, ..) = self.tunn.stats();
        let bytes = |bytes: usize| u64::try_from(bytes).unwrap_or(u64::MAX);
        let state = PeerState {
            endpoint: Some(self.endpoint),
            handshake_ago,
            received: bytes(received),
            sent: bytes(sent),
        };
        ActualPeer { addresses: self.addresses.clone(), keepalive: self.keepalive, state }
    }
}

/// All of them, each by the number that it is to put into what it sends.
#[derive(Default)]
pub(super) struct Peers {
    all: HashMap<u32, Peer>,
    by_key: HashMap<MeshPublicKey, u32>,
    by_address: HashMap<IpNet, u32>,
}

impl Peers {
    pub(super) fn has(&self, number: u32) -> bool {
        self.all.contains_key(&number)
    }

    pub(super) fn put(&mut self, number: u32, peer: Peer) {
        self.by_key.insert(peer.key, number);
        self.by_address.extend(peer.addresses.iter().map(|address| (*address, number)));
        self.all.insert(number, peer);
    }

    pub(super) fn take(&mut self, key: &MeshPublicKey) -> Option<(u32, Peer)> {
        let number = self.by_key.remove(key)?;
        self.by_address.retain(|_, of| *of != number);
        Some((number, self.all.remove(&number)?))
    }

    pub(super) fn number(&mut self, number: u32) -> Option<&mut Peer> {
        self.all.get_mut(&number)
    }

    pub(super) fn known_as(&mut self, key: &MeshPublicKey) -> Option<&mut Peer> {
        self.all.get_mut(self.by_key.get(key)?)
    }

    pub(super) fn at(&mut self, address: IpAddr) -> Option<&mut Peer> {
        let by_subnet = || match address {
            IpAddr::V4(address) => self.by_address.get(&IpNet::V4(subnet_of(address))),
            IpAddr::V6(_) => None,
        };
        self.all.get_mut(self.by_address.get(&address.into()).or_else(by_subnet)?)
    }

    pub(super) fn each(&mut self) -> impl Iterator<Item = &mut Peer> {
        self.all.values_mut()
    }

    pub(super) fn found(&self) -> impl Iterator<Item = (MeshPublicKey, ActualPeer)> {
        self.all.values().map(|peer| (peer.key, peer.found()))
    }
}
