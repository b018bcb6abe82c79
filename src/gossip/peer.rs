//! Another node as this one sees it.

use std::net::SocketAddr;
use std::time::Duration;

use mill_model::{NodeId, Timings};

use crate::Liveness;
use crate::round_trip::RoundTrip;
use crate::wire::{PeerRecord, WITNESSES};

/// Part of a row that is passed on: the state or the facts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Topic {
    State,
    Facts,
}

/// One other member of the cluster.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) address: SocketAddr,
    /// Record of the peer, including its facts.
    pub(crate) row: PeerRecord,
    /// True if the peer stayed a suspect for too long.
    pub(crate) is_down: bool,
    /// Probes since its last own answer that only helpers could complete.
    pub(crate) detours: u32,
    /// Time of its last own answer.
    pub(crate) answered_at: Option<Duration>,
    pub(crate) round_trip: RoundTrip,
    /// Time when the peer last became a suspect, or denied it.
    since: Duration,
    /// Number of times that the peer's state and its facts were passed on since they changed.
    told: [u32; 2],
}

impl Peer {
    /// A member that counts as alive until something else is known: it has just joined, or we have just started.
    pub(crate) fn new(node: NodeId, address: SocketAddr) -> Self {
        Self {
            address,
            row: PeerRecord::new(node),
            is_down: false,
            detours: 0,
            answered_at: None,
            round_trip: RoundTrip::default(),
            since: Duration::ZERO,
            told: [u32::MAX; 2],
        }
    }

    pub(crate) fn standing(&self) -> Liveness {
        match (self.is_down, self.row.witnesses.is_empty()) {
            (true, _) => Liveness::Down,
            (false, true) => Liveness::Alive,
            (false, false) => Liveness::Suspect,
        }
    }

    /// Returns true if the peer is alive and has answered so lately that only its neighbour needs to probe it.
    pub(crate) fn has_just_answered(&self, timings: &Timings, now: Duration) -> bool {
        self.standing() == Liveness::Alive
            && self.answered_at.is_some_and(|at| now < at + timings.gossip_exchange)
    }

    /// Returns true if accusations by this peer count. After the peer itself was away, they don't count until it has
    /// received the answers of the nodes that it missed.
    pub(crate) fn is_trusted(&self, timings: &Timings, now: Duration) -> bool {
        self.standing() == Liveness::Alive && now >= self.since + timings.gossip_probe
    }

    /// Processes a report about the peer's state. `trusted` is true if accusations by the reporting node count.
    pub(crate) fn hear(&mut self, row: &PeerRecord, trusted: bool, now: Duration) {
        let is_accused = !row.witnesses.is_empty();
        if row.incarnation < self.row.incarnation || (is_accused && !trusted) {
            return;
        }
        if row.incarnation > self.row.incarnation {
            self.row.incarnation = row.incarnation;
            self.since = if self.row.witnesses.is_empty() { self.since } else { now };
            self.row.witnesses.clear();
            self.is_down = false;
            self.told[Topic::State as usize] = 0;
        }
        self.accuse(row.witnesses.iter().copied(), now);
    }

    /// Adds nodes that couldn't reach it, as long as more of them make a difference. Returns whether they did.
    pub(crate) fn accuse(&mut self, witnesses: impl IntoIterator<Item = NodeId>, now: Duration) -> bool {
        let known = self.row.witnesses.len();
        for witness in witnesses {
            if self.row.witnesses.len() < WITNESSES {
                self.row.witnesses.insert(witness);
            }
        }
        let is_news = self.row.witnesses.len() > known;
        if is_news {
            self.told[Topic::State as usize] = 0;
            self.since = if known == 0 { now } else { self.since };
        }
        is_news
    }

    /// Takes in facts that are newer than ours. Returns whether they differ.
    pub(crate) fn learn(&mut self, row: &PeerRecord) -> bool {
        if row.facts.is_none() || row.version <= self.row.version {
            return false;
        }
        let differ = self.row.facts != row.facts;
        self.row.version = row.version;
        self.row.facts.clone_from(&row.facts);
        self.told[Topic::Facts as usize] = 0;
        differ
    }

    /// Returns the row to send back to a node that sent `row`. Either that node knows less than this one, or the
    /// answer shows it that this one knows less.
    pub(crate) fn correction(&self, row: &PeerRecord) -> Option<PeerRecord> {
        let state = |row: &PeerRecord| (row.incarnation, row.witnesses.len());
        match self.row.version.cmp(&row.version) {
            std::cmp::Ordering::Greater => Some(self.row.clone()),
            std::cmp::Ordering::Less => Some(self.row.brief()),
            std::cmp::Ordering::Equal => (state(&self.row) != state(row)).then(|| self.row.brief()),
        }
    }

    /// Returns the time at which the peer is down if nothing changes, given the number of possible witnesses.
    pub(crate) fn down_at(&self, timings: &Timings, timeout: Duration, possible: usize) -> Option<Duration> {
        let missing = possible.min(WITNESSES).saturating_sub(self.row.witnesses.len());
        let doubt = timings.suspicion_extension * u32::try_from(missing).unwrap_or_default();
        (self.standing() == Liveness::Suspect).then(|| self.since + timeout + doubt)
    }

    /// Returns how often a topic was passed on since it changed.
    pub(crate) fn told(&self, topic: Topic) -> u32 {
        self.told[topic as usize]
    }

    /// The row that passes a topic on, which counts.
    pub(crate) fn tell(&mut self, topic: Topic) {
        self.told[topic as usize] = self.told[topic as usize].saturating_add(1);
    }

    /// A row for a topic.
    pub(crate) fn about(&self, topic: Topic) -> PeerRecord {
        match topic {
            Topic::State => self.row.brief(),
            Topic::Facts => self.row.clone(),
        }
    }
}
