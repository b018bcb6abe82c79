//! The machine: looks after others, answers them, and draws conclusions.

mod dissemination;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use mill_model::{NodeId, SplitMix64, Timings};

use crate::clock::Clock;
use crate::congestion::Congestion;
use crate::peer::Peer;
use crate::wire::{Kind, Message, PeerRecord};
use crate::{DatagramError, Facts, Input, Liveness, Member, Output, PeerEvent};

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

/// A question whether a node lives, under way.
#[derive(Debug)]
struct Probe {
    target: NodeId,
    /// The target's incarnation when we began. What it raised since is its own answer.
    incarnation: u64,
    /// Time at which to ask other nodes for help. `None` once they were asked, or if they won't be.
    help_at: Option<Duration>,
    until: Duration,
    /// Nodes that were asked for help, and those of them that got no answer either.
    helpers: Vec<NodeId>,
    witnesses: BTreeSet<NodeId>,
    /// Node that requested this probe, and the number of its request. `None` if this node probes for itself.
    errand: Option<(NodeId, u64)>,
}

/// One node's part in the gossip.
#[derive(Debug)]
pub struct Swim {
    /// Record that this node publishes about itself.
    me: PeerRecord,
    is_member: bool,
    timings: Arc<Timings>,
    random: SplitMix64,
    clock: Clock,
    peers: BTreeMap<NodeId, Peer>,
    /// By their nonce.
    probes: BTreeMap<u64, Probe>,
    /// Estimate of this node's own trouble: Lifeguard's local health.
    slowness: u32,
    congestion: Congestion,
    /// The cluster's setting, or zero.
    min_node_timeout: Duration,
    /// Nodes to probe next, from the end.
    order: Vec<NodeId>,
    /// True if the last probe went to the neighbour.
    at_neighbour: bool,
    look_at: Duration,
    exchange_at: Duration,
    /// The number that the last exchange was offered with.
    exchange: u64,
    /// Nodes whose state is to be sent to all peers at once.
    urgent: BTreeSet<NodeId>,
    output: Output,
}

impl Swim {
    /// Creates the state of node `me`, which knows no other node yet. Two runs must not have the same `seed`.
    pub fn new(me: NodeId, timings: Arc<Timings>, seed: u64) -> Self {
        let mut gossip = Self {
            me: PeerRecord::new(me),
            is_member: false,
            timings,
            random: SplitMix64(seed),
            clock: Clock::new(),
            peers: BTreeMap::new(),
            probes: BTreeMap::new(),
            slowness: 0,
            congestion: Congestion::default(),
            min_node_timeout: Duration::ZERO,
            order: vec![],
            at_neighbour: false,
            look_at: Duration::ZERO,
            exchange_at: Duration::ZERO,
            exchange: 0,
            urgent: BTreeSet::new(),
            output: Output::default(),
        };
        gossip.outbid(0);
        gossip
    }

    /// Takes one input at `now`, which never decreases; says what is to be done.
    #[must_use = "what isn't sent can't be answered"]
    pub fn step(&mut self, now: Duration, input: Input<'_>) -> Output {
        if let Some(away) = self.clock.advance(now, self.timings.gossip_late) {
            self.slow_down();
            self.congestion.record_late();
            if away >= self.timings.gossip_probe {
                // Others may have begun to wonder. That we know it first saves them a question.
                self.deny(self.me.incarnation);
            }
        }
        match input {
            Input::Woken => {}
            Input::Datagram { from, bytes } => self.output.refused = self.receive(from, bytes).err(),
            Input::Cluster(nodes) => self.set_cluster(nodes),
            Input::Facts(facts) => self.set_facts(facts),
        }
        if self.is_member {
            self.look_around();
            self.end_probes();
            self.end_suspicions();
            self.tell_all();
        }
        Output { wake: self.clock.ask(self.next_deadline()), ..take(&mut self.output) }
    }

    /// The others, as they are known here.
    pub fn members(&self) -> impl Iterator<Item = Member<'_>> {
        self.peers.iter().filter_map(|(node, peer)| {
            let facts = peer.row.facts.as_ref()?;
            Some(Member { node: *node, standing: peer.standing(), incarnation: peer.row.incarnation, facts })
        })
    }

    /// Returns an estimate of this node's own trouble, from 0 to 4. A node in trouble answers late, or doesn't get to
    /// run.
    pub const fn local_health(&self) -> u32 {
        self.slowness
    }

    /// Sets the least time for which a node must be silent before it is down.
    pub const fn set_min_node_timeout(&mut self, timeout: Duration) {
        self.min_node_timeout = timeout;
    }

    /// Returns the current time from a node's first unanswered probe until the node is down.
    pub fn node_timeout(&self) -> Duration {
        self.probe_timeout() + self.suspicion_timeout()
    }

    /// Returns the factor, from 1 to 8, by which other timeouts should allow for packet loss and load.
    pub const fn congestion_factor(&self) -> u32 {
        self.congestion.factor()
    }

    /// Returns the time for which this process has run, as of the last step.
    pub(crate) const fn running_time(&self) -> Duration {
        self.clock.now
    }

    pub(crate) fn probe_timeout(&self) -> Duration {
        self.congestion.extend(self.timings.gossip_probe)
    }

    pub(crate) fn suspicion_timeout(&self) -> Duration {
        let configured = self.min_node_timeout.saturating_sub(self.timings.gossip_probe);
        self.congestion.extend(self.timings.gossip_suspicion).max(configured)
    }

    fn set_cluster(&mut self, nodes: &BTreeMap<NodeId, SocketAddr>) {
        self.is_member = nodes.contains_key(&self.me.node);
        self.peers.retain(|node, _| nodes.contains_key(node));
        for (node, address) in nodes.iter().filter(|(node, _)| **node != self.me.node) {
            self.peers.entry(*node).or_insert_with(|| Peer::new(*node, *address)).address = *address;
        }
        self.probes.retain(|_, probe| nodes.contains_key(&probe.target));
    }

    fn set_facts(&mut self, facts: &Facts) {
        if self.me.facts.as_ref() != Some(facts) {
            self.me.facts = Some(facts.clone());
            self.me.version = self.me.version.saturating_add(1);
        }
    }

    fn receive(&mut self, address: SocketAddr, bytes: &[u8]) -> Result<(), DatagramError> {
        let Message { from, to, kind, nonce, rows } = Message::read(bytes)?;
        let sender = self.peers.get(&from);
        // the port may be another one behind a tunnel's end
        let Some(sender) =
            sender.filter(|peer| peer.address.ip().to_canonical() == address.ip().to_canonical())
        else {
            return Err(DatagramError::Stranger { node: from, address });
        };
        if to != self.me.node {
            return Err(DatagramError::Misdirected { node: to });
        }
        let trusted = sender.is_trusted(&self.timings, self.clock.now);
        let corrections: Vec<PeerRecord> = rows.iter().filter_map(|row| self.hear(row, trusted)).collect();
        match kind {
            Kind::Ping => self.send(from, Kind::Ack, nonce, &corrections),
            Kind::Ack => {
                self.reached(from);
                self.answered(nonce, from);
                if !corrections.is_empty() {
                    self.send(from, Kind::Tell, 0, &corrections);
                }
            }
            Kind::Ask { target } => self.probe(target, Some((from, nonce))),
            Kind::Nack => {
                if let Some(probe) = self.probes.get_mut(&nonce) {
                    probe.witnesses.insert(from);
                }
            }
            Kind::Tell => {}
        }
        Ok(())
    }

    /// Takes in a row; returns what its teller should hear of that node from us.
    fn hear(&mut self, row: &PeerRecord, trusted: bool) -> Option<PeerRecord> {
        if row.node == self.me.node {
            let is_accused = !row.witnesses.is_empty();
            if row.incarnation > self.me.incarnation || (is_accused && row.incarnation == self.me.incarnation)
            {
                self.deny(row.incarnation);
                if is_accused {
                    self.slow_down();
                }
            }
            if row.version > self.me.version {
                self.outbid(row.version);
            }
            // what we say of ourselves is in every datagram
            return None;
        }
        let peer = self.peers.get_mut(&row.node)?;
        let before = peer.standing();
        // A single witness may be the one in trouble. That is looked into, not believed.
        let is_doubtful = row.witnesses.len() == 1 && before == Liveness::Alive;
        peer.hear(row, trusted && !is_doubtful, self.clock.now);
        if peer.learn(row) {
            let facts = peer.row.facts.clone().unwrap_or_default();
            self.output.news.push(PeerEvent::Facts { node: row.node, facts });
        }
        let (correction, standing) = (peer.correction(row), peer.standing());
        if standing != before {
            self.announce(row.node);
        }
        if standing != before && standing == Liveness::Alive {
            self.congestion.record_refutation(self.clock.now);
        }
        if standing == Liveness::Suspect && before != standing || is_doubtful && trusted {
            // Everybody looks for himself: so the suspect hears of it from many, and many can bear witness.
            self.look_into(row.node);
        }
        correction
    }

    /// Says that we live, whatever was said of that incarnation.
    fn deny(&mut self, incarnation: u64) {
        self.me.incarnation = incarnation.saturating_add(1);
        self.urgent.insert(self.me.node);
    }

    /// Gives our facts a version above one that others have from an earlier run. It may not have been the last one,
    /// and no version may mean two things: hence a leap, and a random one.
    fn outbid(&mut self, version: u64) {
        self.me.version = version.saturating_add(1 + (self.random.number() >> 40));
    }

    fn announce(&mut self, node: NodeId) {
        if let Some(peer) = self.peers.get(&node) {
            let (standing, incarnation) = (peer.standing(), peer.row.incarnation);
            self.output.news.push(PeerEvent::Standing { node, standing, incarnation });
        }
    }

    /// Looks after one node, and compares notes with another, when it is time.
    fn look_around(&mut self) {
        if self.clock.now >= self.look_at {
            self.look_at = self.clock.now + self.timings.gossip_round;
            if let Some(target) = self.next_target() {
                self.probe(target, None);
            }
        }
        if self.clock.now >= self.exchange_at {
            // Repeated until a node answers. Nodes that are down are asked too: otherwise no node would notice that a
            // partition has healed.
            self.exchange_at = self.clock.now + self.timings.gossip_round;
            if let Some(&partner) = self.some(1, |_| true).first() {
                let mut rows: Vec<PeerRecord> = self.peers.values().map(|peer| peer.row.brief()).collect();
                // if they don't all fit, others do next time
                self.random.shuffle(&mut rows);
                self.exchange = self.random.number();
                self.send(partner, Kind::Ping, self.exchange, &rows);
            }
        }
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

    /// Probes a node out of turn, unless that is under way.
    fn look_into(&mut self, target: NodeId) {
        if !self.probes.values().any(|probe| probe.target == target && probe.errand.is_none()) {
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
    fn probe(&mut self, target: NodeId, errand: Option<(NodeId, u64)>) {
        if errand.is_some() && self.probes.len() >= PROBES_MAX {
            return;
        }
        let Some(peer) = self.peers.get(&target) else { return };
        let incarnation = peer.row.incarnation;
        let extend = |timeout| self.congestion.extend(timeout).max(timeout * (1 + self.slowness));
        let help_at = self.clock.now + extend(self.timings.indirect_ping_after);
        let until = self.clock.now + extend(self.timings.gossip_probe);
        let (help_at, until) = if errand.is_some() { (None, help_at) } else { (Some(help_at), until) };
        let probe = Probe {
            target,
            incarnation,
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
    fn reached(&mut self, node: NodeId) {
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

    fn answered(&mut self, nonce: u64, from: NodeId) {
        if nonce == self.exchange {
            self.exchange_at = self.clock.now + self.timings.gossip_exchange;
        }
        let Some(probe) = self.probes.remove(&nonce) else { return };
        if let Some((asker, nonce)) = probe.errand {
            // with the target's own word, which may deny what the asker believes
            let row = self.peers.get(&probe.target).map(|peer| peer.row.brief());
            self.send(asker, Kind::Ack, nonce, row.as_slice());
            return;
        }
        self.slowness = self.slowness.saturating_sub(1);
        // A path that is known to be broken says nothing about congestion.
        let is_direct = self.peers.get(&probe.target).is_some_and(|peer| peer.detours < DETOURS_TOLD);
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

    fn slow_down(&mut self) {
        self.slowness = SLOWNESS_MAX.min(self.slowness + 1);
    }

    /// Asks for help where no answer came, and draws conclusions where help brought none.
    fn end_probes(&mut self) {
        let now = self.clock.now;
        let due = self.probes.iter().filter(|(_, probe)| probe.help_at.is_some_and(|at| at <= now));
        let due: Vec<(u64, NodeId)> = due.map(|(nonce, probe)| (*nonce, probe.target)).collect();
        for (nonce, target) in due {
            let helpers =
                self.some(HELPERS, |peer| peer.row.node != target && peer.standing() == Liveness::Alive);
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
        for probe in over.iter().filter_map(|nonce| self.probes.remove(nonce)).collect::<Vec<_>>() {
            self.unanswered(probe);
        }
    }

    fn unanswered(&mut self, mut probe: Probe) {
        if let Some((asker, nonce)) = probe.errand {
            self.send(asker, Kind::Nack, nonce, &[]);
            return;
        }
        if !probe.helpers.is_empty() && probe.witnesses.is_empty() {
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
        if peer.row.incarnation == probe.incarnation && peer.accuse(probe.witnesses, self.clock.now) {
            self.urgent.insert(probe.target);
        }
        if peer.standing() != before {
            self.announce(probe.target);
        }
    }

    /// Returns the number of nodes that could be witnesses against another one. This node counts in place of the
    /// accused one.
    fn possible_witnesses(&self) -> usize {
        self.peers.values().filter(|peer| !peer.is_down).count()
    }

    fn end_suspicions(&mut self) {
        loop {
            // With each that is down there are fewer who could say anything about the others.
            let (now, possible) = (self.clock.now, self.possible_witnesses());
            let timeout = self.suspicion_timeout();
            let is_over =
                |peer: &Peer| peer.down_at(&self.timings, timeout, possible).is_some_and(|at| at <= now);
            let Some(peer) = self.peers.values_mut().find(|peer| is_over(peer)) else { return };
            peer.is_down = true;
            let node = peer.row.node;
            self.announce(node);
        }
    }

    /// Returns the time of the next deadline, measured as the running time of this process.
    fn next_deadline(&self) -> Option<Duration> {
        if !self.is_member || self.peers.is_empty() {
            return None;
        }
        let possible = self.possible_witnesses();
        let probes = self.probes.values().map(|probe| probe.help_at.unwrap_or(probe.until));
        let timeout = self.suspicion_timeout();
        let suspicions =
            self.peers.values().filter_map(|peer| peer.down_at(&self.timings, timeout, possible));
        probes.chain(suspicions).chain([self.look_at, self.exchange_at]).min()
    }
}
