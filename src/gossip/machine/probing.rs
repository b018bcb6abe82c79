//! Probes other nodes, directly and through helpers.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::mem::take;
use std::time::Duration;

use mill_model::NodeId;

use super::Swim;
use crate::peer::Peer;
use crate::wire::{Kind, PeerRecord};
use crate::{Liveness, PeerEvent};

/// Others that are asked to ping who doesn't answer. With three, and a tenth of all datagrams lost, one probe in a
/// thousand fails without cause.
const HELPERS: usize = 3;

/// Maximum slowdown of a node in trouble: its deadlines are then five times as long. Lifeguard allows nine times, but
/// a node that is cut off should find out within seconds which nodes it can't reach (docs/reference/guarantees.md P12).
const SLOWNESS_MAX: u32 = 4;

/// Maximum number of probes under way. Beyond it, no probes are started for other nodes. It allows ten probes for
/// each of a hundred nodes. No honest node requests more.
const PROBES_MAX: usize = 1000;

/// Probes in a row that only helpers could complete, after which the node counts as out of direct reach. Where a tenth of all
/// datagrams is lost, that happens by chance in one of ten million probes.
const DETOURS_TOLD: u32 = 5;

/// Nodes that probe a suspect at once if it lacks witnesses, on average. If all did, a false suspicion would cost a
/// cluster of fifty as much as a second of its usual gossip.
const VOLUNTEERS: usize = 6;

/// Peers for each step by which an overload may slow the probes. Those of a small cluster burden no shared CPU or
/// uplink, so it keeps finding dead nodes quickly.
const PEERS_PER_SLOWDOWN: usize = 10;

/// Expired probes whose late answers are still recognized: those of about ten seconds.
const EXPIRED_MAX: usize = 64;

/// A question whether a node lives, under way.
#[derive(Debug)]
pub(super) struct Probe {
    pub(super) target: NodeId,
    /// The target's incarnation when we began. What it raised since is its own answer.
    incarnation: u64,
    sent_at: Duration,
    /// Time at which to ask other nodes for help. `None` once they were asked, or if they won't be.
    pub(super) help_at: Option<Duration>,
    pub(super) until: Duration,
    /// Nodes that were asked for help, and those of them that got no answer either.
    helpers: Vec<NodeId>,
    pub(super) witnesses: BTreeSet<NodeId>,
    /// Node that requested this probe, and the number of its request. `None` if this node probes for itself.
    errand: Option<(NodeId, u64)>,
}

impl Swim {
    /// Looks after one node, and compares notes with another, when it is time.
    pub(super) fn look_around(&mut self) {
        let round = self.round();
        if self.clock.now >= self.look_at {
            self.look_at = self.clock.now + round;
            if let Some(target) = self.next_target() {
                self.probe(target, None);
            }
        }
        if self.clock.now >= self.exchange_at {
            // Repeated until a node answers. Nodes that are down are asked too: otherwise no node would notice that a
            // partition has healed.
            self.exchange_at = self.clock.now + round;
            if let Some(&partner) = self.some(1, |_| true).first() {
                let mut rows: Vec<PeerRecord> = self.peers.values().map(|peer| peer.row.brief()).collect();
                // if they don't all fit, others do next time
                self.random.shuffle(&mut rows);
                self.exchange = self.random.number();
                self.send(partner, Kind::Ping, self.exchange, &rows);
            }
        }
    }

    /// Returns the time between two probes.
    fn round(&self) -> Duration {
        if !self.is_overloaded() {
            return self.timings.gossip_round;
        }
        let slowdown_max = u32::try_from(1 + self.peers.len() / PEERS_PER_SLOWDOWN).unwrap_or(u32::MAX);
        self.timings.gossip_round * self.congestion.factor().min(slowdown_max)
    }

    /// The neighbour, or the next of all in a random order (SWIM §4.3) unless that one has just answered.
    fn next_target(&mut self) -> Option<NodeId> {
        self.at_neighbour = !self.at_neighbour;
        let mut ring = self.peers.range(self.me.node..).chain(self.peers.range(..self.me.node));
        let neighbour = ring.find(|(_, peer)| peer.standing() == Liveness::Alive);
        if let Some((neighbour, _)) = neighbour.filter(|_| self.at_neighbour) {
            return Some(*neighbour);
        }
        self.order.retain(|node| self.peers.get(node).is_some_and(|peer| !peer.is_down));
        if self.order.is_empty() {
            self.order = self.some(usize::MAX, |peer| !peer.is_down);
        }
        // In a larger cluster a node that is passed over would wait long for its next turn.
        let turns = u32::try_from(2 * self.peers.len()).unwrap_or(u32::MAX);
        let may_pass = self.slowness == 0 && self.timings.gossip_round * turns < self.timings.gossip_exchange;
        let is_due = |peer: &Peer| !(may_pass && peer.has_just_answered(&self.timings, self.clock.now));
        self.order.pop().filter(|node| self.peers.get(node).is_some_and(is_due))
    }

    /// Decides at random whether this node is one of the [`VOLUNTEERS`].
    pub(super) fn is_asked_to_witness(&mut self) -> bool {
        self.random.below(self.possible_witnesses().max(1)) < VOLUNTEERS
    }

    /// Probes a node out of turn, unless that is under way or would add to an overload.
    pub(super) fn look_into(&mut self, target: NodeId) {
        let is_under_way = self.probes.values().any(|probe| probe.target == target && probe.errand.is_none());
        if !is_under_way && !self.is_overloaded() {
            self.probe(target, None);
        }
    }

    /// Some of the others for which `fits` holds, at random.
    fn some(&mut self, count: usize, fits: impl Fn(&Peer) -> bool) -> Vec<NodeId> {
        let fitting = self.peers.iter().filter(|(_, peer)| fits(peer));
        let mut nodes: Vec<NodeId> = fitting.map(|(node, _)| *node).collect();
        self.random.shuffle(&mut nodes);
        nodes.truncate(count);
        nodes
    }

    /// Probes a node, for this node or on behalf of another one.
    pub(super) fn probe(&mut self, target: NodeId, errand: Option<(NodeId, u64)>) {
        if errand.is_some() && self.probes.len() >= PROBES_MAX {
            return;
        }
        let Some(peer) = self.peers.get(&target) else { return };
        let incarnation = peer.row.incarnation;
        let extend = |timeout| self.congestion.extend(timeout).max(timeout * (1 + self.slowness));
        let help_at = self.clock.now + extend(self.timings.indirect_ping_after) + peer.round_trip.allowance();
        // The helpers have about the same way.
        let until = self.clock.now + extend(self.timings.gossip_probe) + 2 * peer.round_trip.allowance();
        let (help_at, until) = if errand.is_some() { (None, help_at) } else { (Some(help_at), until) };
        let probe = Probe {
            target,
            incarnation,
            sent_at: self.clock.now,
            help_at,
            until,
            helpers: vec![],
            witnesses: BTreeSet::new(),
            errand,
        };
        let nonce = self.random.number();
        self.probes.insert(nonce, probe);
        self.send(target, Kind::Ping, nonce, &[]);
    }

    /// A node has answered by itself: so packets pass in both directions.
    pub(super) fn reached(&mut self, node: NodeId) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        peer.answered_at = Some(self.clock.now);
        if take(&mut peer.detours) >= DETOURS_TOLD {
            self.output.news.push(PeerEvent::Path { node, is_direct: true });
        }
    }

    /// A node answers, but only others hear it. It may have been chance, so it is probed again at once.
    fn reached_by_others(&mut self, node: NodeId) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        peer.detours = peer.detours.saturating_add(1);
        match peer.detours.cmp(&DETOURS_TOLD) {
            Ordering::Less => self.look_into(node),
            Ordering::Equal => self.output.news.push(PeerEvent::Path { node, is_direct: false }),
            Ordering::Greater => {}
        }
    }

    pub(super) fn answered(&mut self, nonce: u64, from: NodeId) {
        if nonce == self.exchange {
            self.exchange_at = self.clock.now + self.timings.gossip_exchange;
        }
        if let Some(index) = self.expired.iter().position(|expired| *expired == nonce) {
            self.expired.remove(index);
            self.congestion.record_overdue(self.clock.now);
        }
        let Some(probe) = self.probes.remove(&nonce) else { return };
        if let Some(peer) = self.peers.get_mut(&from).filter(|_| from == probe.target)
            && let Some(time) = peer.round_trip.record(self.clock.now.saturating_sub(probe.sent_at))
        {
            self.output.news.push(PeerEvent::RoundTrip { node: from, time });
        }
        if let Some((asker, nonce)) = probe.errand {
            // with the target's own word, which may deny what the asker believes
            let row = self.peers.get(&probe.target).map(|peer| peer.row.brief());
            self.send(asker, Kind::Ack, nonce, row.as_slice());
            return;
        }
        self.slowness = self.slowness.saturating_sub(1);
        // A path that keeps failing is broken, and says nothing about congestion.
        let is_direct =
            self.peers.get(&probe.target).is_some_and(|peer| peer.detours == 0 || probe.target == from);
        if probe.help_at.is_some() {
            self.congestion.record_punctual();
        } else if is_direct {
            self.congestion.record_late();
        }
        self.probes.retain(|_, other| other.target != probe.target || other.errand.is_some());
        if probe.target != from {
            self.reached_by_others(probe.target);
        }
    }

    pub(super) fn slow_down(&mut self) {
        self.slowness = SLOWNESS_MAX.min(self.slowness + 1);
    }

    /// Asks for help where no answer came, and draws conclusions where help brought none.
    pub(super) fn end_probes(&mut self) {
        let now = self.clock.now;
        let due = self.probes.iter().filter(|(_, probe)| probe.help_at.is_some_and(|at| at <= now));
        let due: Vec<(u64, NodeId)> = due.map(|(nonce, probe)| (*nonce, probe.target)).collect();
        for (nonce, target) in due {
            let count = if self.is_overloaded() { 1 } else { HELPERS };
            let helpers =
                self.some(count, |peer| peer.row.node != target && peer.standing() == Liveness::Alive);
            if let Some(probe) = self.probes.get_mut(&nonce) {
                probe.help_at = None;
                probe.helpers.clone_from(&helpers);
            }
            self.send(target, Kind::Ping, nonce, &[]);
            for helper in helpers {
                self.send(helper, Kind::Ask { target }, nonce, &[]);
            }
        }
        let over: Vec<u64> =
            self.probes.iter().filter(|(_, probe)| probe.until <= now).map(|(nonce, _)| *nonce).collect();
        for nonce in over {
            let Some(probe) = self.probes.remove(&nonce) else { continue };
            if probe.errand.is_none() {
                self.expired.truncate(EXPIRED_MAX - 1);
                self.expired.push_front(nonce);
            }
            self.unanswered(probe);
        }
    }

    fn unanswered(&mut self, mut probe: Probe) {
        if let Some((asker, nonce)) = probe.errand {
            self.send(asker, Kind::Nack, nonce, &[]);
            return;
        }
        let is_alone = !probe.helpers.is_empty() && probe.witnesses.is_empty();
        if is_alone {
            // No helper answered, so the trouble may well be on this node.
            self.slow_down();
        }
        // A node that is cut off finds out about all unreachable nodes this way, instead of one by one.
        probe
            .helpers
            .iter()
            .filter(|helper| !probe.witnesses.contains(helper))
            .for_each(|silent| self.look_into(*silent));
        let Some(peer) = self.peers.get_mut(&probe.target) else { return };
        let before = peer.standing();
        probe.witnesses.insert(self.me.node);
        let is_news =
            peer.row.incarnation == probe.incarnation && peer.accuse(probe.witnesses, self.clock.now);
        if is_news && !is_alone {
            self.urgent.insert(probe.target);
        }
        if peer.standing() != before {
            self.announce(probe.target);
        }
    }
}
