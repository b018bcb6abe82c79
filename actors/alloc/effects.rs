//! Effects of a life, done: each as a task whose result comes back as an input.

use std::sync::Arc;
use std::time::Duration;

use mill_alloc::{Assignment, Check, CheckFailure, Effect, EffectQueue, Exit, Input, Record};
use mill_drivers_network::datapath::{Mapping, Pair};
use mill_drivers_runtime::containers::{Oom, OomKills, SEED_DEADLINE, Signal};
use mill_drivers_system::error_chain;
use mill_model::ports::MappedPort;
use mill_model::spec::NetworkMode;
use mill_model::{ContainerName, Failure, Incarnation, Phase, Timings};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use super::check::Checker;
use super::launch::{LaunchInputs, covered, launch};
use super::lease::until_leased;
use super::mounts::{check_data, mounts, prepare_directories, until_confirmed, until_ready};
use super::network::{ContainerNetwork, until_known, until_owner_runs};
use super::slow_start::overdue;

use super::streams::open;
use super::{Alloc, Event, Msg, layer};
use crate::images;
use crate::kit::{ActorContext, Crash, Reply};
use crate::metrics::ContainerOomKills;
use crate::plane_link::OutputEvent;
use crate::recipient::Recipient;

impl Alloc {
    /// Carries out the effects in order. Returns the next input, if one of them was held back.
    pub(super) async fn run_effects(
        &mut self,
        ctx: &ActorContext<Self>,
        effects: Vec<Effect>,
    ) -> Result<Option<Input>, Crash> {
        let mut effects = EffectQueue::new(effects);
        while let Some(effect) = effects.pop() {
            match effect {
                Effect::Persist(record) => effects.persisted(self.persist(&record).await),
                Effect::Start { incarnation } => self.start(ctx, incarnation),
                Effect::Launch { .. } => {
                    if let Some(go) = self.go.take() {
                        go.send(effects.may_launch());
                    }
                }
                Effect::Pull { incarnation } => self.pull(ctx, incarnation),
                Effect::Watch { incarnation } => {
                    self.watch(ctx, incarnation);
                    self.follow_ports(ctx, incarnation);
                    self.follow_owner(ctx, incarnation);
                }
                Effect::PreStop { incarnation } => self.pre_stop(ctx, incarnation),
                Effect::Signal { incarnation } => self.signal(ctx, incarnation),
                Effect::Kill { incarnation } => self.kill(ctx, incarnation),
                Effect::Remove { incarnation } => self.remove(ctx, incarnation),
                Effect::Clear => self.clear(ctx),
                Effect::Check { incarnation, check } => self.check(ctx, incarnation, check),
                Effect::LimitCpu { incarnation } => self.limit_cpu(incarnation).await,
                Effect::Locate { incarnation } => self.locate(ctx, incarnation),
                Effect::SetTimer { timer, after } => {
                    self.timers.insert(timer.kind, ctx.send_after(after, Msg::Fired(timer)));
                }
                Effect::Report(status) => {
                    info!(
                        alloc = %status.id,
                        incarnation = %status.incarnation,
                        phase = %status.phase,
                        last_end = status.last_end.as_ref().and_then(|end| end.failure.as_ref()).map(tracing::field::display),
                        "alloc reported",
                    );
                    if status.phase == Phase::Stopping {
                        self.stopping.cancel();
                    }
                    if status.phase.is_terminal() {
                        self.remove_image_volumes();
                    }
                    self.parent.tell(Event::StatusChanged(status))?;
                }
            }
        }
        Ok(effects.finish())
    }

    async fn persist(&self, record: &Record) -> Result<(), Failure> {
        let alloc = &record.status.id;
        let failure = |error: &dyn std::error::Error| {
            let error = error_chain(error);
            warn!(%alloc, error, "the alloc's record can't be saved");
            Failure::Runtime { detail: format!("its record can't be saved: {error}") }
        };
        let bytes = record.encode().map_err(|error| failure(&error))?;
        let records = &*self.home.drivers.records;
        let Err(error) = records.write(alloc, bytes).await else { return Ok(()) };
        let failure = failure(&error);
        let Some(end) = record.end_to_mark() else { return Err(failure) };
        records.mark_over(alloc, end).await.map_err(|error| {
            let error = error_chain(&error);
            warn!(%alloc, error, "failed to mark the alloc as ended; its exit is reported once that succeeds");
            failure
        })
    }

    pub(super) fn name(&self, incarnation: Incarnation) -> ContainerName {
        ContainerName { alloc: self.alloc().clone(), incarnation }
    }

    fn checker(&self, ctx: &ActorContext<Self>, incarnation: Incarnation) -> Checker {
        let patience = ctx.timings().ask_deadline;
        Checker {
            drivers: self.home.drivers.clone(),
            node: self.home.node.clone(),
            address: self.life.assignment().container_address.map_or(self.home.address, Into::into),
            name: self.name(incarnation),
            ports: self.life.declared_ports().to_vec(),
            is_mapped: self.mapping().is_some()
                || self.life.assignment().container.options.network.mode != NetworkMode::Mapped,
            secrets: self.home.secrets.clone(),
            patience,
        }
    }

    /// Returns the kernel's mapping of the alloc's ports, if the kernel can map ports and could when the alloc was
    /// placed here.
    fn mapping(&self) -> Option<Mapping> {
        let loopback = self.life.loopback().filter(|_| self.home.drivers.datapath.mode().is_kernel());
        let assignment = self.life.assignment();
        let (service, has_metadata) = (assignment.address, assignment.container.options.metadata);
        loopback.map(|loopback| Mapping {
            service,
            has_metadata,
            is_host: assignment.container.options.network.is_host(),
            ..Mapping::new(loopback, self.life.declared_ports())
        })
    }

    fn pull(&mut self, ctx: &ActorContext<Self>, incarnation: Incarnation) {
        let (images, timings) = (self.images.clone(), ctx.timings().clone());
        let needed: Vec<_> = self.life.assignment().container.images().cloned().collect();
        let pull = async move {
            let pulls = needed.iter().map(|image| images::get(&images, image, &timings));
            match futures::future::try_join_all(pulls).await {
                Ok(_) => Input::Pulled { incarnation },
                Err(failure) => Input::PullFailed { incarnation, failure },
            }
        };
        self.tasks.insert("pull", ctx.spawn_task("pull", pull, Msg::Came));
    }

    fn start(&mut self, ctx: &ActorContext<Self>, incarnation: Incarnation) {
        let name = self.name(incarnation);
        let (home, assignment) = (self.home.clone(), self.life.assignment().clone());
        let (ports, timings) = (self.life.status().ports.clone(), ctx.timings().clone());
        let mapping = self.mapping();
        let parent = self.parent.clone();
        let checker = self.checker(ctx, incarnation);
        let may = self.may(ctx, incarnation);
        self.stopping = CancellationToken::new();
        let stopping = self.stopping.clone();
        let was_down = self.was_down;
        let mut lease = self.lease.subscribe();
        let start = async move {
            let ready = async {
                if was_down {
                    until_confirmed(&home, &assignment, &timings).await;
                }
                until_ready(&home, &assignment, &timings).await?;
                until_leased(&mut lease, &assignment, &timings).await?;
                Ok(until_owner_runs(&home, &assignment, &timings).await)
            };
            let owner = match stopping.run_until_cancelled(ready).await.unwrap_or_else(|| Err(unwanted())) {
                Ok(owner) => owner,
                Err(failure) => return Input::StartFailed { incarnation, failure },
            };
            until_known(&home, &assignment, &timings).await;
            if let Some(ports) = replaced(&parent, &checker, &timings).await {
                return Input::PortsReplaced { incarnation, ports };
            }
            let make = async {
                let pins = &assignment.container.pins;
                let secrets = home.secrets.open(&*home.drivers.seal, pins, timings.ask_deadline).await?;
                check_data(&home, &assignment).await?;
                let (mut mounts, _kept_mounted) = mounts(&home.drivers, &assignment, &timings).await?;
                mounts.extend(layer::build_cache(&home, &assignment)?);
                let _writer_starts = prepare_directories(&home, &assignment).await?;
                let layer = layer::make(&home.drivers, &assignment).await?;
                let pipes = open(&home.streams, &name, &assignment, &timings).await?;
                let outside = LaunchInputs {
                    pipes,
                    mounts,
                    seeds: layer::seeds(&home.drivers, &assignment).await?,
                    layer,
                    mount_roots: &home.mounts,
                    private_paths: &home.private_paths,
                    network: ContainerNetwork::of(&home, &assignment, mapping, owner)?,
                    secrets: &secrets,
                    lease: *lease.borrow(),
                };
                let launch = launch(&name, &assignment, &home.node, &ports, outside)?;
                let started = home.drivers.containers.start_when(&launch, Box::pin(may)).await;
                started.map_err(|error| covered(Failure::from(&error), &secrets))
            };
            // Its time begins with its turn.
            let turn = home.starts.take().await;
            let started = tokio::select! {
                started = make => started,
                failure = overdue(start_deadline(&assignment, &timings), &turn, &*home.drivers.containers, &stopping, &timings) => Err(failure),
            };
            match started {
                Ok(running) => debug!(container = %name, pid = running.pid, "container runs"),
                Err(failure) => return Input::StartFailed { incarnation, failure },
            }
            turn.was_in_time();
            drop(turn);
            match stopping.run_until_cancelled(checker.post_start(&assignment)).await {
                Some(Err(failure)) => Input::StartFailed { incarnation, failure },
                _ => Input::Started { incarnation },
            }
        };
        self.tasks.insert("start", ctx.spawn_task("start", start, Msg::Came));
    }

    /// A service's container may run once it is made. A task's waits until it is written down that it may have run.
    fn may(
        &self,
        ctx: &ActorContext<Self>,
        incarnation: Incarnation,
    ) -> impl Future<Output = Result<(), Failure>> + Send + use<> {
        let (here, is_task) = (ctx.address(), self.life.assignment().is_task());
        async move {
            if !is_task {
                return Ok(());
            }
            let (go, word) = Reply::channel();
            here.tell(Msg::Made { incarnation, go }).map_err(|_| unwanted())?;
            word.await.unwrap_or_else(|_| Err(unwanted()))
        }
    }

    fn watch(&mut self, ctx: &ActorContext<Self>, incarnation: Incarnation) {
        let (name, checker) = (self.name(incarnation), self.checker(ctx, incarnation));
        let (drivers, timings) = (self.home.drivers.clone(), ctx.timings().clone());
        let (here, mut kills, mut known) =
            (ctx.address(), self.home.oom_kills.clone(), self.life.oom_kills());
        let holds_lease = self.holds_lease();
        let watch = async move {
            let mut attempts: u32 = 0;
            loop {
                let waited = tokio::select! {
                    waited = drivers.containers.wait(&name) => waited,
                    killed = survived_kills(&mut kills, &name, known, timings.usage_every) => {
                        known = killed.count;
                        let failure = match killed.whose {
                            Oom::Ceiling => Failure::OutOfMemory,
                            Oom::Node => Failure::NodeOutOfMemory,
                        };
                        let input = Input::KilledForMemory { incarnation, kills: known, failure };
                        // This task ends with its actor.
                        let _ = here.tell(Msg::Came(Ok(input)));
                        continue;
                    }
                };
                match waited {
                    Ok(exit) => {
                        let clash = match exit.code {
                            0 => None,
                            _ => checker.clash().await,
                        };
                        return Input::Ended {
                            incarnation,
                            exit: super::exit_of(&exit, known, holds_lease),
                            clash,
                            at: exit.at,
                        };
                    }
                    Err(error) if error.is_not_found() => {
                        let at = drivers.clock.now();
                        return Input::Ended { incarnation, exit: Exit::Vanished, clash: None, at };
                    }
                    Err(error) => {
                        attempts = attempts.saturating_add(1);
                        debug!(container = %name, %error, "waiting for the container's end again");
                        tokio::time::sleep(timings.runtime_delay(attempts)).await;
                    }
                }
            }
        };
        self.tasks.insert("watch", ctx.spawn_task("watch", watch, Msg::Came));
    }

    fn follow_ports(&mut self, ctx: &ActorContext<Self>, incarnation: Incarnation) {
        let (name, here) = (self.name(incarnation), ctx.address());
        let mut opened = self.home.drivers.datapath.opened();
        let follow = async move {
            let mut known = None;
            while let Ok(all) = opened.wait_for(|all| all.get(&name) != known.as_ref()).await {
                known = all.get(&name).cloned();
                let ports = known.iter().flatten().map(Pair::mapped_port).collect();
                // This task ends with its actor.
                let _ = here.tell(Msg::Came(Ok(Input::Opened { incarnation, ports })));
            }
        };
        self.tasks.insert("ports", ctx.spawn_task("ports", follow, Msg::Done));
    }

    fn pre_stop(&mut self, ctx: &ActorContext<Self>, incarnation: Incarnation) {
        let checker = self.checker(ctx, incarnation);
        let assignment = self.life.assignment().clone();
        let grace = self.life.grace();
        let commands = async move {
            Input::PreStopEnded { incarnation, failure: checker.pre_stop(&assignment, grace).await }
        };
        self.tasks.insert("signal", ctx.spawn_task("pre-stop", commands, Msg::Came));
    }

    fn signal(&mut self, ctx: &ActorContext<Self>, incarnation: Incarnation) {
        let (checker, timings) = (self.checker(ctx, incarnation), ctx.timings().clone());
        let signal = async move { checker.send_stop_signal(&timings).await };
        self.tasks.insert("signal", ctx.spawn_task("signal", signal, Msg::Done));
    }

    fn kill(&mut self, ctx: &ActorContext<Self>, incarnation: Incarnation) {
        let (name, containers) = (self.name(incarnation), self.home.drivers.containers.clone());
        let kill = async move {
            match containers.signal(&name, Signal::KILL).await {
                Err(error) if !error.is_not_found() => {
                    warn!(container = %name, %error, "failed to kill; retrying");
                }
                _ => {}
            }
        };
        // In place of the stop signal, which must not come after it.
        self.tasks.insert("signal", ctx.spawn_task("signal", kill, Msg::Done));
    }

    fn remove(&mut self, ctx: &ActorContext<Self>, incarnation: Incarnation) {
        let (name, home) = (self.name(incarnation), self.home.clone());
        let deadline = removal_deadline(ctx.timings());
        let remove = async move {
            match tokio::time::timeout(deadline, home.drivers.containers.remove(&name)).await {
                Ok(Ok(())) => {
                    // A plane that isn't reached now compares streams and containers when it is.
                    let _ = home.streams.tell(OutputEvent::Ended { name });
                    return Input::Removed { incarnation };
                }
                Ok(Err(error)) => {
                    warn!(container = %name, %error, "failed to remove; retrying");
                }
                Err(_) => {
                    warn!(container = %name, ?deadline, "removing takes too long; retrying");
                }
            }
            Input::RemoveFailed { incarnation }
        };
        self.removals.retain(|_, task| !task.is_finished());
        self.removals.insert(incarnation, ctx.spawn_task("remove", remove, Msg::Came));
    }

    fn clear(&mut self, ctx: &ActorContext<Self>) {
        let home = self.home.clone();
        let assignment = self.life.assignment().clone();
        let deadline = removal_deadline(ctx.timings());
        let clear = async move {
            let alloc = &assignment.alloc;
            match tokio::time::timeout(deadline, layer::clear(&home, &assignment)).await {
                Ok(Ok(())) => return Input::Cleared,
                Ok(Err(error)) => {
                    let error = error_chain(&error);
                    warn!(%alloc, error, "ephemeral volumes can't be removed; retrying");
                }
                Err(_) => {
                    warn!(%alloc, ?deadline, "removing volumes takes too long; retrying");
                }
            }
            Input::ClearFailed
        };
        self.tasks.insert("clear", ctx.spawn_task("clear", clear, Msg::Came));
    }

    /// Only the image says whether there are any, so the alloc's end doesn't wait for this. The agent's sweep finds what stays.
    fn remove_image_volumes(&self) {
        let home = self.home.clone();
        let assignment = self.life.assignment().clone();
        if !assignment.has_scratch() {
            tokio::spawn(async move {
                let alloc = &assignment.alloc;
                if let Err(error) = layer::clear(&home, &assignment).await {
                    warn!(%alloc, error = error_chain(&error), "the volumes of an image stay until the next sweep");
                }
            });
        }
    }

    async fn limit_cpu(&self, incarnation: Incarnation) {
        let Some(cpu) = self.life.assignment().container.ceilings().cpu else { return };
        let name = self.name(incarnation);
        match self.home.drivers.containers.limit_cpu(&name, cpu).await {
            Err(error) if !error.is_not_found() => {
                let error = error_chain(&error);
                warn!(container = %name, error, "failed to apply the container's CPU limit");
            }
            _ => {}
        }
    }

    fn locate(&mut self, ctx: &ActorContext<Self>, incarnation: Incarnation) {
        let checker = self.checker(ctx, incarnation);
        let look = async move { Input::Located { incarnation, seen: checker.locate().await } };
        self.tasks.insert("locate", ctx.spawn_task("locate", look, Msg::Came));
    }

    fn check(&mut self, ctx: &ActorContext<Self>, incarnation: Incarnation, check: Check) {
        let (checker, assignment) = (self.checker(ctx, incarnation), self.life.assignment().clone());
        let limit = check.timeout.saturating_mul(2).saturating_add(ctx.timings().check_margin);
        let ask = async move {
            let asked = tokio::time::timeout(limit, checker.check(check, &assignment)).await;
            let result = asked.unwrap_or_else(|_| {
                let seen = format!("no answer within {} s", limit.as_secs_f64());
                Err(CheckFailure { seen, clash: None })
            });
            Input::Checked { incarnation, result }
        };
        self.tasks.insert("check", ctx.spawn_task("check", ask, Msg::Came));
    }
}

/// Waits until more than `known` processes of a container were killed for memory, and the container has gone on for a
/// while since: its end may be on the way.
async fn survived_kills(
    kills: &mut watch::Receiver<Arc<ContainerOomKills>>,
    name: &ContainerName,
    known: u64,
    settled_after: Duration,
) -> OomKills {
    let newer = |all: &Arc<ContainerOomKills>| all.get(name).copied().filter(|kills| kills.count > known);
    let killed = kills.wait_for(|all| newer(all).is_some()).await.ok().and_then(|all| newer(&all));
    match killed {
        Some(killed) => {
            tokio::time::sleep(settled_after).await;
            killed
        }
        // The daemon is stopping.
        None => std::future::pending().await,
    }
}

fn unwanted() -> Failure {
    Failure::Runtime { detail: "the alloc is no longer needed".to_owned() }
}

fn start_deadline(assignment: &Assignment, timings: &Timings) -> Duration {
    if assignment.seeded_from.is_some() { SEED_DEADLINE } else { timings.runtime_deadline }
}

/// A removal kills first and waits for that: twice what one call of the runtime may take.
fn removal_deadline(timings: &Timings) -> Duration {
    timings.runtime_deadline.saturating_mul(2)
}

/// Returns the ports of an alloc that is about to start, if other programs hold some that it had.
async fn replaced(
    parent: &Recipient<Event>,
    checker: &Checker,
    timings: &Timings,
) -> Option<Vec<MappedPort>> {
    if !checker.has_lost_ports().await {
        return None;
    }

    // Without new ports the container starts anyway, and its failure names the program that holds the old ones.
    let (reply, answer) = Reply::channel();
    parent.tell(Event::PortsLost { alloc: checker.name.alloc.clone(), reply }).ok()?;
    let ports = tokio::time::timeout(timings.ask_deadline, answer).await.ok()?.ok()?;
    ports.filter(|ports| *ports != checker.ports)
}
