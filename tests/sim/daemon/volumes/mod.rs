//! Simulates the volumes' supervisor and its actors. They run the real state machines of `mill-volume`.

mod backup;
mod cloud;
mod mirror;
mod standby;
mod storage;
mod transfer;
mod writers;

use std::collections::BTreeMap;
use std::time::Duration;

use mill_fsm::{Command, DataCommand};
use mill_model::VolumeId;
use mill_volume::{
    Activity, CloudTask, Context, Effect, ErrorKind, Input, MirrorStateMachine, MirrorTask, Operation,
    OperationError, OperationResult, ProviderStateMachine, Reply, VolumeStateMachine, volumes_of_node,
};

pub(crate) use cloud::CloudRequest;
pub(crate) use standby::StandbyLink;
pub(crate) use transfer::Link;

use super::raft::Proposer;
use super::{Due, MailboxId, SimMessage};
use crate::environment::storage::Content;
use crate::world::log::note;
use crate::world::{SimResult, World};

#[derive(Default)]
pub(crate) struct VolumeActors {
    machines: BTreeMap<VolumeId, VolumeStateMachine>,
    mirrors: MirrorStateMachine,
    provider: Option<ProviderStateMachine>,
    /// The running operations, by their number.
    running: BTreeMap<u64, RunningOperation>,
    resources: BTreeMap<Worker, Resources>,
}

/// An activity with the actor that runs it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Worker {
    Volume(VolumeId, Activity),
    Mirror(MirrorTask),
    Provider(CloudTask),
}

#[derive(Clone)]
struct RunningOperation {
    worker: Worker,
    operation: Operation,
    begun_at: Duration,
    /// The index of the log that was committed when the operation began.
    committed: Option<u64>,
    /// The data that the operation found when it began to read.
    read: Option<Vec<Content>>,
}

#[derive(Default)]
struct Resources {
    /// The connections of a move or of syncs, at either end.
    links: Vec<u64>,
    backup: backup::Backup,
    writers: writers::Writers,
}

/// The state of an operation after one of its steps.
enum Progress {
    /// It continues after so many milliseconds.
    Later(u64),
    /// Something else ends it.
    Pending,
    Done(OperationResult),
}

#[derive(Debug)]
pub(crate) enum VolumeMessage {
    /// The operation with this number takes its next step.
    Continue(u64),
    Finished(u64, OperationResult),
    Connected {
        volume: VolumeId,
        activity: Activity,
        link: u64,
    },
}

impl World {
    /// Tells the actors of a new state or role, if there may be any.
    pub(super) fn wake_volumes(&mut self) -> SimResult {
        let daemon = self.daemon()?;
        let cluster = &daemon.raft.cluster;
        if !cluster.volumes.is_empty() || !cluster.leftovers.is_empty() || !daemon.volumes.machines.is_empty()
        {
            daemon.post_change(MailboxId::Volumes);
        }
        Ok(())
    }

    pub(super) fn volumes_read(&mut self, message: SimMessage) -> SimResult {
        match message {
            SimMessage::Volume(VolumeMessage::Continue(number)) => self.continue_operation(number),
            SimMessage::Volume(VolumeMessage::Finished(number, result)) => {
                let Some(running) = self.daemon()?.volumes.running.remove(&number) else { return Ok(()) };
                note!(self, "{:?} gets {result:?}", running.worker);
                match running.worker {
                    Worker::Volume(id, activity) => self.step_volume(&id, Input::Finished(activity, result)),
                    Worker::Mirror(task) => self.step_mirrors(Input::Finished(task, result)),
                    Worker::Provider(task) => self.step_provider(Input::Finished(task, result)),
                }
            }
            SimMessage::Volume(VolumeMessage::Connected { volume, activity, link }) => {
                let worker = Worker::Volume(volume.clone(), activity.clone());
                self.release(&worker)?;
                let Some(machine) = self.daemon()?.volumes.machines.get_mut(&volume) else {
                    self.volumes.links.remove(&link);
                    self.volumes.standby_links.remove(&link);
                    return Ok(());
                };
                machine.connect(activity);
                self.resources(&worker)?.links.push(link);
                self.step_volume(&volume, Input::Changed)
            }
            _ => self.supervise_volumes(),
        }
    }

    /// One volume's actor crashes, and starts again.
    pub(crate) fn volume_actor_crashes(&mut self) -> SimResult {
        let Some(daemon) = &self.here.daemon else { return Ok(()) };
        let ids: Vec<VolumeId> = daemon.volumes.machines.keys().cloned().collect();
        let Some(id) = self.dice.pick(&ids).cloned() else { return Ok(()) };
        note!(self, "the actor of {id} crashes");
        self.tally.volume_actor_crashes += 1;
        self.stop_volume_actor(&id)?;
        self.wake_volumes()
    }

    /// Delivers the result of an operation after a moment.
    pub(crate) fn finish_operation(&mut self, number: u64, result: OperationResult) {
        let pause = self.dice.between(1, 30);
        self.tell_volumes(pause, VolumeMessage::Finished(number, result));
    }

    fn supervise_volumes(&mut self) -> SimResult {
        let here = self.here.id;
        let disks = self.disks();
        let daemon = self.daemon()?;
        let wanted = volumes_of_node(&daemon.raft.cluster, here, &disks);
        let unwanted: Vec<VolumeId> =
            daemon.volumes.machines.keys().filter(|id| !wanted.contains(id)).cloned().collect();
        unwanted.iter().try_for_each(|id| self.stop_volume_actor(id))?;
        for id in wanted {
            self.daemon()?
                .volumes
                .machines
                .entry(id.clone())
                .or_insert_with(|| VolumeStateMachine::new(id.clone()));
            self.step_volume(&id, Input::Changed)?;
        }
        self.step_mirrors(Input::Changed)?;
        let daemon = self.daemon()?;
        if daemon.leader.is_some() {
            daemon.volumes.provider.get_or_insert_default();
            return self.step_provider(Input::Changed);
        }
        daemon.volumes.provider = None;
        daemon.volumes.running.retain(|_, running| !matches!(running.worker, Worker::Provider(_)));
        Ok(())
    }

    fn stop_volume_actor(&mut self, id: &VolumeId) -> SimResult {
        let Some(machine) = self.daemon()?.volumes.machines.remove(id) else { return Ok(()) };
        machine
            .activities()
            .try_for_each(|status| self.release(&Worker::Volume(id.clone(), status.activity.clone())))
    }

    fn step_volume(&mut self, id: &VolumeId, input: Input<Activity>) -> SimResult {
        let effects =
            self.with_context(|actors, context| Some(actors.machines.get_mut(id)?.step(context, input)));
        self.execute(effects, |activity| Worker::Volume(id.clone(), activity))
    }

    fn step_mirrors(&mut self, input: Input<MirrorTask>) -> SimResult {
        let marked = self.marked_copies();
        let effects = self.with_context(|actors, context| Some(actors.mirrors.step(context, &marked, input)));
        self.execute(effects, Worker::Mirror)
    }

    fn step_provider(&mut self, input: Input<CloudTask>) -> SimResult {
        let effects =
            self.with_context(|actors, context| Some(actors.provider.as_mut()?.step(context, input)));
        self.execute(effects, Worker::Provider)
    }

    fn with_context<A>(
        &mut self,
        step: impl FnOnce(&mut VolumeActors, &Context<'_>) -> Option<Vec<Effect<A>>>,
    ) -> Vec<Effect<A>> {
        let now = self.wall();
        let uptime = self.up();
        let disks = self.disks();
        let Some(daemon) = &mut self.here.daemon else { return vec![] };
        let context = Context {
            cluster: &daemon.raft.cluster,
            node: self.here.id,
            now,
            uptime,
            timings: &self.timings,
            is_sealed: false,
            disks: &disks,
        };
        step(&mut daemon.volumes, &context).unwrap_or_default()
    }

    fn disks(&self) -> BTreeMap<VolumeId, bool> {
        self.here.disk_mounts.iter().map(|(id, mount)| (id.clone(), mount.epoch.is_some())).collect()
    }

    fn execute<A>(&mut self, effects: Vec<Effect<A>>, worker_of: impl Fn(A) -> Worker) -> SimResult {
        for effect in effects {
            match effect {
                Effect::Run(activity, operation) => {
                    self.spark()?;
                    let worker = worker_of(activity);
                    note!(self, "{worker:?} runs {operation:?}");
                    let committed = self.truth.as_ref().map(|(index, _)| *index);
                    let running =
                        RunningOperation { worker, operation, begun_at: self.up(), committed, read: None };
                    let number = self.number();
                    self.daemon()?.volumes.running.insert(number, running);
                    self.continue_operation(number)?;
                }
                Effect::Release(activity) => self.release(&worker_of(activity))?,
                Effect::Warn(..) => {}
                Effect::SetTimer(after) => {
                    let after = u64::try_from(after.as_millis()).unwrap_or(u64::MAX).max(1);
                    self.due_in(after, Due::VolumeTimer);
                }
            }
        }
        Ok(())
    }

    fn release(&mut self, worker: &Worker) -> SimResult {
        let actors = &mut self.daemon()?.volumes;
        actors.running.retain(|_, running| running.worker != *worker);
        let Resources { links, writers, .. } = actors.resources.remove(worker).unwrap_or_default();
        self.volumes.links.retain(|link, _| !links.contains(link));
        self.volumes.standby_links.retain(|link, _| !links.contains(link));
        writers.resume(&mut self.here.runtime);
        Ok(())
    }

    fn continue_operation(&mut self, number: u64) -> SimResult {
        let Some(mut running) = self.daemon()?.volumes.running.get(&number).cloned() else { return Ok(()) };
        let progress = match running.operation.clone() {
            Operation::CatchUp => self.catch_up(&running)?,
            Operation::Write(command) => self.write_for_volume(number, *command, self.is_cluster())?,
            Operation::Propose(command) => self.write_for_volume(number, *command, false)?,
            Operation::Storage(id, operation) => Progress::Done(self.change_storage(&id, operation)?),
            Operation::Receive(id, operation) => self.receive(&mut running, id, operation)?,
            Operation::Send { volume, stamp, .. } => self.serve_link(&running.worker, &volume, stamp)?,
            Operation::Sync(operation) => self.sync(&mut running, operation)?,
            Operation::KeepStandby { target, .. } => self.keep_standby(&running.worker, target)?,
            Operation::Writers(operation) => self.control_writers(&running.worker, operation)?,
            Operation::Backup(operation) => self.back_up(&mut running, operation)?,
            Operation::Mirror(operation) => Progress::Done(self.change_mirror(&operation)),
            Operation::Cloud(operation) => self.ask_provider(number, operation),
        };
        self.daemon()?.volumes.running.entry(number).and_modify(|known| known.read = running.read);
        match progress {
            Progress::Later(pause) => self.tell_volumes(pause, VolumeMessage::Continue(number)),
            Progress::Pending => {}
            Progress::Done(result) => self.finish_operation(number, result),
        }
        self.judge_data()
    }

    fn catch_up(&mut self, running: &RunningOperation) -> SimResult<Progress> {
        let is_late = self.up() >= running.begun_at + self.timings.write_deadline;
        let raft = &self.daemon()?.raft;
        let has_all =
            raft.replica.leader().is_some() && running.committed.is_some_and(|index| raft.applied >= index);
        Ok(if has_all {
            Progress::Done(Ok(Reply::Done))
        } else if is_late {
            Progress::Done(Err(OperationError::unavailable("there is no leader")))
        } else {
            Progress::Later(200)
        })
    }

    fn write_for_volume(&mut self, number: u64, command: Command, may_forward: bool) -> SimResult<Progress> {
        let unanswered = Err(OperationError::unavailable("the leader doesn't answer"));
        if !may_forward && !self.daemon()?.raft.leads {
            return Ok(Progress::Done(unanswered));
        }
        if let Command::Data(data) = &command
            && let DataCommand::ReportBackup { volume: Some(id), result: Ok(saved) } = data
        {
            self.judge_backup(id, &saved.id)?;
        }
        let deadline = u64::try_from(self.timings.write_deadline.as_millis()).unwrap_or(u64::MAX);
        self.tell_volumes(deadline, VolumeMessage::Finished(number, unanswered));
        self.propose(command, Proposer::Volume(number)).map(|()| Progress::Pending)
    }

    fn tell_volumes(&mut self, pause: u64, message: VolumeMessage) {
        self.due_in(pause, Due::Letter(MailboxId::Volumes, SimMessage::Volume(message)));
    }

    fn resources(&mut self, worker: &Worker) -> SimResult<&mut Resources> {
        Ok(self.daemon()?.volumes.resources.entry(worker.clone()).or_default())
    }

    /// Returns true if an operation on a disk, at the store or at the provider fails.
    fn fails_by_chance(&mut self) -> bool {
        self.wild && self.dice.percent(self.weather.calls_fail / 2)
    }

    /// Lets an operation read for a while. Then it returns the data, which is torn if it was written meanwhile.
    fn read_slowly(
        &mut self,
        running: &mut RunningOperation,
        now: Vec<Content>,
    ) -> Result<Vec<Content>, Progress> {
        let Some(before) = &running.read else {
            running.read = Some(now);
            let longest = if self.dice.percent(20) { 3000 } else { 400 };
            return Err(Progress::Later(self.dice.between(5, longest)));
        };
        Ok(before
            .iter()
            .zip(now)
            .map(|(before, now)| if *before == now { now } else { Content::Torn })
            .collect())
    }
}

impl Progress {
    fn failed(kind: ErrorKind, message: &str) -> Self {
        Self::Done(Err(OperationError::new(kind, message)))
    }

    const fn reply(reply: Reply) -> Self {
        Self::Done(Ok(reply))
    }
}
