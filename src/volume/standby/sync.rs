//! Sends the changes of some volumes to their standby copies: at their interval, and for a move to the standby node.
//!
//! The connection stays open between syncs, because a new one has both nodes read all files.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use mill_fsm::standby::StandbyStep;
use mill_fsm::transfer::{Transfer, TransferState, TransferStep};
use mill_fsm::{Cluster, DataCommand};
use mill_model::volume::SyncNumber;
use mill_model::{Bytes, NodeId, Timestamp, TransferId, VolumeId};

use crate::context::Context;
use crate::operation::{ErrorKind, Operation, OperationError, Reply, SyncOperation};
use crate::passes::LivePasses;
use crate::pause::{Outcome, PausedPass};
use crate::runner::{Next, Procedure, Recovery};

/// Syncs in a row that a starting or ending container may disturb before that counts as a failure. An update disturbs two.
const DISTURBED_MAX: u32 = 3;

pub(crate) struct Syncer {
    id: VolumeId,
    /// `None` while the volumes can't be read.
    basis: Option<Basis>,
    /// The serial of the connection's next sync. `None` without a connection.
    serial: Option<u64>,
    goal: Goal,
    step: Step,
    /// Uptime of the next scheduled sync.
    due: Duration,
    /// Uptime before which no scheduled sync pauses the containers again, after a pause has been in vain.
    held_until: Duration,
    /// Uptime at which the last pass began.
    captured_at: Duration,
    disturbed: u32,
    bytes: Bytes,
}

/// The facts whose change ends a connection.
#[derive(PartialEq)]
struct Basis {
    stamp: Timestamp,
    to: NodeId,
    /// The stamp and the size of each volume.
    volumes: BTreeMap<VolumeId, (Option<Timestamp>, Option<Bytes>)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Goal {
    Scheduled,
    /// Sends most changes before the users of a move are stopped. It pauses and commits nothing.
    PrepareMove(TransferId),
    FinishMove(TransferId),
}

enum Step {
    Idle,
    /// Needs no other node, so the state learns of lost data also while the standby node is down.
    Check,
    Announce,
    Connect,
    Copy(LivePasses),
    LastPass(PausedPass),
    /// The changes are sent in any case, because the next pass builds on them. Holds the outcome of a last pass.
    Flush(Option<Outcome>),
    Seal,
    Commit,
    Apply,
    Report(DataCommand),
    /// Holds the reports of a failure that aren't written yet.
    Fail(VecDeque<DataCommand>),
    Done,
}

/// Returns true if this volume is responsible for the syncs of its group.
pub(crate) fn is_due(context: &Context<'_>, id: &VolumeId) -> bool {
    let group = context.cluster.standby_group(id);
    group.first().is_some_and(|(first, volume, _)| *first == id && volume.node == context.node)
}

impl Basis {
    fn of(cluster: &Cluster, id: &VolumeId) -> Option<Self> {
        let standby = cluster.standby(id)?;
        let mut volumes = BTreeMap::new();
        for (id, volume, _) in cluster.standby_group(id) {
            let is_replaced = cluster.blocking_transfer(id).is_some_and(|it| it.standby.is_none());
            if is_replaced || cluster.transfer_of(id).is_some_and(Transfer::is_failover) {
                return None;
            }
            volumes.insert(id.clone(), (volume.stamp(), volume.size));
        }
        Some(Self { stamp: standby.stamp, to: standby.node, volumes })
    }

    /// Returns the most urgent move to the standby node.
    fn moving<'a>(&self, cluster: &'a Cluster) -> Option<&'a Transfer> {
        let moves =
            self.volumes.keys().filter_map(|id| cluster.transfer_of(id)).filter(|it| it.standby.is_some());
        moves.min_by_key(|it| {
            (!matches!(it.state, TransferState::Paused { .. }), it.state != TransferState::Copying)
        })
    }

    /// Returns the volumes whose copies are from their present data.
    fn synced(&self, cluster: &Cluster) -> BTreeMap<VolumeId, Option<Timestamp>> {
        let synced = self.volumes.iter().filter(|(id, _)| cluster.was_synced(id));
        synced.map(|(id, (stamp, _))| (id.clone(), *stamp)).collect()
    }

    fn command(&self, step: StandbyStep) -> DataCommand {
        DataCommand::Standby(self.volumes.keys().cloned().collect(), step)
    }
}

impl Syncer {
    pub(crate) fn new(context: &Context<'_>, id: VolumeId) -> Self {
        let group = context.cluster.standby_group(&id);
        let remaining =
            group.iter().map(|(.., it)| Some(it.synced?.at.after(it.every).since(context.now))).min();
        Self {
            basis: Basis::of(context.cluster, &id),
            id,
            serial: None,
            goal: Goal::Scheduled,
            step: Step::Idle,
            due: context.uptime + remaining.flatten().unwrap_or_default(),
            held_until: Duration::ZERO,
            captured_at: Duration::ZERO,
            disturbed: 0,
            bytes: Bytes(0),
        }
    }

    fn every(&self, context: &Context<'_>) -> Duration {
        let group = context.cluster.standby_group(&self.id);
        group.iter().map(|(.., standby)| standby.every).min().unwrap_or_default()
    }

    fn moving<'a>(&self, context: &Context<'a>) -> Option<&'a Transfer> {
        self.basis.as_ref()?.moving(context.cluster)
    }

    /// Chooses the next sync. Returns what to wait for if there is none.
    fn begin(&mut self, context: &Context<'_>) -> Option<Next> {
        let cluster = context.cluster;
        self.due = self.due.min(context.uptime + self.every(context));
        let due = self.due.max(self.held_until);
        self.goal = match self.moving(context) {
            Some(it) if cluster.awaits_standby_node(it) => {
                return Some(Next::Wait("waiting for the standby node"));
            }
            Some(it) if it.state == TransferState::Copying => {
                // The move deletes the original, and only a new connection compares the copy's files with it.
                if ![Goal::PrepareMove(it.id), Goal::FinishMove(it.id)].contains(&self.goal) {
                    self.serial = None;
                }
                Goal::PrepareMove(it.id)
            }
            // The users needn't stay stopped while all files are read.
            Some(it) if self.serial.is_none() => {
                self.step = Step::Report(DataCommand::AdvanceTransfer(it.id, TransferStep::Resume));
                return None;
            }
            Some(it) if it.state != TransferState::Copied => {
                if cluster.transfer_users(it).next().is_some() {
                    return Some(Next::Wait("waiting for its containers to stop"));
                }
                Goal::FinishMove(it.id)
            }
            _ if context.uptime < due => return Some(Next::WaitUntil("scheduled", due)),
            _ => Goal::Scheduled,
        };
        self.step = match self.goal {
            _ if self.serial.is_none() => Step::Check,
            Goal::FinishMove(_) => self.last_pass(context),
            Goal::Scheduled | Goal::PrepareMove(_) => Step::Copy(LivePasses::default()),
        };
        None
    }

    fn last_pass(&mut self, context: &Context<'_>) -> Step {
        self.captured_at = context.uptime;
        self.due = context.uptime + self.every(context);
        Step::LastPass(PausedPass::new(self.basis.iter().flat_map(|it| it.volumes.keys()).cloned().collect()))
    }

    fn pass(&self, is_last: bool) -> Operation {
        let transfer = match self.goal {
            Goal::Scheduled => None,
            Goal::PrepareMove(id) | Goal::FinishMove(id) => Some(id),
        };
        Operation::Sync(SyncOperation::Pass { is_last, transfer })
    }

    fn after_flush(
        &mut self,
        context: &Context<'_>,
        outcome: Option<Outcome>,
    ) -> Result<Step, OperationError> {
        Ok(match (outcome, self.goal) {
            (Some(Outcome::Intact), _) => Step::Seal,
            (None, Goal::PrepareMove(id)) => {
                Step::Report(DataCommand::AdvanceTransfer(id, TransferStep::Copied(self.bytes)))
            }
            _ if self.disturbed >= DISTURBED_MAX => {
                return Err(OperationError::failed(
                    "its containers keep starting or ending while their files are read",
                ));
            }
            _ => {
                self.disturbed += 1;
                self.due = context.uptime + context.timings.transfer_rest;
                Step::Idle
            }
        })
    }

    fn failure_reports(&self, context: &Context<'_>, error: &OperationError) -> VecDeque<DataCommand> {
        let reason = context.reason(error);
        let moving = self.moving(context).filter(|it| !context.cluster.awaits_standby_node(it));
        let of_move = moving.and_then(|it| {
            let step =
                if error.is_transient() { TransferStep::Resume } else { TransferStep::Fail(reason.clone()) };
            let is_needed = !error.is_transient() || it.state != TransferState::Copying;
            is_needed.then_some(DataCommand::AdvanceTransfer(it.id, step))
        });
        let standby = context.cluster.standby(&self.id);
        let is_known = standby.is_some_and(|standby| standby.failure.as_ref() == Some(&reason));
        let step = if matches!(self.step, Step::Check) {
            let is_trusted = standby.is_some_and(|standby| standby.source_checked_at.is_some());
            (is_trusted || !is_known).then_some(StandbyStep::FailCheck(reason))
        } else {
            (error.kind != ErrorKind::Refused && !is_known).then_some(StandbyStep::Fail(reason))
        };
        let of_copy = self.basis.as_ref().zip(step).map(|(basis, step)| basis.command(step));
        of_move.into_iter().chain(of_copy).collect()
    }
}

impl Procedure for Syncer {
    fn next(&mut self, context: &Context<'_>) -> Result<Next, OperationError> {
        if self.basis.is_some()
            && matches!(self.step, Step::Idle)
            && let Some(wait) = self.begin(context)
        {
            return Ok(wait);
        }
        if let Step::Copy(passes) = &mut self.step
            && !passes.begin_another(context)
        {
            self.step =
                if self.goal == Goal::Scheduled { self.last_pass(context) } else { Step::Flush(None) };
        }
        let Some(basis) = &self.basis else { return Ok(Next::Wait("waiting for the volume")) };
        let serial = self.serial.unwrap_or_default();
        Ok(Next::Run(match &self.step {
            Step::Check => Operation::Sync(SyncOperation::Check(basis.synced(context.cluster))),
            Step::Announce => Operation::write(basis.command(StandbyStep::Connect)),
            Step::Connect => Operation::Sync(SyncOperation::Connect {
                to: basis.to,
                serial,
                volumes: basis.volumes.iter().map(|(id, (stamp, _))| (id.clone(), *stamp)).collect(),
                synced: basis.synced(context.cluster).into_keys().collect(),
            }),
            Step::Copy(_) => self.pass(false),
            Step::LastPass(pass) => return Ok(pass.next(context, self.pass(true))),
            Step::Flush(_) => Operation::Sync(SyncOperation::Flush),
            Step::Seal => Operation::Sync(SyncOperation::Seal(SyncNumber { standby: basis.stamp, serial })),
            Step::Commit => Operation::write(basis.command(StandbyStep::Commit {
                stamp: basis.stamp,
                serial,
                age: context.uptime.saturating_sub(self.captured_at),
                final_for: if let Goal::FinishMove(id) = self.goal { Some(id) } else { None },
            })),
            Step::Apply => Operation::Sync(SyncOperation::Apply),
            Step::Report(command) => Operation::write(command.clone()),
            Step::Fail(reports) if let Some(report) = reports.front() => Operation::write(report.clone()),
            Step::Fail(_) => {
                self.step = Step::Idle;
                return Ok(Next::Backoff);
            }
            Step::Idle | Step::Done => return Ok(Next::Done),
        }))
    }

    fn finish(&mut self, context: &Context<'_>, reply: Reply) -> Result<(), OperationError> {
        if let Reply::Copied(bytes) = reply {
            self.bytes = bytes;
        }
        self.step = match std::mem::replace(&mut self.step, Step::Idle) {
            Step::Check => Step::Announce,
            Step::Announce => {
                self.serial = context.cluster.standby(&self.id).map(|standby| standby.serial);
                Step::Connect
            }
            Step::Connect => Step::Copy(LivePasses::default()),
            step @ Step::Copy(_) => step,
            Step::LastPass(mut pass) => match pass.finish(context, reply) {
                None => Step::LastPass(pass),
                outcome => Step::Flush(outcome),
            },
            Step::Flush(outcome) => self.after_flush(context, outcome)?,
            Step::Seal => Step::Commit,
            // The standby node hangs up, and applies the journal for the move.
            Step::Commit if self.goal != Goal::Scheduled => Step::Done,
            Step::Commit => Step::Apply,
            Step::Apply => {
                self.serial = self.serial.map(|serial| serial + 1);
                self.disturbed = 0;
                Step::Idle
            }
            Step::Fail(mut reports) => {
                reports.pop_front();
                Step::Fail(reports)
            }
            Step::Idle | Step::Report(_) | Step::Done => Step::Idle,
        };
        Ok(())
    }

    fn fail(&mut self, context: &Context<'_>, error: &OperationError) -> Recovery {
        if matches!(&self.step, Step::LastPass(pass) if pass.is_copying()) {
            self.held_until = context.uptime + context.timings.backup_retry;
        }
        let reports = if matches!(self.step, Step::Fail(_)) {
            VecDeque::new()
        } else {
            self.failure_reports(context, error)
        };
        self.step = Step::Fail(reports);
        self.serial = None;
        self.disturbed = 0;
        Recovery::Continue
    }

    fn interrupt(&mut self, context: &Context<'_>) -> bool {
        let has_changed = Basis::of(context.cluster, &self.id) != self.basis;
        if has_changed {
            *self = Self { due: context.uptime, ..Self::new(context, self.id.clone()) };
        }
        has_changed
    }

    /// Each attempt writes to the log, and the standby node may be away for days.
    fn backoff(&self, context: &Context<'_>, failures: u32) -> Duration {
        let delay = context.timings.provider_delay(failures);
        if self.moving(context).is_some() { delay.min(context.timings.transfer_rest) } else { delay }
    }
}
