//! One alloc's actor: gives its life what happened, does what it says, in its order.

use std::collections::BTreeMap;
use std::sync::Arc;

use mill_alloc::{
    AllocStateMachine, CheckFailure, ContainerState, Effect, EffectQueue, Exit, FoundContainer, Input,
    Kind as Purpose, PortConflict, ProbeTarget,
};
use mill_model::{AllocId, Digest, Failure, Incarnation, Phase};

use super::ops::{Key, Launching};
use super::{Due, MailboxId, SimMessage, Waiter};
use crate::environment::{FakeRecord, Kind, Name, Runtime, State};
use crate::world::log::note;
use crate::world::{Halt, SimResult, World, broken};

/// An alloc's actor.
pub(crate) struct Actor {
    pub(crate) life: AllocStateMachine,
    /// True if the runtime was asked for the alloc's containers. An alloc without a record first waits for its
    /// reported state.
    looked: bool,
    /// Running tasks of the actor, one of each kind at a time. The answer of an earlier task is ignored.
    pub(crate) tasks: BTreeMap<Key, u64>,
    /// A task's start that waits for the word.
    pub(super) launching: Option<Launching>,
    pub(crate) watched: Option<Incarnation>,
}

impl World {
    /// Begins an alloc's actor, from its record if there is one.
    pub(super) fn begin_actor(&mut self, alloc: &AllocId) -> SimResult {
        self.spark()?;
        let (now, timings) = (self.wall(), Arc::clone(&self.timings));
        let kept = self.here.records.get(alloc).cloned();
        let agent = &mut self.daemon()?.agent;
        let Some(begin) = agent.begun.get(alloc).cloned() else { return Ok(()) };
        let (life, is_recorded) = match kept.as_ref().and_then(FakeRecord::read) {
            Some(Ok(record)) => (AllocStateMachine::restore(record, timings, now), true),
            Some(Err(error)) => return broken(format!("a record can't be read: {error}")),
            None => {
                let life = AllocStateMachine::new(begin.assignment, begin.ports, begin.heard, timings, now);
                let life = life.with_loopback(begin.loopback);
                (if kept.is_some() { life.with_unread_record() } else { life }, false)
            }
        };
        let record = is_recorded.then(|| life.status().clone());
        let actor =
            Actor { life, looked: is_recorded, tasks: BTreeMap::new(), launching: None, watched: None };
        agent.actors.insert(alloc.clone(), actor);
        if is_recorded {
            self.look_for(alloc)?;
        } else if kept.is_some() {
            self.lose_memory_of(alloc);
        }
        self.daemon()?.post(MailboxId::Agent, SimMessage::Woke(alloc.clone(), record));
        Ok(())
    }

    /// A record is damaged: what runs of its alloc is replaced.
    pub(super) fn lose_memory_of(&mut self, alloc: &AllocId) {
        let truth = self.truth.as_ref().and_then(|(_, cluster)| cluster.allocs.get(alloc));
        let heard = truth.map(|alloc| alloc.status.incarnation).unwrap_or_default();
        let Runtime { containers, names, .. } = &mut self.here.runtime;
        // A number that was never reported, and of which no container is left, may be given again.
        names.retain(|name| name.0 != *alloc || name.1 <= heard || containers.contains_key(name));
        let mine = containers.iter_mut().filter(|((of, _), _)| of == alloc);
        mine.for_each(|(_, container)| container.unrecorded = true);
    }

    fn look_for(&mut self, alloc: &AllocId) -> SimResult {
        let task = self.task(alloc, Key::Look)?;
        let pause = self.dice.between(1, 40);
        self.due_in(pause, Due::Looked { alloc: alloc.clone(), task });
        Ok(())
    }

    /// A new task of this kind, in place of an earlier one.
    pub(super) fn task(&mut self, alloc: &AllocId, key: Key) -> SimResult<u64> {
        let task = self.number();
        if let Some(actor) = self.daemon()?.agent.actors.get_mut(alloc) {
            actor.tasks.insert(key, task);
        }
        Ok(task)
    }

    /// Returns true if the actor still waits for this task.
    pub(super) fn is_wanted(&self, alloc: &AllocId, key: Key, task: u64) -> bool {
        let actor = self.here.daemon.as_ref().and_then(|daemon| daemon.agent.actors.get(alloc));
        actor.is_some_and(|actor| actor.tasks.get(&key) == Some(&task))
    }

    pub(super) fn looked(&mut self, alloc: &AllocId, task: u64) -> SimResult {
        if !self.is_wanted(alloc, Key::Look, task) {
            return Ok(());
        }
        if self.here.runtime.is_away(self.now) {
            let pause = self.dice.between(50, 1000);
            self.due_in(pause, Due::Looked { alloc: alloc.clone(), task });
            let failure = Failure::Runtime { detail: "the runtime is away".to_owned() };
            self.daemon()?.post(
                MailboxId::Alloc(alloc.clone()),
                SimMessage::Input { task: None, input: Input::Unseen { failure } },
            );
            return Ok(());
        }
        let mine = self.here.runtime.containers.iter_mut().filter(|((of, _), _)| of == alloc);
        let found = mine.map(|((_, incarnation), container)| {
            // Listing a container resumes it.
            container.is_paused = false;
            let state = match container.state {
                State::Created => ContainerState::Created,
                State::Running => ContainerState::Running,
                State::Ended { exit, at } => ContainerState::Ended { exit, at },
            };
            FoundContainer { incarnation: *incarnation, state }
        });
        let input = Input::Resume { found: found.collect() };
        self.daemon()?.post(
            MailboxId::Alloc(alloc.clone()),
            SimMessage::Input { task: Some((Key::Look, task)), input },
        );
        Ok(())
    }

    pub(super) fn alloc_reads(&mut self, alloc: &AllocId, letter: SimMessage) -> SimResult {
        let SimMessage::Input { task, input } = letter else { return Ok(()) };
        if let Some((key, task)) = task {
            if !self.is_wanted(alloc, key, task) {
                return Ok(());
            }
            if let Some(actor) = self.daemon()?.agent.actors.get_mut(alloc) {
                actor.tasks.remove(&key);
            }
        }
        self.learn(alloc, &input)?;
        let made = if let Input::Made { incarnation } = input { Some(incarnation) } else { None };
        let heard = matches!(input, Input::Heard(_));
        let mut next = Some(input);
        while let Some(input) = next.take() {
            note!(self, "{alloc} learns {input:?}");
            let now = self.wall();
            let Some(actor) = self.daemon()?.agent.actors.get_mut(alloc) else { return Ok(()) };
            let effects = actor.life.step(now, input);
            next = self.run_effects(alloc, effects)?;
        }
        if let Some(incarnation) = made {
            // The start was not approved.
            let unwanted = Failure::Runtime { detail: "the alloc is no longer needed".to_owned() };
            self.launch(alloc, incarnation, Some(unwanted))?;
        }
        let actor = self.daemon()?.agent.actors.get_mut(alloc);
        if let Some(actor) = actor.filter(|actor| heard && !actor.looked) {
            actor.looked = true;
            self.look_for(alloc)?;
        }
        let daemon = self.daemon()?;
        if daemon.agent.actors.get(alloc).is_some_and(|actor| actor.life.is_over()) {
            daemon.post(MailboxId::Agent, SimMessage::Over(alloc.clone()));
        }
        Ok(())
    }

    /// Mill knows of a container that it runs, or that it is well.
    fn learn(&mut self, alloc: &AllocId, input: &Input) -> SimResult {
        if let Input::Checked { incarnation, result: Ok(_) } = input
            && let Some(container) = self.here.runtime.containers.get_mut(&(alloc.clone(), *incarnation))
        {
            container.failed_in_row = 0;
        }
        let Some(actor) = self.daemon()?.agent.actors.get(alloc) else { return Ok(()) };
        let current = actor.life.status().incarnation;
        // A container of a start that counts as failed is no container that Mill has. A task whose start has failed is
        // over, and stops.
        let phase = actor.life.status().phase;
        if matches!(phase, Phase::Pending | Phase::Pulling | Phase::Waiting | Phase::Stopping) {
            return Ok(());
        }
        let knows = match input {
            Input::Started { incarnation } => *incarnation == current,
            Input::Resume { found } => found
                .iter()
                .any(|found| found.incarnation == current && found.state == ContainerState::Running),
            _ => false,
        };
        if let Some(container) =
            self.here.runtime.containers.get_mut(&(alloc.clone(), current)).filter(|_| knows)
        {
            container.known |= container.is_running();
            if container.known && matches!(container.assignment.kind, Purpose::Task { .. }) {
                self.here.runtime.ran.insert(alloc.clone());
            }
        }
        Ok(())
    }

    fn run_effects(&mut self, alloc: &AllocId, effects: Vec<Effect>) -> SimResult<Option<Input>> {
        let mut effects = EffectQueue::new(effects);
        while let Some(effect) = effects.pop() {
            self.spark()?;
            match effect {
                Effect::Persist(record) => effects.persisted(self.keep(alloc, &record)?.map_or(Ok(()), Err)),
                Effect::Start { incarnation } => self.start(alloc, incarnation)?,
                Effect::Launch { incarnation } => {
                    self.launch(alloc, incarnation, effects.may_launch().err())?;
                }
                Effect::Pull { incarnation } => self.pull(alloc, incarnation)?,
                Effect::Watch { incarnation } => self.watch(alloc, incarnation)?,
                Effect::PreStop { incarnation } => {
                    self.tally.pre_stops += 1;
                    let letter = SimMessage::Input {
                        task: None,
                        input: Input::PreStopEnded { incarnation, failure: None },
                    };
                    let pause = self.dice.between(1, 3000);
                    self.due_in(pause, Due::Letter(MailboxId::Alloc(alloc.clone()), letter));
                }
                Effect::Signal { incarnation } => self.signal(alloc, incarnation, false)?,
                Effect::Kill { incarnation } => self.signal(alloc, incarnation, true)?,
                Effect::Remove { incarnation } => self.remove(alloc, incarnation)?,
                Effect::Clear => self.clear(alloc)?,
                Effect::Check { incarnation, check } => {
                    let task = self.task(alloc, Key::Check)?;
                    let runs = check.what == ProbeTarget::Runs;
                    let slow = self.wild && self.dice.percent(3);
                    let pause = if slow { 2000 } else { self.dice.between(1, 30) };
                    self.due_in(pause, Due::Checked { alloc: alloc.clone(), task, incarnation, runs });
                }
                Effect::LimitCpu { .. } => {}
                Effect::Locate { incarnation } => {
                    let input = Input::Located { incarnation, seen: vec![] };
                    let letter = SimMessage::Input { task: None, input };
                    self.due_in(5, Due::Letter(MailboxId::Alloc(alloc.clone()), letter));
                }
                Effect::SetTimer { timer, after } => {
                    let key = Key::Timer(timer.kind);
                    let task = self.task(alloc, key)?;
                    let letter = SimMessage::Input { task: Some((key, task)), input: Input::Fired(timer) };
                    let after = u64::try_from(after.as_millis()).unwrap_or(u64::MAX);
                    self.due_in(after, Due::Letter(MailboxId::Alloc(alloc.clone()), letter));
                }
                Effect::Report(status) => {
                    note!(
                        self,
                        "{alloc} is {} as .{} (r{})",
                        status.phase,
                        status.incarnation,
                        status.revision
                    );
                    self.daemon()?.post(MailboxId::Agent, SimMessage::Told(status));
                }
            }
        }
        Ok(effects.finish())
    }

    fn pull(&mut self, alloc: &AllocId, incarnation: Incarnation) -> SimResult {
        let task = self.task(alloc, Key::Pull)?;
        let daemon = self.daemon()?;
        let Some(actor) = daemon.agent.actors.get(alloc) else { return Ok(()) };
        let assignment = Arc::clone(actor.life.assignment());
        let Some(digest) = assignment.container.image.digest.clone() else {
            return broken("an image isn't pinned");
        };
        self.wait_for_image(digest, Waiter::Alloc { alloc: alloc.clone(), task, incarnation })
    }

    /// Each image is pulled once, however many wait for it.
    pub(super) fn wait_for_image(&mut self, digest: Digest, waiter: Waiter) -> SimResult {
        let daemon = self.daemon()?;
        let under_way = daemon.pulls.contains_key(&digest);
        daemon.pulls.entry(digest.clone()).or_default().push(waiter);
        if !under_way {
            let pause = match self.here.runtime.images.contains(&digest) {
                true => self.dice.between(1, 5),
                false => self.dice.between(10, 4000),
            };
            self.due_in(pause, Due::Pulled(digest));
        }
        Ok(())
    }

    pub(super) fn pulled(&mut self, digest: &Digest) -> SimResult {
        let kind = self.kinds.get(digest).copied();
        let detail = "by chance".to_owned();
        let failure = match kind {
            Some(Kind::NoImage) => Some(Failure::NoSuchImage { detail }),
            Some(Kind::PullFails) => Some(Failure::PullFailed { detail }),
            _ if self.here.runtime.images.contains(digest) => None,
            _ => self.call_fails().then_some(Failure::PullFailed { detail }),
        };
        if failure.is_none() {
            self.here.runtime.images.insert(digest.clone());
        }
        let daemon = self.daemon()?;
        for waiter in daemon.pulls.remove(digest).unwrap_or_default() {
            let (alloc, task, incarnation) = match waiter {
                Waiter::Alloc { alloc, task, incarnation } => (alloc, task, incarnation),
                Waiter::Agent { errand } => {
                    let result = failure.clone().map_or(Ok(()), Err);
                    daemon.post(MailboxId::Agent, SimMessage::Came { errand, result });
                    continue;
                }
            };
            let input = match failure.clone() {
                None => Input::Pulled { incarnation },
                Some(failure) => Input::PullFailed { incarnation, failure },
            };
            if daemon.agent.actors.contains_key(&alloc) {
                daemon.post(
                    MailboxId::Alloc(alloc),
                    SimMessage::Input { task: Some((Key::Pull, task)), input },
                );
            }
        }
        Ok(())
    }

    fn watch(&mut self, alloc: &AllocId, incarnation: Incarnation) -> SimResult {
        self.task(alloc, Key::Watch)?;
        if let Some(actor) = self.daemon()?.agent.actors.get_mut(alloc) {
            actor.watched = Some(incarnation);
        }
        self.tell_watcher(&(alloc.clone(), incarnation));
        Ok(())
    }

    /// Tells who waits for a container's end, if it has ended.
    pub(crate) fn tell_watcher(&mut self, name: &Name) {
        let Some(daemon) = &self.here.daemon else { return };
        let Some(actor) = daemon.agent.actors.get(&name.0).filter(|actor| actor.watched == Some(name.1))
        else {
            return;
        };
        let Some(task) = actor.tasks.get(&Key::Watch).copied() else { return };
        let (exit, at) = match self.here.runtime.containers.get(name).map(|container| container.state) {
            Some(State::Running) => return,
            Some(State::Ended { exit, at }) => (exit, at),
            Some(State::Created) | None => (Exit::Vanished, self.wall()),
        };
        let input = Input::Ended { incarnation: name.1, exit, clash: None, at };
        let letter = SimMessage::Input { task: Some((Key::Watch, task)), input };
        let back = self.here.runtime.away_until.0.saturating_sub(self.now.0);
        let pause = back + self.dice.below(40);
        self.due_in(pause, Due::Letter(MailboxId::Alloc(name.0.clone()), letter));
    }

    pub(super) fn checked(
        &mut self,
        alloc: &AllocId,
        task: u64,
        (incarnation, runs): (Incarnation, bool),
    ) -> SimResult {
        if !self.is_wanted(alloc, Key::Check, task) {
            return Ok(());
        }
        let away = self.here.runtime.is_away(self.now);
        let now = self.now;
        let container = self.here.runtime.containers.get_mut(&(alloc.clone(), incarnation));
        let container = container.filter(|container| container.is_running());
        let well = container.as_ref().is_some_and(|container| match runs {
            true => !away,
            false => container.program.is_well(now),
        });
        let mut clash = None;
        if let Some(container) = container.filter(|_| !runs) {
            container.failed_in_row = container.failed_in_row.saturating_add(u32::from(!well));
            container.clashed = container.kind == Kind::Clashes;
            clash = container.clashed.then(|| PortConflict { port: 80, holder: "nginx (pid 1)".to_owned() });
        }
        let result = if well { Ok(None) } else { Err(CheckFailure { seen: "refused".to_owned(), clash }) };
        let input = Input::Checked { incarnation, result };
        let letter = SimMessage::Input { task: Some((Key::Check, task)), input };
        self.daemon()?.post(MailboxId::Alloc(alloc.clone()), letter);
        Ok(())
    }

    /// Returns the assignment of an active alloc.
    pub(super) fn assigned(&mut self, alloc: &AllocId) -> SimResult<Arc<mill_alloc::Assignment>> {
        match self.daemon()?.agent.actors.get(alloc) {
            Some(actor) => Ok(Arc::clone(actor.life.assignment())),
            None => Err(Halt::Broken(format!("{alloc} has no actor and acts"))),
        }
    }
}
