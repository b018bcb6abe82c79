//! Makes the copies of a transfer that brings volumes to this node (see `mill_fsm::transfer`).
//!
//! A transfer is attempted until the state says that it has ended. A new attempt of a move finds the copy of the last one, and
//! fetches only the difference.

mod install;
mod moves;

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use mill_fsm::transfer::{Transfer, TransferKind, TransferState, TransferStep};
use mill_fsm::volume::Volume;
use mill_fsm::volume_kind::Backing;
use mill_fsm::{Cluster, DataCommand};
use mill_model::limits::VOLUME_REASON_CHARS_MAX;
use mill_model::text::cut;
use mill_model::volume::NewCopy;
use mill_model::{Bytes, TransferId, VolumeId};

pub(crate) use install::Installation;
use moves::Move;

use crate::context::Context;
use crate::operation::{ErrorKind, Operation, OperationError, Reply, StorageOperation, TransferOperation};
use crate::runner::{Next, Procedure, Recovery};

pub(crate) struct Receiver {
    copies: Copies,
    step: Step,
}

/// The copies of one transfer.
struct Copies {
    id: TransferId,
    /// Bytes that this attempt has read.
    bytes: Bytes,
    /// The volumes whose copies are made again with a denser file system.
    dense: BTreeSet<VolumeId>,
}

enum Step {
    /// After a restart, the state may show a transfer that is over as still running.
    CatchUp,
    Begin,
    Move(Move),
    FindBackups,
    /// Holds the backups that are still to be read.
    Read(VecDeque<(VolumeId, String)>),
    /// The API takes the upload of an import. One that never began, or whose daemon was restarted, has no other end.
    AwaitUpload(Duration),
    /// The upload may have ended with an entry that this node hasn't applied yet.
    ConfirmNoUpload,
    DiscardFull(VolumeId),
    /// Writes a step that ends this attempt.
    Report(TransferStep),
    /// A report without an answer may still take effect, so the copies that it announces must not be made again.
    ReportAgain(TransferStep),
    Backoff,
}

/// Returns the copy that a transfer makes of one of its volumes.
pub fn new_copy(cluster: &Cluster, transfer: &Transfer, id: &VolumeId) -> NewCopy {
    let present = cluster.volumes.get(id).filter(|volume| volume.node == transfer.to);
    NewCopy {
        stamp: transfer.id.stamp(),
        size: transfer.volumes.get(&id.name).copied().flatten(),
        replaces: present.map(Volume::stamp),
        is_dense: false,
        is_cloud: present.is_some_and(Volume::is_cloud),
    }
}

impl Receiver {
    pub(crate) const fn new(id: TransferId) -> Self {
        Self { copies: Copies { id, bytes: Bytes(0), dense: BTreeSet::new() }, step: Step::CatchUp }
    }

    fn begin(&mut self, context: &Context<'_>, transfer: &Transfer) -> Result<Next, OperationError> {
        self.copies.bytes = Bytes(0);
        self.step = match &transfer.kind {
            TransferKind::Move { from, .. } => Step::Move(Move::new(*from, transfer)),
            // `standby::Promotion` completes it.
            TransferKind::Failover { .. } => return Ok(Next::Done),
            _ if transfer.state != TransferState::Copying => {
                return Ok(Next::Wait("waiting for its containers to stop"));
            }
            TransferKind::Import => Step::AwaitUpload(context.uptime + context.timings.upload_begins_within),
            TransferKind::Restore { backup } | TransferKind::Verify { backup } => {
                if transfer.volumes.len() > 1 {
                    self.step = Step::FindBackups;
                    return Ok(self.copies.run(TransferOperation::FindBackups(backup.clone())));
                }
                Step::Read(transfer.volume_ids().map(|id| (id, backup.clone())).collect())
            }
        };
        self.next(context)
    }

    fn can_be_denser(&self, context: &Context<'_>, id: &VolumeId) -> bool {
        let transfer = context.cluster.transfers.get(&self.copies.id);
        let has_size = transfer.is_some_and(|it| it.volumes.get(&id.name).is_some_and(Option::is_some));
        has_size && !self.copies.dense.contains(id) && context.cluster.backing(id) != Some(Backing::Cloud)
    }
}

impl Procedure for Receiver {
    fn next(&mut self, context: &Context<'_>) -> Result<Next, OperationError> {
        let copies = &self.copies;
        let Some(transfer) = context.cluster.transfers.get(&copies.id) else { return Ok(Next::Done) };
        Ok(match &mut self.step {
            Step::CatchUp | Step::ConfirmNoUpload => Next::Run(Operation::CatchUp),
            Step::Begin | Step::FindBackups => return self.begin(context, transfer),
            Step::Move(state) => state.next(context, transfer, copies),
            Step::Read(remaining) => match remaining.front().cloned() {
                Some((volume, backup)) => copies.read(context, transfer, volume, backup),
                None => {
                    let bytes = copies.bytes;
                    self.step = Step::Report(if transfer.makes_copies() {
                        TransferStep::Copied(bytes)
                    } else {
                        TransferStep::Complete { paused_at: None, bytes }
                    });
                    return self.next(context);
                }
            },
            Step::AwaitUpload(until) if context.uptime < *until => {
                Next::WaitUntil("receiving the upload", *until)
            }
            Step::AwaitUpload(_) => copies.run(TransferOperation::FindUpload),
            Step::DiscardFull(volume) => Next::Run(Operation::Storage(
                volume.clone(),
                StorageOperation::DiscardIncoming(copies.id.stamp()),
            )),
            Step::Report(step) => copies.advance(step.clone()),
            Step::ReportAgain(step) => {
                self.step = Step::Report(step.clone());
                Next::Backoff
            }
            Step::Backoff => {
                self.step = Step::CatchUp;
                Next::Backoff
            }
        })
    }

    fn finish(&mut self, context: &Context<'_>, reply: Reply) -> Result<(), OperationError> {
        let Some(transfer) = context.cluster.transfers.get(&self.copies.id) else { return Ok(()) };
        if let Reply::Copied(bytes) = reply {
            self.copies.bytes = bytes;
        }
        match (&mut self.step, reply) {
            (Step::Move(state), _) => state.finish(context, transfer),
            (Step::FindBackups, Reply::Backups(mut found)) => {
                let with_backup = |id: VolumeId| {
                    let missing =
                        || OperationError::failed(format_args!("the store no longer has the backup of {id}"));
                    found.remove_entry(&id).ok_or_else(missing)
                };
                self.step = Step::Read(transfer.volume_ids().map(with_backup).collect::<Result<_, _>>()?);
            }
            (Step::Read(remaining), _) => _ = remaining.pop_front(),
            (Step::AwaitUpload(_), Reply::Found(false)) => self.step = Step::ConfirmNoUpload,
            (Step::ConfirmNoUpload, _) if transfer.state == TransferState::Copying => {
                self.step = Step::Report(TransferStep::Fail("its files didn't arrive".to_owned()));
            }
            (Step::Report(TransferStep::Resume), _) => self.step = Step::Backoff,
            _ => self.step = Step::Begin,
        }
        Ok(())
    }

    fn fail(&mut self, context: &Context<'_>, error: &OperationError) -> Recovery {
        if let Step::Report(step @ TransferStep::Copied(_)) = &self.step
            && error.kind != ErrorKind::Refused
        {
            self.step = Step::ReportAgain(step.clone());
            return Recovery::Continue;
        }
        let transfer = context.cluster.transfers.get(&self.copies.id);
        let is_past_copying =
            transfer.is_some_and(|it| it.from().is_some() && it.state != TransferState::Copying);
        self.step = match &error.kind {
            _ if matches!(self.step, Step::Report(_)) => Step::Backoff,
            // The users needn't stay stopped during the pause.
            _ if error.is_transient() && is_past_copying => Step::Report(TransferStep::Resume),
            _ if error.is_transient() => Step::Backoff,
            ErrorKind::Full(volume) if self.can_be_denser(context, volume) => {
                self.copies.dense.insert(volume.clone());
                Step::DiscardFull(volume.clone())
            }
            ErrorKind::SenderFailed => {
                Step::Report(TransferStep::Fail(cut(error.message.clone(), VOLUME_REASON_CHARS_MAX)))
            }
            _ => Step::Report(TransferStep::Fail(context.reason(error))),
        };
        Recovery::Continue
    }

    /// The report of an earlier daemon has taken effect while this one overwrites the copies.
    fn interrupt(&mut self, context: &Context<'_>) -> bool {
        let transfer = context.cluster.transfers.get(&self.copies.id);
        let is_overtaken = matches!(self.step, Step::Read(_))
            && transfer.is_some_and(|it| it.state != TransferState::Copying);
        if is_overtaken {
            self.step = Step::Report(TransferStep::Fail(
                "the node's daemon was restarted while it finished the copy".to_owned(),
            ));
        }
        is_overtaken
    }
}

impl Copies {
    fn of(&self, context: &Context<'_>, transfer: &Transfer, id: &VolumeId) -> NewCopy {
        NewCopy { is_dense: self.dense.contains(id), ..new_copy(context.cluster, transfer, id) }
    }

    fn read(&self, context: &Context<'_>, transfer: &Transfer, volume: VolumeId, backup: String) -> Next {
        let copy = self.of(context, transfer, &volume);
        self.run(if transfer.makes_copies() {
            TransferOperation::Restore { volume, backup, copy }
        } else {
            TransferOperation::Verify { volume, backup, copy }
        })
    }

    const fn run(&self, operation: TransferOperation) -> Next {
        Next::Run(Operation::Receive(self.id, operation))
    }

    fn advance(&self, step: TransferStep) -> Next {
        Next::Run(Operation::write(DataCommand::AdvanceTransfer(self.id, step)))
    }
}
