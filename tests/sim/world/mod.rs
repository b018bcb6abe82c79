//! A user, a clock, and one machine or a cluster of them.

mod affinity;
mod clients;
pub(crate) mod data;
pub(crate) mod end;
pub(crate) mod faults;
pub(crate) mod log;
pub(crate) mod machine;
pub(crate) mod mirrors;
mod missing_data;
mod outages;
mod reverts;
pub(crate) mod rules;
mod standbys;
pub(crate) mod tally;
mod verdicts;
pub(crate) mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mill_alloc::Exit;
use mill_drivers_storage::disk::Crash;
use mill_fsm::Cluster;
use mill_model::{AllocId, DeployId, Digest, Incarnation, NodeId, ProjectName, Timestamp, Timings};

use crate::daemon::ops::{Op, OpEvent};
use crate::daemon::volumes::CloudRequest;
use crate::daemon::{Due, MailboxId, SimMessage};
use crate::environment::database::has_database;
use crate::environment::user::User;
use crate::environment::{Kind, Name, Space, State};
use crate::rng::SeededRng;
use data::VolumeWorld;
use end::Calmness;
use log::{Log, note};
use machine::{FIRST, Machine};
use mirrors::Operator;
use tally::Tally;
use wire::{InFlightMessage, Line, Wires};

pub(crate) const START: Timestamp = Timestamp(1_700_000_000_000);

/// Reason for which a step stopped early.
#[derive(Debug)]
pub(crate) enum Halt {
    /// The daemon is dead.
    Died,
    /// A rule is broken.
    Broken(String),
}

pub(crate) type SimResult<T = ()> = Result<T, Halt>;

/// Returns the error of a broken rule.
pub(crate) fn broken<T>(what: impl Into<String>) -> SimResult<T> {
    Err(Halt::Broken(what.into()))
}

/// Something whose time comes.
#[derive(Debug)]
pub(crate) enum Event {
    /// The daemon is started.
    Boot,
    /// A stalled daemon runs again.
    Resume,
    /// The user does something.
    User,
    /// The user does something with the volumes of a database.
    DatabaseUser,
    /// The machine's detached volumes are back.
    DataReturns,
    /// The containers write to their volumes.
    Write,
    /// The devices of all mirrors take a step.
    Devices,
    /// The operator of a mirrored project looks at the cluster, and may act.
    Operator,
    /// The fault of the operator's round strikes.
    Strike,
    /// A request reaches the provider.
    Cloud(CloudRequest),
    /// Something goes wrong.
    Fault,
    /// From now on nothing goes wrong any more.
    Calm,
    /// Is all as it should be?
    Look,
    /// All voters but the one on this machine go for good.
    MajorityGoes,
    /// A program ends, by itself or because it was told to.
    Exit { name: Name, exit: Exit, told: bool },
    /// A container's lease expires, unless it was renewed.
    Expiry(Name),
    /// Something within the daemon of this life.
    Due(u64, Due),
    /// A call of the runtime takes effect, if its caller still wants it.
    Op(OpEvent),
    /// One that was under way when its caller died.
    Late(Op),
    /// The disk has room again.
    Space,
    /// The machine is heard again.
    Heard,
    /// The leader on this machine begins its session with the given node again.
    Insists(NodeId),
    /// A message from another machine arrives.
    Arrives(NodeId, InFlightMessage),
    /// A message of a conversation arrives for one of the machine's mailboxes.
    Said(NodeId, Line, MailboxId, SimMessage),
}

#[derive(Debug, Clone)]
pub(crate) struct FaultRates {
    pub(crate) wild_for: Duration,
    /// Milliseconds between two troubles, at most.
    pub(crate) trouble_every: u64,
    /// Milliseconds between two deeds of the user, at most.
    pub(crate) deed_every: u64,
    /// Calls of the runtime that fail, in a hundred.
    pub(crate) calls_fail: u64,
    /// Records that can't be written, in a thousand.
    pub(crate) records_fail: u64,
    /// Deaths of the daemon after which a bit of its log is wrong, in a hundred.
    pub(crate) log_rots: u64,
    /// Deaths of the daemon after which one of its records is damaged, in a hundred.
    pub(crate) records_rot: u64,
    /// Starts of the daemon after which no leader speaks to the node for a while, in a hundred.
    pub(crate) leader_is_late: u64,
    /// Messages of the log between machines that get lost, in a hundred.
    pub(crate) messages_lost: u64,
}

pub(crate) struct World {
    /// By the clock that never jumps.
    pub(crate) now: Timestamp,
    pub(crate) dice: SeededRng,
    pub(crate) log: Log,
    pub(crate) timings: Arc<Timings>,
    /// The silence after which the leader counts a node as down.
    pub(crate) node_timeout: Duration,
    /// The log level of the cluster.
    pub(crate) level: u32,
    pub(crate) weather: FaultRates,
    pub(crate) wild: bool,
    queue: BTreeMap<(Timestamp, u64), (NodeId, Event)>,
    drawn: u64,
    /// The machine on which something happens now.
    pub(crate) here: Machine,
    others: BTreeMap<NodeId, Machine>,
    /// Number of machines ever created. If it is 1, the first machine is alone.
    born: u64,
    pub(crate) wires: Wires,
    pub(crate) user: User,
    /// Present in a run with mirrors, where it replaces the user and the random faults.
    pub(crate) operator: Option<Operator>,
    pub(crate) volumes: VolumeWorld,
    /// Kind of the program in each image.
    pub(crate) kinds: BTreeMap<Digest, Kind>,
    /// The state that was published last, and its index.
    pub(crate) truth: Option<(u64, Cluster)>,
    /// Fingerprint of the entry applied at each log index.
    history: BTreeMap<u64, u64>,
    /// Deploys that the user was told are begun.
    pub(crate) acked: BTreeMap<DeployId, ProjectName>,
    pub(crate) seen: BTreeMap<AllocId, (Incarnation, bool)>,
    pub(crate) calmness: Calmness,
    /// Lost stop-first replicas without a lease that a leader has ended. They may run beside their successors.
    pub(crate) given_up_replicas: BTreeSet<AllocId>,
    pub(crate) tally: Tally,
    pub(crate) done: bool,
}

impl World {
    /// So many machines, the first of which makes the cluster.
    pub(crate) fn new(seed: u64, machines: u64, log: Log) -> Self {
        let mut dice = SeededRng::new(seed);
        let mut weather = FaultRates::draw(&mut dice);
        let mut timings = faults::timings(&mut dice);
        let user = User::new(seed, &mut dice);
        let here = Machine::new(FIRST, &mut dice);
        let others: BTreeMap<NodeId, Machine> =
            (2..=machines).map(|id| (NodeId(id), Machine::new(NodeId(id), &mut dice))).collect();
        if machines > 1 {
            weather.between_machines(&mut dice);
            timings.raft_tick = Duration::from_secs(1);
        }
        let timings = Arc::new(timings);
        let mut world = Self {
            now: START,
            log,
            node_timeout: timings.boot_grace,
            timings,
            level: mill_fsm::level::LEVEL,
            wild: true,
            queue: BTreeMap::new(),
            drawn: 0,
            here,
            others,
            born: machines,
            wires: Wires::default(),
            user,
            operator: None,
            volumes: VolumeWorld::default(),
            kinds: BTreeMap::new(),
            truth: None,
            history: BTreeMap::new(),
            acked: BTreeMap::new(),
            seen: BTreeMap::new(),
            calmness: Calmness::default(),
            given_up_replicas: BTreeSet::new(),
            tally: Tally::default(),
            done: false,
            dice,
            weather,
        };
        world.at(0, Event::Boot);
        world.at(1, Event::User);
        if has_database(seed, machines) {
            world.weather.wild_for += Duration::from_secs(60);
            world.at(1, Event::DatabaseUser);
            world.at(1, Event::Write);
        }
        let trouble = world.dice.below(world.weather.trouble_every);
        world.at(trouble, Event::Fault);
        let wild_for = u64::try_from(world.weather.wild_for.as_millis()).unwrap_or_default();
        world.at(wild_for, Event::Calm);
        for node in world.others.keys().copied().collect::<Vec<_>>() {
            let pause = world.dice.below(20_000);
            world.at_on(node, pause, Event::Boot);
        }
        world
    }

    /// Has `event` happen in so many milliseconds, on this machine.
    pub(crate) fn at(&mut self, ms: u64, event: Event) {
        self.at_on(self.here.id, ms, event);
    }

    fn at_on(&mut self, node: NodeId, ms: u64, event: Event) {
        let number = self.number();
        self.queue.insert((Timestamp(self.now.0 + ms), number), (node, event));
    }

    /// Returns the time of the machine's wall clock.
    pub(crate) const fn wall(&self) -> Timestamp {
        Timestamp(self.now.0.saturating_add_signed(self.here.skew))
    }

    /// Since this story began, by the clock that never jumps.
    pub(crate) fn up(&self) -> Duration {
        self.now.since(START)
    }

    /// A number that was never drawn before.
    pub(crate) const fn number(&mut self) -> u64 {
        self.drawn += 1;
        self.drawn
    }

    /// A step of the daemon's; perhaps its last.
    pub(crate) fn spark(&mut self) -> SimResult {
        match &mut self.here.fuse {
            Some(0) => {
                self.here.fuse = None;
                Err(Halt::Died)
            }
            Some(left) => {
                *left -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Plays to the end.
    pub(crate) fn play(&mut self) -> Result<(), String> {
        self.play_until(|world| world.done)
    }

    pub(crate) fn play_until(&mut self, is_over: impl Fn(&Self) -> bool) -> Result<(), String> {
        while !is_over(self) {
            let step = match self.step() {
                Err(Halt::Died) => self.die(Crash::Process),
                other => other,
            };
            match step {
                Ok(()) => {}
                Err(Halt::Died) => return Err("the daemon died twice at once".to_owned()),
                Err(Halt::Broken(what)) => return Err(what),
            }
        }
        Ok(())
    }

    fn step(&mut self) -> SimResult {
        if self.visit_mail() && (self.queue.is_empty() || self.dice.percent(90)) {
            return self.deliver();
        }
        let Some(((at, _), (node, event))) = self.queue.pop_first() else {
            return broken("nothing will ever happen again");
        };
        self.now = self.now.max(at);
        self.visit(node);
        // What was to happen on a machine that has left the cluster doesn't; what happens to all of them does.
        let is_everybodys = matches!(
            event,
            Event::User | Event::DatabaseUser | Event::Write | Event::Fault | Event::Calm | Event::Look
        );
        if self.here.id == node || is_everybodys { self.happen(event) } else { Ok(()) }
    }

    fn happen(&mut self, event: Event) -> SimResult {
        let Some(event) = self.unless_stalled(event) else { return Ok(()) };
        match event {
            Event::Boot if self.is_gone() => Ok(()),
            Event::Boot => {
                self.here.is_off = false;
                self.boot()
            }
            Event::Resume => {
                self.resume_daemon();
                Ok(())
            }
            Event::User => self.user_acts(),
            Event::DataReturns => {
                self.reattach_data();
                Ok(())
            }
            Event::DatabaseUser => self.database_user_acts(),
            Event::Write => self.all_write(),
            Event::Devices => {
                self.step_devices();
                Ok(())
            }
            Event::Operator => self.operate(),
            Event::Strike => self.strike(),
            Event::Cloud(request) => self.provider_answers(request),
            Event::Fault => self.trouble(),
            Event::Calm => {
                self.calm();
                Ok(())
            }
            Event::Look => self.look(),
            Event::MajorityGoes => self.majority_goes(),
            Event::Exit { name, exit, told } => {
                self.program_ends(&name, exit, told);
                Ok(())
            }
            Event::Expiry(name) => {
                self.enforce_lease(&name);
                Ok(())
            }
            Event::Due(life, due) if life == self.here.life && self.here.daemon.is_some() => self.due(due),
            Event::Due(..) => Ok(()),
            Event::Op(event) => self.op_due(event),
            Event::Late(op) => self.op(op),
            Event::Space => {
                self.find_space();
                Ok(())
            }
            Event::Insists(node) => {
                self.session_ends(node);
                Ok(())
            }
            Event::Heard => {
                self.reconnect();
                Ok(())
            }
            Event::Arrives(from, parcel) => self.arrives(from, parcel),
            Event::Said(from, line, who, letter) => self.said(from, line, who, letter),
        }
    }

    fn program_ends(&mut self, name: &Name, exit: Exit, told: bool) {
        let wild = self.wild;
        let Some(container) = self.here.runtime.containers.get(name) else { return };
        let spared = !told && !wild && container.kind == Kind::Good;
        if container.is_running() && !spared {
            self.end_container(name, exit);
        }
    }

    /// A container's program is over.
    pub(crate) fn end_container(&mut self, name: &Name, exit: Exit) {
        let at = self.wall();
        let Some(container) = self.here.runtime.containers.get_mut(name) else { return };
        if container.is_running() {
            container.state = State::Ended { exit, at };
            note!(self, "container {}.{} ends: {exit:?}", name.0, name.1);
            self.tell_watcher(name);
        }
    }

    /// The daemon dies: what it had in memory is gone, what it asked the runtime for a moment ago may still come.
    pub(crate) fn die(&mut self, crash: Crash) -> SimResult {
        note!(self, "======== the daemon dies ({crash:?})");
        self.here.disk.crash(crash);
        self.here.daemon = None;
        self.here.dead_since = self.here.dead_since.or(Some(self.now));
        self.here.fuse = None;
        self.here.life += 1;
        self.resume_daemon();
        let power_is_lost = crash != Crash::Process;
        self.here.is_off |= power_is_lost;
        for mount in self.here.disk_mounts.values_mut() {
            mount.epoch = None;
            mount.device.take_if(|_| power_is_lost);
        }
        match power_is_lost {
            true => self.tally.power_losses += 1,
            false => self.tally.crashes += 1,
        }
        self.abandon(|_| true, !power_is_lost);
        let mut pause = self.dice.between(100, 400);
        // In the calm phase no node must be given up.
        if self.dice.percent(20) && (self.wild || !self.is_cluster()) {
            pause = self.dice.between(400, 60_000);
        }
        if self.here.space != Space::Plenty {
            // Repeated restarts leave more and more time between them.
            pause += self.dice.between(1000, 15_000);
        }
        if power_is_lost {
            self.forget_unwritten_runs();
            self.here.runtime.reboot();
            self.lose_devices();
            self.here.runtime.away_until = Timestamp::default();
            pause += 5000;
        }
        self.may_rot();
        self.at(pause, Event::Boot);
        Ok(())
    }

    /// Abandons the runtime calls of a caller that is gone. A call that was about to take effect may still do so.
    pub(crate) fn abandon(&mut self, of: impl Fn(&OpEvent) -> bool, late: bool) {
        /// From the last moment of a dead caller to the effect of its last call.
        const UNDER_WAY_MS: u64 = 30;
        let (here, soon) = (self.here.id, self.now.0 + UNDER_WAY_MS);
        let gone: Vec<(Timestamp, u64)> = self
            .queue
            .iter()
            .filter(|(_, (node, event))| *node == here && matches!(event, Event::Op(event) if of(event)))
            .map(|(key, _)| *key)
            .collect();
        let mut callers = BTreeSet::new();
        for key in gone {
            let Some((_, Event::Op(OpEvent { op, task, .. }))) = self.queue.remove(&key) else { continue };
            // Only the call that is under way: the next of the same caller is never made.
            if late && key.0.0 <= soon && callers.insert(task) && self.dice.percent(50) {
                self.queue.insert(key, (here, Event::Late(op)));
            }
        }
    }
}
