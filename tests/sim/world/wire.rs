//! Simulates the messages between machines. Messages of their logs arrive late, twice, in another order or never.
//! Messages between a leader's session and a node's agent arrive in order. Once one of them is lost, the whole
//! conversation is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mill_consensus::OutgoingMessage;
use mill_model::{NodeId, Timestamp};

use super::log::note;
use super::{Event, FaultRates, SimResult, World};
use crate::daemon::{MailboxId, SimMessage};
use crate::rng::SeededRng;

/// Time for which a leader can reach only one other node. Elections take a third of it.
const ONE_EAR_FOR_MS: u64 = 30_000;

/// Something on its way to another machine.
#[derive(Debug, Clone)]
pub(crate) enum InFlightMessage {
    /// Of one log to another, with the state that it announces.
    Log(OutgoingMessage, Option<Vec<u8>>),
    /// A state has arrived at that node, or hasn't.
    StateSent { to: NodeId, arrived: bool },
    /// An entry that the leader of this term shall take.
    Write { entry: Vec<u8>, term: u64 },
}

/// Between two machines.
#[derive(Debug, Default)]
pub(crate) struct Wires {
    /// Arrival time of the last message in each conversation.
    last: BTreeMap<(NodeId, NodeId), Timestamp>,
    /// Conversations of which something was lost.
    pub(crate) broken: BTreeSet<u64>,
    /// Pairs of nodes that can't reach each other, the lower number first, and the start of the cut.
    cut: BTreeMap<(NodeId, NodeId), Timestamp>,
}

impl Wires {
    /// Removes the network cuts of a machine that isn't there any more.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.cut.retain(|(one, other), _| *one != node && *other != node);
    }

    pub(super) fn has_cut(&self) -> bool {
        !self.cut.is_empty()
    }

    pub(crate) fn cut_since(&self, one: NodeId, other: NodeId) -> Option<Timestamp> {
        self.cut.get(&(one.min(other), one.max(other))).copied()
    }
}

/// A conversation, as its messages know it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Line {
    /// The leader's session.
    pub(crate) serial: u64,
    pub(crate) leader: NodeId,
    /// The life of the daemon that it speaks to.
    pub(crate) life: u64,
}

impl FaultRates {
    pub(super) fn between_machines(&mut self, dice: &mut SeededRng) {
        self.messages_lost = if dice.percent(30) { 0 } else { dice.below(15) };
        // The others join first.
        self.wild_for += Duration::from_secs(30);
    }
}

impl World {
    /// Sends a message on its way.
    pub(crate) fn send(&mut self, to: NodeId, parcel: InFlightMessage) {
        if let InFlightMessage::Log(..) = parcel
            && self.wild
        {
            if self.dice.percent(self.weather.messages_lost) {
                return self.lose(self.here.id, to, &parcel);
            }
            if self.dice.percent(2) {
                let late = self.dice.below(5000);
                self.at_on(to, late, Event::Arrives(self.here.id, parcel.clone()));
            }
        }
        let long = if self.wild && self.dice.percent(3) { 3000 } else { 20 };
        let pause = self.dice.between(1, long);
        self.at_on(to, pause, Event::Arrives(self.here.id, parcel));
    }

    /// Says something in a conversation.
    pub(crate) fn say(&mut self, to: NodeId, line: Line, who: MailboxId, letter: SimMessage) {
        let pause = self.dice.between(1, 20);
        let earliest = Timestamp(self.now.0 + pause);
        let last = self.wires.last.entry((self.here.id, to)).or_default();
        *last = earliest.max(*last);
        let pause = last.0 - self.now.0;
        self.at_on(to, pause, Event::Said(self.here.id, line, who, letter));
    }

    pub(super) fn said(&mut self, from: NodeId, line: Line, who: MailboxId, letter: SimMessage) -> SimResult {
        let of_another = self.here.id != line.leader && self.here.life != line.life;
        if self.is_deaf_to(from) || of_another {
            self.wires.broken.insert(line.serial);
            return Ok(());
        }
        let daemon = self.daemon()?;
        let is_read = match &who {
            MailboxId::Session(node) => daemon.talks.get(node).is_some_and(|talk| talk.line == line),
            _ => true,
        };
        if is_read {
            daemon.post(who, letter);
        }
        Ok(())
    }

    pub(super) fn arrives(&mut self, from: NodeId, parcel: InFlightMessage) -> SimResult {
        if self.is_deaf_to(from) {
            self.lose(from, self.here.id, &parcel);
            return Ok(());
        }
        match parcel {
            InFlightMessage::Log(out, state) => {
                let announces = state.is_some();
                self.log_hears(&out, state)?;
                if announces {
                    self.tally.states_sent += 1;
                    self.send(from, InFlightMessage::StateSent { to: self.here.id, arrived: true });
                }
                Ok(())
            }
            InFlightMessage::StateSent { to, arrived } => self.state_sent(to, arrived),
            InFlightMessage::Write { entry, term } => self.take(&entry, term),
        }
    }

    fn is_deaf_to(&self, from: NodeId) -> bool {
        let here = self.here.id;
        self.here.daemon.is_none()
            || self.wires.cut_since(here, from).is_some()
            || self.has_removed(here, from)
            || self.has_removed(from, here)
    }

    /// Returns true if one machine knows that the other was removed. Then they exchange no messages.
    pub(crate) fn has_removed(&self, one: NodeId, other: NodeId) -> bool {
        let daemon = self.machine(one).and_then(|machine| machine.daemon.as_ref());
        daemon.is_some_and(|daemon| daemon.raft.cluster.was_removed(other))
    }

    /// Something doesn't arrive. Who has sent a state hears of that, or nothing: that is the same to it.
    fn lose(&mut self, from: NodeId, to: NodeId, parcel: &InFlightMessage) {
        self.tally.messages_lost += 1;
        let (sender, receiver) = match parcel {
            InFlightMessage::Log(_, Some(_)) => (from, to),
            InFlightMessage::StateSent { .. } if from != to => (to, from),
            _ => return,
        };
        let failed = InFlightMessage::StateSent { to: receiver, arrived: false };
        self.at_on(sender, 1000, Event::Arrives(sender, failed));
    }

    /// This machine and some others, or all, don't hear each other for a while.
    pub(super) fn cut_off(&mut self) {
        if self.here.daemon.as_ref().is_some_and(|daemon| daemon.leader.is_some()) && self.dice.percent(40) {
            return self.keeps_one_ear();
        }
        let (here, whole) = (self.here.id, self.dice.percent(40));
        let mut others = self.nodes();
        others.retain(|node| *node != here && (whole || self.dice.percent(50)));
        let longest = if self.dice.percent(70) { 10_000 } else { 120_000 };
        let ms = self.dice.below(longest);
        note!(self, "it is cut off from {others:?} for {ms} ms");
        self.tally.cuts += 1;
        for other in others {
            self.wires.cut.entry((here.min(other), here.max(other))).or_insert(self.now);
        }
        self.at(ms, Event::Heard);
    }

    /// Cuts the leader off from all nodes but one, and lets it begin its session there again and again. By then the
    /// other nodes have elected a new leader, which the old one doesn't know of.
    fn keeps_one_ear(&mut self) {
        let here = self.here.id;
        let mut others = self.nodes();
        others.retain(|node| *node != here);
        if others.is_empty() {
            return;
        }
        let ear = others.swap_remove(self.dice.index(others.len()));
        note!(self, "the leader is cut off from all but {ear}");
        self.tally.isolated_leaders += 1;
        for other in others {
            self.wires.cut.entry((here.min(other), here.max(other))).or_insert(self.now);
        }
        for moment in (1000..ONE_EAR_FOR_MS).step_by(500) {
            self.at(moment, Event::Insists(ear));
        }
        self.at(ONE_EAR_FOR_MS, Event::Heard);
    }

    pub(super) fn reconnect(&mut self) {
        let here = self.here.id;
        let before = self.wires.cut.len();
        self.wires.cut.retain(|(one, other), _| *one != here && *other != here);
        if self.wires.cut.len() < before {
            note!(self, "it is heard again");
        }
    }
}
