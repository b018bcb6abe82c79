//! A mesh in memory.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::num::NonZeroU16;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use mill_model::{Ipv4Net, MeshPublicKey, mesh};

use super::{
    Change, Interface, InterfaceAddress, Mesh, MeshBackend, MeshError, MeshSpec, PathMtus, Peer, PeerState,
    Peers,
};

/// An interface of a node in a test. Clones share state, which outlives the process that uses it, as the kernel's does.
#[derive(Debug, Clone, Default)]
pub struct FakeMesh {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    has_module: bool,
    broken: bool,
    lies: bool,
    slow: Duration,
    used: Vec<Ipv4Net>,
    applied: Option<MeshSpec>,
    heard: Peers,
    paths: PathMtus,
}

impl FakeMesh {
    /// Builds the spec of a node that listens on `port` and has one peer, whose key is all twos.
    pub fn example(port: NonZeroU16) -> MeshSpec {
        let net = |address, prefix| InterfaceAddress { address, prefix };
        let interface = Interface {
            name: "mill0".to_owned(),
            addresses: [net([10, 99, 0, 1].into(), 16), net([0xfd99, 0, 0, 0, 0, 0, 0, 1].into(), 64)].into(),
            port,
            mtu: mesh::MTU,
            key: MeshPublicKey::new([1; 32]),
        };
        let peer = Peer {
            endpoint: ([10, 0, 0, 2], mesh::PORT).into(),
            addresses: [[10, 99, 0, 2].into(), [0xfd99, 0, 0, 0, 0, 0, 0, 2].into()].into(),
            subnet: "172.16.4.0/22".parse().ok(),
            keepalive: NonZeroU16::MIN,
            next: Some(MeshPublicKey::new([3; 32])),
        };
        MeshSpec { interface, peers: [(MeshPublicKey::new([2; 32]), peer)].into() }
    }

    /// A kernel that has WireGuard.
    pub fn with_module() -> Self {
        let fake = Self::default();
        fake.lock().has_module = true;
        fake
    }

    /// The machine has addresses in these networks.
    pub fn uses(&self, networks: &[&str]) {
        self.lock().used = networks.iter().filter_map(|network| network.parse().ok()).collect();
    }

    /// Nothing works, or does again. What is there carries on.
    pub fn be_broken(&self, broken: bool) {
        self.lock().broken = broken;
    }

    /// Each call takes this long.
    pub fn slow_down(&self, each: Duration) {
        self.lock().slow = each;
    }

    /// A lie: it says that all is as wanted, and does nothing, or tells the truth again.
    pub fn lie(&self, lies: bool) {
        self.lock().lies = lies;
    }

    /// Simulates another process that removes the interface.
    pub fn forget(&self) {
        self.lock().applied = None;
    }

    /// A peer is heard.
    pub fn hear(&self, key: MeshPublicKey, state: PeerState) {
        self.lock().heard.insert(key, state);
    }

    /// The path to a peer takes packets of this size, and no larger ones.
    pub fn narrow(&self, peer: Ipv4Addr, mtu: u16) {
        self.lock().paths.insert(peer, mtu);
    }

    /// Returns the spec that was applied, regardless of what the fake reports.
    pub fn held(&self) -> Option<MeshSpec> {
        self.lock().applied.clone()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn ask(&self) -> Result<(), MeshError> {
        let slow = self.lock().slow;
        if !slow.is_zero() {
            tokio::time::sleep(slow).await;
        }
        match self.lock().broken {
            true => {
                let source = Arc::new(io::ErrorKind::PermissionDenied.into());
                Err(MeshError::Tun { name: "fake".to_owned(), source })
            }
            false => Ok(()),
        }
    }
}

#[async_trait]
impl Mesh for FakeMesh {
    async fn networks(&self) -> Result<Vec<Ipv4Net>, MeshError> {
        Ok(self.lock().used.clone())
    }

    async fn kind(&self) -> Result<MeshBackend, MeshError> {
        self.ask().await?;
        Ok(if self.lock().has_module { MeshBackend::Kernel } else { MeshBackend::Userspace })
    }

    async fn apply(&self, wanted: &MeshSpec) -> Result<Vec<Change>, MeshError> {
        self.ask().await?;
        let mut state = self.lock();
        if state.lies || state.applied.as_ref() == Some(wanted) {
            return Ok(vec![]);
        }
        state.applied = Some(wanted.clone());
        Ok(vec![Change::Interface(wanted.interface.name.clone())])
    }

    async fn clear(&self) -> Result<Vec<Change>, MeshError> {
        self.ask().await?;
        let gone = self.lock().applied.take();
        Ok(gone.map(|gone| Change::Removed(gone.interface.name)).into_iter().collect())
    }

    async fn peers(&self) -> Result<Peers, MeshError> {
        self.ask().await?;
        let state = self.lock();
        let peers = state.applied.iter().flat_map(|applied| &applied.peers);
        let state_of = |key| state.heard.get(key).cloned().unwrap_or_default();
        Ok(peers.map(|(key, _)| (*key, state_of(key))).collect())
    }

    async fn fit(&self, wanted: &MeshSpec, _patience: Duration) -> Result<PathMtus, MeshError> {
        self.ask().await?;
        let mut paths = self.lock().paths.clone();
        let is_peer = |address: &Ipv4Addr| {
            wanted.peers.values().any(|peer| peer.addresses.contains(&IpAddr::V4(*address)))
        };
        paths.retain(|address, mtu| is_peer(address) && *mtu < wanted.interface.mtu);
        Ok(paths)
    }
}
