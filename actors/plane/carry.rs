//! The mesh on the wire and on the plane's disk.

use std::num::NonZeroU16;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use mill_drivers_network::mesh::{Interface, MeshSpec, Peer, PeerState, Peers, PlaneMesh};
use mill_model::MeshPublicKey;
use mill_rpc::v1;

use super::UnreadableTables;

type Read<T> = Result<T, UnreadableTables>;

pub(super) fn write(carry: &PlaneMesh) -> Option<v1::Carry> {
    match carry {
        PlaneMesh::Unknown => None,
        PlaneMesh::Nothing => Some(v1::Carry { end: None }),
        PlaneMesh::Mesh(wanted) => Some(v1::Carry { end: Some(end(wanted)) }),
    }
}

fn end(wanted: &MeshSpec) -> v1::MeshEnd {
    let own = &wanted.interface;
    let peer = |(key, peer): (&MeshPublicKey, &Peer)| v1::MeshPeer {
        key: bytes(key),
        endpoint: peer.endpoint.to_string(),
        addresses: peer.addresses.iter().map(ToString::to_string).collect(),
        keepalive_s: peer.keepalive.get().into(),
        next_key: peer.next.as_ref().map(bytes),
        subnet: peer.subnet.map(|subnet| subnet.to_string()),
    };
    v1::MeshEnd {
        interface: own.name.clone(),
        addresses: own.addresses.iter().map(ToString::to_string).collect(),
        port: own.port.get().into(),
        mtu: own.mtu.into(),
        key: bytes(&own.key),
        peers: wanted.peers.iter().map(peer).collect(),
    }
}

fn bytes(key: &MeshPublicKey) -> bytes::Bytes {
    bytes::Bytes::copy_from_slice(key.as_bytes())
}

pub(super) fn read(carry: Option<&v1::Carry>) -> Read<PlaneMesh> {
    let Some(v1::Carry { end }) = carry else { return Ok(PlaneMesh::Unknown) };
    let Some(end) = end else { return Ok(PlaneMesh::Nothing) };
    let interface = Interface {
        name: end.interface.clone(),
        addresses: texts(&end.addresses)?,
        port: port(end.port)?,
        mtu: u16::try_from(end.mtu).map_err(|_| UnreadableTables::Mesh { field: "mtu" })?,
        key: key(&end.key)?,
    };
    let peer = |peer: &v1::MeshPeer| {
        let (endpoint, addresses) = (text(&peer.endpoint)?, texts(&peer.addresses)?);
        let next = peer.next_key.as_deref().map(key).transpose()?;
        let subnet = peer.subnet.as_deref().map(text).transpose()?;
        Ok((key(&peer.key)?, Peer { endpoint, addresses, subnet, keepalive: port(peer.keepalive_s)?, next }))
    };
    let peers = end.peers.iter().map(peer).collect::<Read<_>>()?;
    Ok(PlaneMesh::Mesh(Arc::new(MeshSpec { interface, peers })))
}

fn key(bytes: &[u8]) -> Read<MeshPublicKey> {
    bytes.try_into().map(MeshPublicKey::new).map_err(|_| UnreadableTables::Mesh { field: "key" })
}

fn port(number: u32) -> Read<NonZeroU16> {
    let number = u16::try_from(number).ok().and_then(NonZeroU16::new);
    number.ok_or(UnreadableTables::Mesh { field: "number" })
}

fn text<T: FromStr>(text: &str) -> Read<T> {
    text.parse().map_err(|_| UnreadableTables::Mesh { field: "address" })
}

fn texts<T: FromStr, C: FromIterator<T>>(all: &[String]) -> Read<C> {
    all.iter().map(|one| text(one)).collect()
}

pub(super) fn write_peers(peers: Peers) -> Vec<v1::MeshPeerState> {
    let state = |(key, state): (MeshPublicKey, PeerState)| v1::MeshPeerState {
        key: bytes(&key),
        endpoint: state.endpoint.map(|endpoint| endpoint.to_string()).unwrap_or_default(),
        handshake_ms_ago: state.handshake_ago.map(|ago| u64::try_from(ago.as_millis()).unwrap_or(u64::MAX)),
        received: state.received,
        sent: state.sent,
    };
    peers.into_iter().map(state).collect()
}

/// Reads the data plane's report on the other nodes of the mesh. Invalid entries are left out.
pub fn read_peers(peers: &[v1::MeshPeerState]) -> Peers {
    let state = |peer: &v1::MeshPeerState| {
        let state = PeerState {
            endpoint: peer.endpoint.parse().ok(),
            handshake_ago: peer.handshake_ms_ago.map(Duration::from_millis),
            received: peer.received,
            sent: peer.sent,
        };
        Some((key(&peer.key).ok()?, state))
    };
    peers.iter().filter_map(state).collect()
}

#[cfg(test)]
mod tests {
    use mill_drivers_network::mesh::FakeMesh;

    use super::*;

    #[test]
    fn a_mesh_reads_back_what_was_written() {
        let wanted = FakeMesh::example(mill_model::mesh::PORT.try_into().unwrap());
        for carry in [PlaneMesh::Unknown, PlaneMesh::Nothing, PlaneMesh::Mesh(Arc::new(wanted.clone()))] {
            assert_eq!(read(write(&carry).as_ref()).unwrap(), carry);
        }
        let mut wire = end(&wanted);
        wire.peers[0].endpoint = "nowhere".to_owned();
        let refused = read(Some(&v1::Carry { end: Some(wire) })).unwrap_err();
        assert_eq!(refused.to_string(), "the mesh has an invalid address");
        let state =
            PeerState { handshake_ago: Some(Duration::from_secs(3)), sent: 7, ..PeerState::default() };
        let peers: Peers = wanted.peers.keys().map(|key| (*key, state.clone())).collect();
        assert_eq!(read_peers(&write_peers(peers.clone())), peers);
    }
}
