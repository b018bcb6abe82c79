//! Builds outgoing datagrams and adds recent changes to them.

use std::mem::take;

use mill_model::NodeId;

use super::Swim;
use crate::Datagram;
use crate::peer::{Peer, Topic};
use crate::wire::{DatagramWriter, Kind, PeerRecord};

/// A change is passed on this often for each doubling of the cluster (SWIM §4.1: a small multiple of the logarithm
/// reaches all with near certainty).
const TOLD_PER_DOUBLING: u32 = 3;

impl Swim {
    /// Broadcasts this node's new suspicions and refutations. Under overload only the suspects get a datagram.
    pub(super) fn tell_all(&mut self) {
        let urgent = take(&mut self.urgent);
        if urgent.is_empty() {
            return;
        }
        let rows = urgent.iter().filter_map(|node| self.peers.get(node));
        let rows: Vec<PeerRecord> = rows.map(|peer| peer.row.brief()).collect();
        let is_recipient = |node: &NodeId| !self.is_overloaded() || urgent.contains(node);
        for node in self.peers.keys().copied().filter(is_recipient).collect::<Vec<_>>() {
            self.send(node, Kind::Tell, 0, &rows);
        }
    }

    /// Sends a datagram: what we think of the recipient, who we are, `rows`, and what else is new.
    pub(super) fn send(&mut self, to: NodeId, kind: Kind, nonce: u64, rows: &[PeerRecord]) {
        let Some(recipient) = self.peers.get(&to) else { return };
        let address = recipient.address;
        let mut letter = DatagramWriter::new(self.me.node, to, kind, nonce);
        letter.add(&recipient.row.brief());
        letter.add(&self.me);
        let has_room = rows.iter().all(|row| letter.add(row));
        if has_room && kind != Kind::Tell {
            self.pass_on(&mut letter, to);
        }
        self.output.datagrams.push(Datagram { to: address, bytes: letter.into_bytes() });
    }

    /// Adds what hasn't been told often enough, what was told least first. States go before facts: traffic hangs on them.
    fn pass_on(&mut self, letter: &mut DatagramWriter, to: NodeId) {
        let often = TOLD_PER_DOUBLING * (1 + (self.peers.len() + 1).ilog2());
        for topic in [Topic::State, Topic::Facts] {
            let others = self.peers.values_mut().filter(|peer| peer.row.node != to);
            let mut fresh: Vec<&mut Peer> = others.filter(|peer| peer.told(topic) < often).collect();
            fresh.sort_by_key(|peer| peer.told(topic));
            for peer in fresh {
                if !letter.add(&peer.about(topic)) {
                    return;
                }
                peer.tell(topic);
            }
        }
    }
}
