//! Computes the changes that bring the peers to their wanted state.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::time::Duration;

use mill_model::{IpNet, MeshPublicKey};

use super::{MeshSpec, Peer, PeerState};

/// Two who have agreed on keys for longer than this don't hear each other (`Reject-After-Time`; Donenfeld, WireGuard,
/// §6.1).
const HEARD_WITHIN: Duration = Duration::from_secs(180);

/// A device as it is.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ActualDevice {
    pub(super) key: Option<MeshPublicKey>,
    pub(super) port: u16,
    pub(super) peers: BTreeMap<MeshPublicKey, ActualPeer>,
}

/// A peer as it is.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ActualPeer {
    pub(super) addresses: BTreeSet<IpNet>,
    pub(super) keepalive: u16,
    pub(super) state: PeerState,
}

/// Endpoints that peers were said to have, as far as this process said so.
pub(super) type KnownEndpoints = BTreeMap<MeshPublicKey, SocketAddr>;

/// One thing to change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    Key(MeshPublicKey),
    Port(NonZeroU16),
    Remove(MeshPublicKey),
    Put(MeshPublicKey, PutPeer),
}

/// Settings to write for a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PutPeer {
    /// None: it stays where it is.
    pub(super) endpoint: Option<SocketAddr>,
    pub(super) addresses: BTreeSet<IpNet>,
    pub(super) keepalive: NonZeroU16,
}

/// The steps from what there is to what should be. Peers that leave go first: another may have their addresses.
pub(super) fn steps(found: &ActualDevice, wanted: &MeshSpec, told: &KnownEndpoints) -> Vec<Step> {
    let own = &wanted.interface;
    let peers = by_each_key(found, wanted);
    let gone = found.peers.keys().filter(|key| !peers.contains_key(key));
    let mut steps: Vec<Step> = gone.map(|key| Step::Remove(*key)).collect();
    if found.key != Some(own.key) {
        steps.push(Step::Key(own.key));
    }
    if found.port != own.port.get() {
        steps.push(Step::Port(own.port));
    }
    steps.extend(peers.iter().filter_map(|(key, peer)| {
        put(found.peers.get(key), peer, told.get(key)).map(|put| Step::Put(*key, put))
    }));
    steps
}

/// All others, one that changes its key as two: it has its addresses by the key that it was heard by last.
fn by_each_key(found: &ActualDevice, wanted: &MeshSpec) -> BTreeMap<MeshPublicKey, Peer> {
    let heard = |key: &MeshPublicKey| found.peers.get(key).and_then(|peer| peer.state.handshake_ago);
    let own = &wanted.interface.key;
    let mut peers = BTreeMap::new();
    for (key, peer) in wanted.peers.iter().filter(|(key, _)| *key != own) {
        let Some(next) = peer.next.filter(|next| next != own) else {
            peers.insert(*key, peer.clone());
            continue;
        };
        let has_changed = heard(&next).is_some_and(|ago| heard(key).is_none_or(|before| ago < before));
        let (used, idle) = if has_changed { (next, *key) } else { (*key, next) };
        peers.insert(idle, Peer { addresses: BTreeSet::new(), subnet: None, ..peer.clone() });
        peers.insert(used, peer.clone());
    }
    peers
}

fn put(found: Option<&ActualPeer>, wanted: &Peer, told: Option<&SocketAddr>) -> Option<PutPeer> {
    let endpoint = found.is_none_or(|found| moves(&found.state, wanted.endpoint, told));
    let same = |found: &ActualPeer| {
        found.addresses == wanted.allowed() && found.keepalive == wanted.keepalive.get() && !endpoint
    };
    (!found.is_some_and(same)).then(|| PutPeer {
        endpoint: endpoint.then_some(wanted.endpoint),
        addresses: wanted.allowed(),
        keepalive: wanted.keepalive,
    })
}

/// Returns true if the endpoint of a peer has to be set again.
fn moves(found: &PeerState, wanted: SocketAddr, told: Option<&SocketAddr>) -> bool {
    let is_heard = found.handshake_ago.is_some_and(|ago| ago < HEARD_WITHIN);
    found.endpoint != Some(wanted) && (!is_heard || told.is_some_and(|told| *told != wanted))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mesh::Interface;

    fn key(number: u8) -> MeshPublicKey {
        MeshPublicKey::new([number; 32])
    }

    fn peer(number: u8) -> Peer {
        Peer {
            endpoint: SocketAddr::from(([10, 0, 0, number], 51_820)),
            addresses: [[10, 99, 0, number].into()].into(),
            keepalive: 25.try_into().unwrap(),
            subnet: Some(format!("172.16.{}.0/22", number * 4).parse().unwrap()),
            next: None,
        }
    }

    fn wanted(peers: &[u8]) -> MeshSpec {
        let interface = Interface {
            name: "mill0".to_owned(),
            addresses: ["10.99.0.1/16".parse().unwrap()].into(),
            port: 51_820.try_into().unwrap(),
            mtu: 1420,
            key: key(1),
        };
        MeshSpec { interface, peers: peers.iter().map(|number| (key(*number), peer(*number))).collect() }
    }

    /// Builds the state of a device that was configured as wanted, `ago` seconds after the last handshake with each
    /// peer.
    fn found(wanted: &MeshSpec, ago: Option<u64>) -> ActualDevice {
        let peer = |peer: &Peer| ActualPeer {
            addresses: peer.allowed(),
            keepalive: peer.keepalive.get(),
            state: PeerState {
                endpoint: Some(peer.endpoint),
                handshake_ago: ago.map(Duration::from_secs),
                ..PeerState::default()
            },
        };
        let others = wanted.peers.iter().filter(|(key, _)| **key != wanted.interface.key);
        let peers = others.map(|(key, found)| (*key, peer(found))).collect();
        ActualDevice { key: Some(wanted.interface.key), port: wanted.interface.port.get(), peers }
    }

    #[test]
    fn a_new_device_is_told_all_and_one_that_is_right_nothing() {
        let wanted = wanted(&[1, 2, 3]);
        let steps_from = |found: &ActualDevice| steps(found, &wanted, &KnownEndpoints::new());
        let told = steps_from(&ActualDevice::default());
        assert_eq!(told.len(), 4, "key, port, and the two others: {told:?}");
        assert!(matches!(&told[2], Step::Put(peer, put) if *peer == key(2) && put.endpoint.is_some()));
        assert_eq!(steps_from(&found(&wanted, None)), []);
        assert_eq!(steps_from(&found(&wanted, Some(9999))), []);
    }

    #[test]
    fn only_what_differs_is_told_and_who_leaves_goes_first() {
        let before = found(&wanted(&[2, 3]), Some(1));
        let mut after = wanted(&[3, 4]);
        assert!(matches!(
            &steps(&before, &after, &KnownEndpoints::new())[..],
            [Step::Remove(gone), Step::Put(new, _)] if (*gone, *new) == (key(2), key(4))
        ));
        after.peers.remove(&key(4));
        after.interface.port = 4000.try_into().unwrap();
        after.interface.key = key(9);
        let told = steps(&before, &after, &KnownEndpoints::new());
        assert_eq!(told, [Step::Remove(key(2)), Step::Key(key(9)), Step::Port(after.interface.port)]);
        // A node whose new key was a peer's: that was its own other half.
        after.interface.key = key(3);
        assert!(steps(&before, &after, &KnownEndpoints::new()).contains(&Step::Remove(key(3))));
    }

    #[test]
    fn a_peer_has_its_addresses_by_the_key_that_it_was_heard_by_last() {
        let mut wanted = wanted(&[2, 3]);
        wanted.peers.get_mut(&key(2)).unwrap().next = Some(key(7));
        let mut known = ActualDevice::default();
        // For each look, seconds since it was heard by its old key and by its new one; and by which it is reached then.
        for (old, new, reached_by) in [
            (None, None, 2),
            (Some(9), None, 2),
            (Some(60), Some(0), 7),
            (Some(61), Some(1), 7),
            (Some(0), Some(5), 2),
        ] {
            for step in steps(&known, &wanted, &KnownEndpoints::new()) {
                let Step::Put(peer, put) = step else { continue };
                let state =
                    PeerState { endpoint: Some(wanted.peers[&key(2)].endpoint), ..PeerState::default() };
                let put = ActualPeer { addresses: put.addresses, keepalive: put.keepalive.get(), state };
                known.peers.insert(peer, put);
            }
            for (number, ago) in [(2, old), (7, new)] {
                known.peers.get_mut(&key(number)).unwrap().state.handshake_ago = ago.map(Duration::from_secs);
            }
            let reached = by_each_key(&known, &wanted);
            let with: Vec<_> =
                [2, 7].into_iter().filter(|it| !reached[&key(*it)].allowed().is_empty()).collect();
            assert_eq!(with, [reached_by], "heard {old:?} and {new:?} seconds ago");
        }
        wanted.peers.remove(&key(2));
        wanted.peers.insert(key(7), peer(2));
        assert!(
            steps(&known, &wanted, &KnownEndpoints::new()).contains(&Step::Remove(key(2))),
            "the old one is let go"
        );
    }

    #[test]
    fn a_peer_that_is_heard_from_elsewhere_stays_there_until_it_is_said_to_have_moved_or_falls_silent() {
        let wanted = wanted(&[2]);
        let (said, elsewhere) = (wanted.peers[&key(2)].endpoint, SocketAddr::from(([192, 0, 2, 1], 9)));
        let told_of = |ago, told: Option<SocketAddr>| {
            let mut found = found(&wanted, ago);
            found.peers.get_mut(&key(2)).unwrap().state.endpoint = Some(elsewhere);
            let told = told.map(|told| (key(2), told)).into_iter().collect();
            match &steps(&found, &wanted, &told)[..] {
                [] => None,
                [Step::Put(_, put)] => put.endpoint,
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(told_of(Some(60), None), None, "another process told it, and it works");
        assert_eq!(told_of(Some(60), Some(said)), None, "it has moved by itself");
        assert_eq!(told_of(Some(60), Some(elsewhere)), Some(said), "it is said to be elsewhere now");
        assert_eq!(told_of(Some(200), Some(said)), Some(said), "nothing is heard");
        assert_eq!(told_of(None, Some(said)), Some(said), "nothing was ever heard");
    }
}
