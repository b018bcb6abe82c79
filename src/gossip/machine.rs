//! The machine: looks after others, answers them, and draws conclusions.

mod dissemination;
mod probing;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use mill_model::{NodeId, SplitMix64, Timings};

use self::probing::Probe;
use crate::clock::Clock;
use crate::congestion::Congestion;
use crate::peer::Peer;
use crate::wire::{Kind, Message, PeerRecord, WITNESSES};
use crate::{DatagramError, Facts, Input, Liveness, Member, Output, PeerEvent};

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
    /// Nonces of the latest probes that timed out, newest first.
    expired: VecDeque<u64>,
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
            expired: VecDeque::new(),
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

    fn is_overloaded(&self) -> bool {
        self.congestion.is_overloaded(self.clock.now)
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
                if !corrections.is_empty() && !self.is_overloaded() {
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
        let is_new = standing == Liveness::Suspect && before != standing || is_doubtful && trusted;
        if is_new && row.witnesses.len() < WITNESSES && self.is_asked_to_witness() {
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
