//! The node's agent: orders in, statuses out, one actor for each alloc.

use std::collections::{BTreeMap, BTreeSet};

use mill_alloc::Input;
use mill_control::dispatch::{NodeEvent, Order};
use mill_control::node::{AgentCore, Effect, StartAlloc};
use mill_model::AllocId;

use super::alloc::Actor;
use super::{Due, MailboxId, SimMessage, Waiter};
use crate::world::log::note;
use crate::world::wire::Line;
use crate::world::{Event, SimResult, World, broken};

pub(crate) struct Agent {
    pub(crate) node: AgentCore,
    pub(crate) actors: BTreeMap<AllocId, Actor>,
    /// Start data of each actor, also used for a restart.
    pub(crate) begun: BTreeMap<AllocId, StartAlloc>,
    /// The session that batches go to.
    session: Option<Line>,
}

impl Agent {
    pub(crate) const fn new(node: AgentCore) -> Self {
        Self { node, actors: BTreeMap::new(), begun: BTreeMap::new(), session: None }
    }
}

impl World {
    /// Begins what was here before this daemon.
    pub(super) fn restore_allocs(&mut self) -> SimResult {
        for (alloc, kept) in self.here.records.clone() {
            let record = match kept.read() {
                Some(Ok(record)) => record,
                Some(Err(error)) => return broken(format!("a record can't be read: {error}")),
                None => {
                    note!(self, "the record of {alloc} is damaged and left out");
                    self.lose_memory_of(&alloc);
                    continue;
                }
            };
            let (effect, ports) = self.daemon()?.agent.node.restore(&record, "");
            if let Err(clashes) = ports {
                return broken(format!("ports of two records clash: {clashes}"));
            }
            self.carry_out_of_node(effect)?;
        }
        self.sweep_later();
        Ok(())
    }

    fn sweep_later(&mut self) {
        let every = u64::try_from(self.timings.collect_every.as_millis()).unwrap_or(60_000);
        self.due_in(every, Due::Letter(MailboxId::Agent, SimMessage::Sweep));
    }

    pub(super) fn agent_reads(&mut self, letter: SimMessage) -> SimResult {
        let now = self.wall();
        let daemon = self.daemon()?;
        let node = &mut daemon.agent.node;
        match letter {
            SimMessage::Open { term, line } => {
                let opened = node.open(term);
                if opened.is_ok() {
                    daemon.agent.session = Some(line);
                }
                self.answer_leader(line, SimMessage::Opened(opened))?;
            }
            SimMessage::AllSaid { term } => {
                let Some(line) = daemon.agent.session else { return Ok(()) };
                let (answer, effects) = match node.caught_up(term) {
                    Ok(effects) => (Ok(()), effects),
                    Err(refusal) => (Err(refusal), vec![]),
                };
                self.answer_leader(line, SimMessage::CaughtUp(answer))?;
                self.carry_out_of_node(effects)?;
            }
            SimMessage::Orders { serial, mut orders, mut acks } => {
                let mut effects = vec![];
                if let Some(order) = orders.pop_front() {
                    let word = word(&order);
                    let (ack, follow) = node.order(order, &BTreeSet::new(), now);
                    effects = follow;
                    note!(self, "order {word}: {ack:?}");
                    acks.push(ack);
                }
                if orders.is_empty() {
                    self.tell_leader(serial, SimMessage::Answered(acks))?;
                } else {
                    self.daemon()?.post(MailboxId::Agent, SimMessage::Orders { serial, orders, acks });
                }
                self.carry_out_of_node(effects)?;
            }
            SimMessage::Acknowledged { sequence } => node.acknowledged(sequence),
            SimMessage::Unacknowledged { sequence } => node.batch_lost(sequence),
            SimMessage::Woke(alloc, record) => {
                let effects = node.alloc_started(&alloc, record);
                self.carry_out_of_node(effects)?;
            }
            SimMessage::Told(status) => node.reported(status),
            SimMessage::Came { errand, result } => {
                let effect = node.fetched(errand, result);
                self.carry_out_of_node(effect)?;
            }
            SimMessage::FetchAgain { errand } => {
                let effect = node.fetch_again(errand);
                self.carry_out_of_node(effect)?;
            }
            SimMessage::Over(alloc) => {
                daemon.agent.actors.remove(&alloc);
                daemon.burn(&MailboxId::Alloc(alloc));
                return Ok(());
            }
            SimMessage::Sweep => return self.sweep(),
            SimMessage::Swept { containers, records, scratch } => {
                return self.swept(&containers, records, scratch);
            }
            _ => return Ok(()),
        }
        self.send_images()?;
        self.send_batch()
    }

    /// Sends image news to the leader's session. News that no session received is sent to the next one.
    fn send_images(&mut self) -> SimResult {
        let daemon = self.daemon()?;
        let Some(images) = daemon.agent.node.fetch_news() else { return Ok(()) };
        match daemon.agent.session {
            Some(Line { serial, .. }) => {
                self.tell_leader(serial, SimMessage::Said(NodeEvent::Images(images)))
            }
            None => Ok(()),
        }
    }

    /// Says something to a leader's session. One in this daemon reads it also if another has begun meanwhile.
    fn answer_leader(&mut self, line: Line, letter: SimMessage) -> SimResult {
        let here = self.here.id;
        if line.leader == here {
            self.daemon()?.post(MailboxId::Session(here), letter);
        } else {
            self.say(line.leader, line, MailboxId::Session(here), letter);
        }
        Ok(())
    }

    /// Says something to the session of this number, if it is still the one that this node hears.
    fn tell_leader(&mut self, serial: u64, letter: SimMessage) -> SimResult {
        let here = self.here.id;
        let daemon = self.daemon()?;
        let Some(line) = daemon.agent.session.filter(|line| line.serial == serial) else { return Ok(()) };
        if line.leader != here || daemon.talks.get(&here).is_some_and(|talk| talk.line == line) {
            return self.answer_leader(line, letter);
        }
        Ok(())
    }

    fn send_batch(&mut self) -> SimResult {
        let daemon = self.daemon()?;
        let Some(Line { serial, .. }) = daemon.agent.session else { return Ok(()) };
        let Some(batch) = daemon.agent.node.batch() else { return Ok(()) };
        let sequence = batch.sequence;
        self.tell_leader(serial, SimMessage::Said(NodeEvent::Statuses(batch)))?;
        let patience = u64::try_from(self.timings.ask_deadline.as_millis()).unwrap_or(5000);
        self.due_in(patience, Due::Letter(MailboxId::Agent, SimMessage::Unacknowledged { sequence }));
        Ok(())
    }

    fn carry_out_of_node(&mut self, effects: impl IntoIterator<Item = Effect>) -> SimResult {
        for effect in effects {
            self.spark()?;
            let daemon = self.daemon()?;
            let mut tell = |alloc, input| {
                // One that is away asks for what it missed when it is back.
                if daemon.agent.actors.contains_key(&alloc) {
                    daemon.post(MailboxId::Alloc(alloc), SimMessage::Input { task: None, input });
                }
            };
            match effect {
                Effect::Retry { alloc } => tell(alloc, Input::Retry),
                Effect::SetGrace { alloc, grace } => tell(alloc, Input::SetGrace(grace)),
                Effect::Stop { alloc } => tell(alloc, Input::Stop),
                Effect::Heard { alloc, heard } => tell(alloc, Input::Heard(heard)),
                Effect::Begin(begin) => {
                    let alloc = begin.assignment.alloc.clone();
                    daemon.agent.begun.insert(alloc.clone(), begin);
                    self.begin_actor(&alloc)?;
                }
                Effect::Forget { alloc } => {
                    daemon.agent.actors.remove(&alloc);
                    daemon.agent.begun.remove(&alloc);
                    daemon.burn(&MailboxId::Alloc(alloc.clone()));
                    note!(self, "{alloc} is forgotten");
                    self.spark()?;
                    self.drop_record(&alloc);
                }
                Effect::Fetch { errand, image } => {
                    note!(self, "the node fetches {image}");
                    let Some(digest) = image.digest else { return broken("an image isn't pinned") };
                    self.wait_for_image(digest, Waiter::Agent { errand })?;
                }
                Effect::FetchLater { errand, failures } => {
                    let pause = self.timings.restart_delay(failures).as_millis();
                    let again = Due::Letter(MailboxId::Agent, SimMessage::FetchAgain { errand });
                    self.due_in(u64::try_from(pause).unwrap_or(1000), again);
                }
                // What comes of it isn't heard.
                Effect::LetGo { .. } => {}
                Effect::Collect => return self.sweep(),
            }
        }
        Ok(())
    }

    /// Looks what there is; what of it is too much is decided a moment later.
    fn sweep(&mut self) -> SimResult {
        let away = self.here.runtime.is_away(self.now);
        let containers = if away { vec![] } else { self.here.runtime.containers.keys().cloned().collect() };
        let (records, scratch) = (
            self.here.records.keys().cloned().collect(),
            self.here.runtime.scratch.iter().cloned().collect(),
        );
        if let Some(used) = self.daemon()?.agent.node.images() {
            self.collect_images(&used)?;
        }
        let pause = self.dice.below(200);
        self.due_in(pause, Due::Letter(MailboxId::Agent, SimMessage::Swept { containers, records, scratch }));
        self.sweep_later();
        Ok(())
    }

    fn collect_images(&mut self, used: &BTreeSet<mill_model::Digest>) -> SimResult {
        // Images that no pull waits for and no container uses are collected now and then. Another actor decides how
        // long they are kept.
        if self.wild && !self.dice.percent(20) {
            return Ok(());
        }
        let waited: BTreeSet<_> = self.daemon()?.pulls.keys().cloned().collect();
        let running: Vec<_> = self
            .here
            .runtime
            .running()
            // One whose record was damaged is a leftover that the next sweep removes.
            .filter(|(_, container)| container.known && !container.unrecorded)
            .filter_map(|(name, container)| {
                Some((name, container.assignment.container.image.digest.as_ref()?))
            })
            .collect();
        if let Some((name, _)) = running.iter().find(|(_, digest)| !used.contains(*digest)) {
            return broken(format!("the image of {}.{} counts as unused while it runs", name.0, name.1));
        }
        self.here.runtime.images.retain(|digest| used.contains(digest) || waited.contains(digest));
        Ok(())
    }

    fn swept(
        &mut self,
        containers: &[crate::environment::Name],
        records: Vec<AllocId>,
        scratch: Vec<AllocId>,
    ) -> SimResult {
        let node = &self.daemon()?.agent.node;
        let (containers, records) = (node.leftovers(containers), node.unknown(records));
        let scratch = node.unknown(scratch);
        for name in containers {
            self.spark()?;
            if !self.call_fails() {
                note!(self, "{}.{} belongs to nothing", name.0, name.1);
                self.judge_sweep_of(&name)?;
                self.judge_end_of(&name)?;
                self.remove_container(&name);
            }
        }
        for alloc in scratch {
            self.spark()?;
            self.here.runtime.scratch.remove(&alloc);
        }
        for alloc in records {
            self.spark()?;
            self.drop_record(&alloc);
        }
        Ok(())
    }

    /// An alloc's actor panics; its supervisor begins it again.
    pub(crate) fn actor_crashes(&mut self) {
        let Some(daemon) = &mut self.here.daemon else { return };
        let allocs: Vec<AllocId> = daemon.agent.actors.keys().cloned().collect();
        let Some(alloc) = self.dice.pick(&allocs).cloned() else { return };
        daemon.agent.actors.remove(&alloc);
        daemon.burn(&MailboxId::Alloc(alloc.clone()));
        note!(self, "the actor of {alloc} crashes");
        self.tally.actor_crashes += 1;
        self.abandon(|event| event.alloc == alloc, true);
        let life = self.here.life;
        self.at(50, Event::Due(life, Due::ActorAgain(alloc)));
    }
}

const fn word(order: &Order) -> &'static str {
    match order {
        Order::Run { .. } => "Run",
        Order::Stop { .. } => "Stop",
        Order::Retry { .. } => "Retry",
        Order::Forget { .. } => "Forget",
        Order::Fetch { .. } => "Fetch",
    }
}
