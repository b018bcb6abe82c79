//! The kernel's WireGuard, by its generic netlink family (linux/wireguard.h). Nothing hangs on this process.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use mill_drivers_pki::mesh_keys::MeshKeys;
use mill_drivers_system::netlink::{ACKNOWLEDGED, DUMP, Request, attribute, attributes, generic};
use mill_model::{IpNet, Ipv4Net, MeshPublicKey};
use rustix::io::Errno;
use rustix::net::netlink::GENERIC;

use super::difference::{ActualDevice, ActualPeer, KnownEndpoints, PutPeer, Step, steps};
use super::link::{Links, Owner};
use super::{
    Change, Mesh, MeshBackend, MeshError, MeshSpec, PathMtus, PeerState, Peers, aside, path, refused, routes,
    tunnel,
};

/// Commands of the WireGuard family (linux/wireguard.h).
const GET_DEVICE: u8 = 0;
const SET_DEVICE: u8 = 1;

/// Attributes of a device.
const NAME: u16 = 2;
const PRIVATE_KEY: u16 = 3;
const PUBLIC_KEY: u16 = 4;
const PORT: u16 = 6;
const PEERS: u16 = 8;

/// Attributes of a peer.
const PEER_KEY: u16 = 1;
const FLAGS: u16 = 3;
const ENDPOINT: u16 = 4;
const KEEPALIVE: u16 = 5;
const HANDSHAKE: u16 = 6;
const RECEIVED: u16 = 7;
const SENT: u16 = 8;
const ADDRESSES: u16 = 9;

/// Flags of a peer: it goes; its addresses are all that it has.
const REMOVE: u32 = 1;
const REPLACE_ADDRESSES: u32 = 2;

/// Attributes of an address.
const FAMILY: u16 = 1;
const ADDRESS: u16 = 2;
const PREFIX: u16 = 3;

/// AF_INET and AF_INET6 (linux/socket.h).
const INET: u16 = 2;
const INET6: u16 = 10;

/// An interface of the kernel's.
#[derive(Debug, Clone)]
pub struct KernelMesh {
    links: Links,
    keys: MeshKeys,
    /// Settings that this process has written. The interface works without this knowledge.
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    name: Option<String>,
    told: KnownEndpoints,
}

impl KernelMesh {
    /// Creates the driver for the node whose directory is `home`.
    pub fn new(home: &Path) -> Self {
        let links = Links { owner: Owner::of(home), kind: "wireguard" };
        Self { links, keys: MeshKeys::of(home), state: Arc::default() }
    }

    fn settle(&self, wanted: &MeshSpec) -> Result<Vec<Change>, MeshError> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let (interface, mut changes) = (&wanted.interface, vec![]);
        let name = &interface.name;
        let link = match self.links.find(name, &mut changes)? {
            Some(link) => link,
            None => {
                self.links.make(name)?;
                changes.push(Change::Interface(name.clone()));
                self.links
                    .find(name, &mut changes)?
                    .ok_or(Errno::NODEV)
                    .map_err(refused("make an interface"))?
            }
        };
        state.name = Some(name.clone());
        let family = family().map_err(refused("open the WireGuard netlink API"))?;
        let device = Device { family, name };
        let found = device.found().map_err(refused("list WireGuard's peers"))?;
        for step in steps(&found, wanted, &state.told) {
            changes.push(self.take(&device, &step)?);
        }
        state.told = wanted.peers.iter().map(|(key, peer)| (*key, peer.endpoint)).collect();
        self.links.settle(&link, wanted, &mut changes)?;
        Ok(changes)
    }

    fn take(&self, device: &Device<'_>, step: &Step) -> Result<Change, MeshError> {
        match step {
            Step::Key(key) => {
                let private = self.keys.find(key)?;
                device
                    .set(|request| request.with(PRIVATE_KEY, private.bytes()))
                    .map_err(refused("take a key"))?;
                Ok(Change::Key(*key))
            }
            Step::Port(port) => {
                let set = device.set(|request| request.with(PORT, &port.get().to_ne_bytes()));
                set.map_err(|errno| MeshError::Port { port: *port, source: Arc::new(errno.into()) })?;
                Ok(Change::Port(*port))
            }
            Step::Remove(key) => {
                let gone = |peer: Request| peer.with(FLAGS, &REMOVE.to_ne_bytes());
                device.set_peer(key, gone).map_err(refused("remove a peer"))?;
                Ok(Change::Gone(*key))
            }
            Step::Put(key, put) => {
                device.set_peer(key, |peer| write_peer(peer, put)).map_err(refused("set a peer"))?;
                Ok(Change::Peer(*key))
            }
        }
    }

    fn seen(&self) -> Result<Peers, MeshError> {
        let Some(name) = self.state.lock().unwrap_or_else(PoisonError::into_inner).name.clone() else {
            return Ok(Peers::new());
        };
        let found = family().and_then(|family| Device { family, name: &name }.found());
        let found = found.map_err(refused("list WireGuard's peers"))?;
        Ok(found.peers.into_iter().map(|(key, peer)| (key, peer.state)).collect())
    }
}

#[async_trait]
impl Mesh for KernelMesh {
    async fn networks(&self) -> Result<Vec<Ipv4Net>, MeshError> {
        let owner = self.links.owner.clone();
        aside(move || routes::networks(&owner)).await
    }

    async fn kind(&self) -> Result<MeshBackend, MeshError> {
        aside(|| match family() {
            Ok(_) => Ok(MeshBackend::Kernel),
            Err(Errno::NOENT) => tunnel::can_be_had().map(|()| MeshBackend::Userspace),
            Err(errno) => Err(refused("open the WireGuard netlink API")(errno)),
        })
        .await
    }

    async fn apply(&self, wanted: &MeshSpec) -> Result<Vec<Change>, MeshError> {
        let (this, wanted) = (self.clone(), wanted.clone());
        aside(move || this.settle(&wanted)).await
    }

    async fn clear(&self) -> Result<Vec<Change>, MeshError> {
        let this = self.clone();
        aside(move || {
            let mut state = this.state.lock().unwrap_or_else(PoisonError::into_inner);
            *state = State::default();
            this.links.clear()
        })
        .await
    }

    async fn peers(&self) -> Result<Peers, MeshError> {
        let this = self.clone();
        aside(move || this.seen()).await
    }

    async fn fit(&self, wanted: &MeshSpec, patience: Duration) -> Result<PathMtus, MeshError> {
        path::fit(wanted, patience).await
    }
}

/// Returns the number of WireGuard's netlink family. The request makes the kernel load the module, if there is one.
fn family() -> Result<u16, Errno> {
    generic::family(c"wireguard")
}

/// An interface, as the family is asked for it.
struct Device<'a> {
    family: u16,
    name: &'a str,
}

impl Device<'_> {
    fn request(&self, what: u8, flags: u16) -> Request {
        let name: Vec<u8> = self.name.bytes().chain([0]).collect();
        Request::new(self.family, flags, &[what, 1, 0, 0]).with(NAME, &name)
    }

    fn set(&self, fill: impl FnOnce(Request) -> Request) -> Result<(), Errno> {
        fill(self.request(SET_DEVICE, ACKNOWLEDGED)).ask(Some(GENERIC)).map(drop)
    }

    fn set_peer(&self, key: &MeshPublicKey, fill: impl FnOnce(Request) -> Request) -> Result<(), Errno> {
        let peer = |request: Request| fill(request.with(PEER_KEY, key.as_bytes()));
        self.set(|request| request.nest(PEERS, |peers| peers.nest(0, peer)))
    }

    /// Reads the device's state from the kernel. The kernel reports many peers in several messages, and a peer with
    /// many addresses twice.
    fn found(&self) -> Result<ActualDevice, Errno> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let mut found = ActualDevice::default();
        for answer in self.request(GET_DEVICE, DUMP).ask(Some(GENERIC))? {
            let device = answer.get(4..).unwrap_or_default();
            if let Some(key) = attribute(device, PUBLIC_KEY).and_then(key) {
                found.key = Some(key);
            }
            if let Some(port) = attribute(device, PORT).and_then(|port| port.first_chunk()) {
                found.port = u16::from_ne_bytes(*port);
            }
            for (_, peer) in attributes(attribute(device, PEERS).unwrap_or_default()) {
                let Some(key) = attribute(peer, PEER_KEY).and_then(key) else { continue };
                let addresses = addresses(peer);
                let known = found.peers.entry(key).or_insert_with(|| read_peer(peer, now));
                known.addresses.extend(addresses);
            }
        }
        Ok(found)
    }
}

fn key(bytes: &[u8]) -> Option<MeshPublicKey> {
    bytes.try_into().ok().map(MeshPublicKey::new)
}

fn write_peer(peer: Request, put: &PutPeer) -> Request {
    let peer = match put.endpoint {
        Some(endpoint) => peer.with(ENDPOINT, &write_endpoint(endpoint)),
        None => peer,
    };
    let peer = peer.with(FLAGS, &REPLACE_ADDRESSES.to_ne_bytes());
    let peer = peer.with(KEEPALIVE, &put.keepalive.get().to_ne_bytes());
    peer.nest(ADDRESSES, |all| {
        put.addresses.iter().fold(all, |all, address| all.nest(0, |one| write_address(one, *address)))
    })
}

fn write_address(request: Request, network: IpNet) -> Request {
    let (family, bytes) = match network.addr() {
        IpAddr::V4(v4) => (INET, v4.octets().to_vec()),
        IpAddr::V6(v6) => (INET6, v6.octets().to_vec()),
    };
    request.with(FAMILY, &family.to_ne_bytes()).with(ADDRESS, &bytes).with(PREFIX, &[network.prefix_len()])
}

fn addresses(peer: &[u8]) -> BTreeSet<IpNet> {
    let address = |(_, of): (u16, &[u8])| {
        let bytes = attribute(of, ADDRESS)?;
        let address = match <[u8; 4]>::try_from(bytes) {
            Ok(v4) => IpAddr::from(v4),
            Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
        };
        IpNet::new(address, *attribute(of, PREFIX)?.first()?).ok()
    };
    attributes(attribute(peer, ADDRESSES).unwrap_or_default()).filter_map(address).collect()
}

fn read_peer(peer: &[u8], now: Duration) -> ActualPeer {
    let number = |kind| {
        attribute(peer, kind).and_then(|bytes| bytes.first_chunk()).map(|bytes| u64::from_ne_bytes(*bytes))
    };
    // `struct __kernel_timespec`, since 1970; zero: never.
    let handshake = number(HANDSHAKE).filter(|seconds| *seconds > 0).map(Duration::from_secs);
    let keepalive = attribute(peer, KEEPALIVE).and_then(|bytes| bytes.first_chunk());
    let state = PeerState {
        endpoint: attribute(peer, ENDPOINT).and_then(read_endpoint),
        handshake_ago: handshake.map(|at| now.saturating_sub(at)),
        received: number(RECEIVED).unwrap_or_default(),
        sent: number(SENT).unwrap_or_default(),
    };
    let keepalive = keepalive.map_or(0, |bytes| u16::from_ne_bytes(*bytes));
    ActualPeer { addresses: BTreeSet::new(), keepalive, state }
}

/// `struct sockaddr_in` or `struct sockaddr_in6`.
fn write_endpoint(endpoint: SocketAddr) -> Vec<u8> {
    let port = endpoint.port().to_be_bytes();
    match endpoint {
        SocketAddr::V4(v4) => [&INET.to_ne_bytes()[..], &port, &v4.ip().octets(), &[0; 8]].concat(),
        SocketAddr::V6(v6) => {
            let scope = v6.scope_id().to_ne_bytes();
            [&INET6.to_ne_bytes()[..], &port, &[0; 4], &v6.ip().octets(), &scope].concat()
        }
    }
}

fn read_endpoint(bytes: &[u8]) -> Option<SocketAddr> {
    let (family, port) = (bytes.first_chunk()?, bytes.get(2..)?.first_chunk()?);
    let port = u16::from_be_bytes(*port);
    let address = match u16::from_ne_bytes(*family) {
        INET => IpAddr::from(*bytes.get(4..)?.first_chunk::<4>()?),
        INET6 => IpAddr::from(*bytes.get(8..)?.first_chunk::<16>()?),
        _ => return None,
    };
    Some(SocketAddr::new(address, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_reads_back_as_it_was_written() {
        for text in ["192.0.2.1:51820", "[2001:db8::1]:9"] {
            let endpoint: SocketAddr = text.parse().unwrap();
            assert_eq!(read_endpoint(&write_endpoint(endpoint)), Some(endpoint));
        }
        let lengths = ["192.0.2.1:1", "[::1]:1"].map(|text| write_endpoint(text.parse().unwrap()).len());
        assert_eq!(lengths, [16, 28], "as long as the kernel's own");
        assert_eq!(read_endpoint(&[2, 0, 1]), None);
    }
}
