//! The encrypted network between nodes, as this one sees it.

use std::net::IpAddr;
use std::time::Duration;

use mill_api::mesh::{self, Carrier, Mesh, MeshLink};
use mill_drivers_network::mesh::{MeshBackend, PeerState};
use mill_model::MeshPeer;

use crate::router::{Answer, Call, Router};

pub(crate) fn serve(router: &mut Router) {
    router.serve(mesh::GET, look);
}

async fn look(Call { server, cluster, .. }: Call) -> Answer<Mesh> {
    let node = server.node_name();
    let apart = server.view(&cluster).pairs_apart();
    let Some((told, peers)) = server.backend.mesh().await? else {
        let (interface, addresses, links) = (String::new(), vec![], vec![]);
        let carrier = Carrier::None;
        return Ok(Mesh {
            node,
            carrier,
            interface,
            addresses,
            key: None,
            peers: links,
            apart,
            problem: None,
        });
    };
    let view = server.view(&cluster);
    let link = |peer: MeshPeer| {
        // By the key that it was heard by last, while it changes that.
        let keys = cluster.nodes.get(&peer.node).map(|node| node.facts.mesh_keys.as_slice());
        let states = keys.unwrap_or_default().iter().filter_map(|key| peers.get(key));
        let state: PeerState = states
            .min_by_key(|state| state.handshake_ago.unwrap_or(Duration::MAX))
            .cloned()
            .unwrap_or_default();
        MeshLink {
            node: view.node_name(peer.node),
            address: peer.address.into(),
            key: peer.key,
            endpoint: state.endpoint,
            handshake_ms_ago: state
                .handshake_ago
                .map(|ago| u64::try_from(ago.as_millis()).unwrap_or(u64::MAX)),
            mtu: told.mtus.get(&peer.address).copied(),
            received: state.received,
            sent: state.sent,
        }
    };
    let own = &told.wanted.interface;
    let is_gateway = |address: &IpAddr| {
        cluster.settings.container_network.is_some_and(|range| mill_model::IpNet::V4(range).contains(address))
    };
    Ok(Mesh {
        carrier: match told.kind {
            MeshBackend::Kernel => Carrier::Kernel,
            MeshBackend::Userspace => Carrier::Plane,
        },
        interface: own.name.clone(),
        addresses: own.addresses.iter().map(|net| net.address).filter(|it| !is_gateway(it)).collect(),
        key: Some(own.key),
        peers: cluster.mesh_peers().filter(|peer| view.node_name(peer.node) != node).map(link).collect(),
        apart,
        problem: told.trouble.clone(),
        node,
    })
}
