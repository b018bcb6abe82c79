//! The leader's sessions with the nodes, its own among them.

use mill_control::dispatch::NodeEvent;
use mill_control::leader::session::{Session, SessionRound};
use mill_control::prefetch::PrefetchReport;
use mill_model::{NodeId, Term};

use super::farewell::LAST;
use super::raft::Proposer;
use super::{Due, MailboxId, SimMessage};
use crate::world::log::note;
use crate::world::wire::Line;
use crate::world::{SimResult, World};

pub(crate) struct SimSession {
    /// Letters of earlier ones aren't read.
    pub(crate) line: Line,
    term: Term,
    session: Option<Session>,
}

impl SimSession {
    pub(super) fn is_caught_up(&self) -> bool {
        self.session.as_ref().is_some_and(Session::is_caught_up)
    }
}

impl World {
    pub(super) fn begin_session(&mut self, node: NodeId) -> SimResult {
        let serial = self.number();
        let life = self.machine(node).map(|machine| machine.life).unwrap_or_default();
        let line = Line { serial, leader: self.here.id, life };
        let daemon = self.daemon()?;
        let led = daemon.leader.as_ref().map(|leader| leader.term);
        let lasts = daemon.leaves && node == line.leader;
        let Some(term) = led.or(lasts.then_some(LAST)) else { return Ok(()) };
        daemon.burn(&MailboxId::Session(node));
        daemon.talks.insert(node, SimSession { line, term, session: None });
        self.tell_agent(node, SimMessage::Open { term, line })
    }

    /// Has a node's agent read this.
    fn tell_agent(&mut self, node: NodeId, letter: SimMessage) -> SimResult {
        if node == self.here.id {
            self.daemon()?.post(MailboxId::Agent, letter);
            return Ok(());
        }
        let line = self.daemon()?.talks.get(&node).map(|talk| talk.line);
        if let Some(line) = line {
            self.say(node, line, MailboxId::Agent, letter);
        }
        Ok(())
    }

    /// Any of the sessions ends.
    pub(crate) fn session_crashes(&mut self) {
        let Some(daemon) = &self.here.daemon else { return };
        let nodes: Vec<NodeId> = daemon.talks.keys().copied().collect();
        let turn = if nodes.len() > 1 { self.dice.index(nodes.len()) } else { 0 };
        if let Some(node) = nodes.get(turn) {
            self.session_ends(*node);
        }
    }

    pub(crate) fn session_ends(&mut self, node: NodeId) {
        let Some(daemon) = &mut self.here.daemon else { return };
        if daemon.talks.remove(&node).is_some() {
            daemon.burn(&MailboxId::Session(node));
            note!(self, "the session with {node} crashes");
            self.tally.session_losses += 1;
            self.due_in(50, Due::SessionAgain(node));
        }
    }

    /// Keeps a session with every other member that can be heard.
    pub(super) fn meet_nodes(&mut self) -> SimResult {
        let here = self.here.id;
        let daemon = self.daemon()?;
        let members = daemon.raft.cluster.nodes.values().filter(|node| node.is_member);
        let members: Vec<NodeId> = members.map(|node| node.facts.id).collect();
        let is_member = |node: &NodeId| *node == here || members.contains(node);
        let gone: Vec<NodeId> = daemon.talks.keys().copied().filter(|node| !is_member(node)).collect();
        for node in gone {
            daemon.talks.remove(&node);
            daemon.burn(&MailboxId::Session(node));
        }
        for node in members.into_iter().filter(|node| *node != here) {
            let life = self.machine(node).map(|machine| machine.life);
            let silence = self.silent_since(node).map(|since| self.now.since(since));
            let is_deaf = silence.is_some_and(|silence| silence >= self.timings.peer_silence);
            let line = self.daemon()?.talks.get(&node).map(|talk| talk.line);
            match line {
                None if silence.is_none() => self.begin_session(node)?,
                Some(line)
                    if is_deaf || Some(line.life) != life || self.wires.broken.remove(&line.serial) =>
                {
                    self.daemon()?.talks.remove(&node);
                    self.daemon()?.burn(&MailboxId::Session(node));
                }
                _ => {}
            }
        }
        Ok(())
    }

    pub(super) fn session_reads(&mut self, node: NodeId, letter: SimMessage) -> SimResult {
        let Some(talk) = self.daemon()?.talks.get_mut(&node) else { return Ok(()) };
        match letter {
            SimMessage::Opened(Ok(inventory)) => {
                talk.session = Some(Session::open(node, talk.term, &inventory));
                self.daemon()?.post(MailboxId::Leader, SimMessage::Fetched(node, PrefetchReport::new()));
                self.speak(node)
            }
            SimMessage::Opened(Err(_)) | SimMessage::CaughtUp(Err(_)) => {
                self.session_ends(node);
                Ok(())
            }
            SimMessage::Changed => self.speak(node),
            SimMessage::Answered(acks) => {
                let term = talk.term;
                match talk.session.as_mut().is_some_and(|session| session.answered(&acks)) {
                    true => self.tell_agent(node, SimMessage::AllSaid { term }),
                    false => self.speak(node),
                }
            }
            SimMessage::CaughtUp(Ok(())) => {
                talk.session.iter_mut().for_each(Session::caught_up);
                self.speak(node)
            }
            SimMessage::Said(NodeEvent::Images(images)) => {
                self.daemon()?.post(MailboxId::Leader, SimMessage::Fetched(node, images));
                Ok(())
            }
            SimMessage::Said(NodeEvent::Statuses(batch)) => {
                let serial = talk.line.serial;
                let Some(session) = &mut talk.session else { return Ok(()) };
                let command = session.reported(&batch);
                if self.daemon()?.leaves {
                    self.note_last_words(batch.sequence)?;
                    return self.speak(node);
                }
                let by = Proposer::Session { node, serial, sequence: Some(batch.sequence) };
                self.propose(command, by)?;
                self.speak(node)
            }
            SimMessage::Written { sequence, result } => {
                if result.is_err() {
                    self.session_ends(node);
                } else if let Some(sequence) = sequence {
                    return self.tell_agent(node, SimMessage::Acknowledged { sequence });
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn speak(&mut self, node: NodeId) -> SimResult {
        let agreed = self.agreed()?;
        let is_silent = self.without_runtime(self.timings.runtime_silence).contains(&node);
        let daemon = self.daemon()?;
        let Some(talk) = daemon.talks.get_mut(&node) else { return Ok(()) };
        let Some(session) = &mut talk.session else { return Ok(()) };
        session.set_runtime_silent(is_silent);
        let fetches = daemon.leader.as_ref().and_then(|leader| leader.fetching.asked.get(&node));
        let fetches = fetches.cloned().unwrap_or_default();
        let SessionRound { orders, command } = session.next_round(&agreed, &fetches);
        let serial = talk.line.serial;
        if let Some(orders) = orders {
            self.tell_agent(node, SimMessage::Orders { serial, orders: orders.into(), acks: vec![] })?;
        }
        match command {
            Some(command) if !self.daemon()?.leaves => {
                self.propose(command, Proposer::Session { node, serial, sequence: None })
            }
            _ => Ok(()),
        }
    }
}
