//! Backs up the volumes that share a writer, when their schedules say so or a user has asked.
//!
//! Such volumes make one backup at a time, since two would pause the same containers. Other volumes don't wait for them.

mod capture;
mod schedule;

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use mill_control::backups::{interval_days, is_wanted};
use mill_fsm::backup::{BackupFailure, SavedBackup};
use mill_fsm::{Cluster, Command, DataCommand};
use mill_model::{ContainerName, Phase, Timestamp, VolumeId, Workload};
use thiserror::Error;

use capture::{Capture, SavedVolumes};
pub(crate) use schedule::is_due;
use schedule::{Basis, next_backup};

use crate::context::Context;
use crate::operation::{BackupOperation, Operation, OperationError, Reply};
use crate::runner::{Next, Procedure, Recovery};

pub(crate) struct Backup {
    id: VolumeId,
    state: State,
}

enum State {
    Scheduled,
    /// After a restart the state may lack the report of the last backup.
    CatchingUp,
    Running(Box<Attempt>),
    /// Holds the reports that aren't written yet.
    Reporting(VecDeque<Command>),
}

struct Attempt {
    basis: Basis,
    /// The volumes that are due. The others are saved because they belong to the same instant.
    wanted: BTreeSet<VolumeId>,
    /// The volumes that have data.
    mounted: BTreeSet<VolumeId>,
    begun_at: Timestamp,
    /// The number of changes that the saved cluster state must include.
    changes: u64,
    saved: SavedVolumes,
    step: Step,
}

enum Step {
    /// This comes first, because a store that is away is no reason to dump or pause anything.
    Prepare,
    /// Holds the volumes whose `before` hasn't run yet.
    RunCommands(VecDeque<VolumeId>),
    AwaitTurn,
    Capture(Capture),
    AwaitState,
}

#[derive(Debug, Error)]
enum BackupError {
    #[error("`before` can't run, because {0} isn't running. After `mill stop {0}` it is skipped")]
    NotRunning(Workload),
    #[error("a container has started or ended while its files were read")]
    Disturbed,
    #[error(
        "its latest changes took {} s to copy, and containers are paused for at most {} s, so they weren't paused; {remedy}",
        .took.as_secs(), .limit.as_secs()
    )]
    TooSlow { took: Duration, limit: Duration, remedy: String },
}

impl From<BackupError> for OperationError {
    fn from(error: BackupError) -> Self {
        Self::failed(error)
    }
}

impl Backup {
    pub(crate) const fn new(id: VolumeId) -> Self {
        Self { id, state: State::Scheduled }
    }
}

impl Procedure for Backup {
    fn next(&mut self, context: &Context<'_>) -> Result<Next, OperationError> {
        Ok(match &mut self.state {
            State::Scheduled | State::CatchingUp => match next_backup(context, &self.id) {
                Some((due, _)) if due <= context.now => {
                    self.state = State::CatchingUp;
                    Next::Run(Operation::CatchUp)
                }
                // The machine's clock may be set meanwhile.
                Some((due, _)) => {
                    let pause = due.since(context.now).min(context.timings.backup_look);
                    Next::WaitUntil("scheduled", context.uptime + pause)
                }
                None => Next::Wait("waiting for the volume"),
            },
            State::Running(attempt) => attempt.next(context)?,
            State::Reporting(reports) => {
                reports.front().map_or(Next::Done, |report| Next::Run(Operation::write(report.clone())))
            }
        })
    }

    fn finish(&mut self, context: &Context<'_>, reply: Reply) -> Result<(), OperationError> {
        match &mut self.state {
            State::Scheduled | State::CatchingUp => {
                self.state = Attempt::begin(context, &self.id).map_or(State::Scheduled, State::Running);
            }
            State::Running(attempt) if matches!(attempt.step, Step::AwaitState) => {
                self.state = State::Reporting(attempt.success_reports(context.cluster));
            }
            State::Running(attempt) => attempt.finish(context, reply)?,
            State::Reporting(reports) => _ = reports.pop_front(),
        }
        Ok(())
    }

    fn fail(&mut self, context: &Context<'_>, error: &OperationError) -> Recovery {
        let State::Running(attempt) = &self.state else { return Recovery::Backoff };
        self.state = State::Reporting(attempt.failure_reports(context, error));
        Recovery::Continue
    }

    fn interrupt(&mut self, context: &Context<'_>) -> bool {
        let State::Running(attempt) = &self.state else { return false };
        if !attempt.basis.holds(context.cluster) {
            self.state = State::Scheduled;
            return true;
        }
        let is_disturbed =
            matches!(&attempt.step, Step::Capture(capture) if capture.is_disturbed(context.cluster));
        if is_disturbed {
            self.state = State::Reporting(attempt.failure_reports(context, &BackupError::Disturbed.into()));
        }
        is_disturbed
    }
}

impl Attempt {
    fn begin(context: &Context<'_>, id: &VolumeId) -> Option<Box<Self>> {
        let cluster = context.cluster;
        let begun_at = context.now.max(cluster.time);
        let (_, basis) = next_backup(context, id).filter(|(due, _)| *due <= begun_at)?;
        Some(Box::new(Self {
            wanted: basis.stamps().into_keys().filter(|id| is_wanted(cluster, id, begun_at)).collect(),
            basis,
            mounted: BTreeSet::new(),
            begun_at,
            changes: cluster.backup_store.as_ref()?.status.changes,
            saved: SavedVolumes::new(),
            step: Step::Prepare,
        }))
    }

    fn next(&mut self, context: &Context<'_>) -> Result<Next, OperationError> {
        let operation = match &mut self.step {
            Step::Prepare => BackupOperation::Prepare {
                volumes: self.basis.stamps(),
                wanted: self.wanted.clone(),
                begun_at: self.begun_at,
            },
            Step::RunCommands(remaining) => {
                while let Some(id) = remaining.pop_front() {
                    if let Some(command) = before_command(context.cluster, &id)? {
                        return Ok(Next::Run(Operation::Backup(command)));
                    }
                }
                self.step = Step::AwaitTurn;
                BackupOperation::AwaitTurn
            }
            Step::AwaitTurn => BackupOperation::AwaitTurn,
            Step::Capture(capture) => return Ok(capture.next(context)?),
            Step::AwaitState => {
                if !self.is_state_saved(context.cluster) {
                    return Ok(Next::Wait("waiting for the backup of the cluster state"));
                }
                BackupOperation::Expire
            }
        };
        Ok(Next::Run(Operation::Backup(operation)))
    }

    fn finish(&mut self, context: &Context<'_>, reply: Reply) -> Result<(), OperationError> {
        match (&mut self.step, reply) {
            (Step::Prepare, Reply::Mounted(mounted)) => {
                // A client takes the companions of a requested backup as saved, so their dumps must be fresh too. A schedule
                // doesn't run them, because they may have a slower one for that reason.
                let is_requested =
                    |id| context.cluster.volumes.get(id).is_some_and(|it| it.backups.requested_at.is_some());
                let prepared = if self.wanted.iter().any(is_requested) { &mounted } else { &self.wanted };
                self.step = Step::RunCommands(prepared.iter().cloned().collect());
                self.mounted = mounted;
            }
            (Step::AwaitTurn, _) => {
                self.step = Step::Capture(Capture::new(context.cluster, self.mounted.clone()));
            }
            (Step::Capture(capture), reply) => {
                if let Some(saved) = capture.finish(context, reply)? {
                    self.saved = saved;
                    self.step = Step::AwaitState;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns true if the leader has saved the deploys, secrets and images that this backup belongs to, or has failed to.
    fn is_state_saved(&self, cluster: &Cluster) -> bool {
        cluster.backup_store.as_ref().is_none_or(|store| {
            store.status.saved.changes >= self.changes.min(store.status.changes)
                || store.state_backups.failure.is_some()
        })
    }

    /// The wanted volumes come last, because the activity is cancelled as soon as none of its volumes has a backup to come.
    fn success_reports(&self, cluster: &Cluster) -> VecDeque<Command> {
        let (wanted, companions): (Vec<_>, Vec<_>) =
            self.saved.iter().partition(|(id, _)| self.wanted.contains(id));
        let report = |(id, saved): (&VolumeId, &SavedBackup)| {
            let interval_days = interval_days(cluster, id, self.begun_at);
            report(id, Ok(SavedBackup { begun_at: self.begun_at, interval_days, ..saved.clone() }))
        };
        companions.into_iter().chain(wanted).map(report).collect()
    }

    fn failure_reports(&self, context: &Context<'_>, error: &OperationError) -> VecDeque<Command> {
        let failure =
            BackupFailure { begun_at: self.begun_at, ended_at: context.now, reason: context.reason(error) };
        self.wanted.iter().map(|id| report(id, Err(failure.clone()))).collect()
    }
}

fn report(id: &VolumeId, result: Result<SavedBackup, BackupFailure>) -> Command {
    DataCommand::ReportBackup { volume: Some(id.clone()), result }.into()
}

/// Returns the operation that runs a volume's `before`. A stopped service has none.
fn before_command(cluster: &Cluster, id: &VolumeId) -> Result<Option<BackupOperation>, BackupError> {
    let policy = cluster.backup_policy(id).filter(|(service, _)| service.target().replicas > 0);
    let Some((service, command)) =
        policy.and_then(|(service, policy)| Some((service, policy.before.clone()?)))
    else {
        return Ok(None);
    };
    let workload = Workload { project: id.project.clone(), name: service.spec.name.clone() };
    let container = cluster
        .allocs_of(&workload)
        .find(|alloc| matches!(alloc.status.phase, Phase::Healthy | Phase::Running | Phase::Unhealthy))
        .map(|alloc| ContainerName { alloc: alloc.id.clone(), incarnation: alloc.status.incarnation });
    let container = container.ok_or(BackupError::NotRunning(workload))?;
    Ok(Some(BackupOperation::RunCommand { container, command }))
}
