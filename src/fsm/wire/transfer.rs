//! Encodes and decodes transfers of volumes, and the commands for transfers and backups.

use mill_model::volume::ReplicaPath;
use mill_model::{Bytes, NodeId, TransferId};
use mill_protos::v1 as pb;
use pb::advance_transfer::Step;
use pb::data_command::Command as Kind;
use pb::report_backup::Result as Report;
use pb::transfer::Kind as Source;
use pb::transfer_state::Kind as State;

use super::backup::{failure, saved, schedule, state_saved, store, store_pruned, store_verified};
use super::read::{Malformed, required, text, time};
use super::{Wire, data_origin, recovery, standby, volume};
use crate::command::DataCommand;
use crate::transfer::{Leftover, LeftoverKind, Transfer, TransferKind, TransferState, TransferStep};

impl Wire for DataCommand {
    type Message = pb::DataCommand;

    fn wire(&self) -> pb::DataCommand {
        let command = match self {
            Self::BeginTransfer(transfer) => Kind::BeginTransfer(transfer.wire()),
            Self::AdvanceTransfer(id, step) => {
                Kind::AdvanceTransfer(pb::AdvanceTransfer { id: id.0, step: Some(step.wire()) })
            }
            Self::ForgetLeftover(leftover) => Kind::ForgetLeftover(leftover.wire()),
            Self::SetStore(Some(store)) => Kind::SetStore(store.wire()),
            Self::Cloud(command) => Kind::Cloud(command.wire()),
            Self::Mirror(command) => Kind::Mirror(command.wire()),
            Self::SetStore(None) => Kind::RemoveStore(true),
            Self::RequestBackup(volume) => Kind::RequestBackup(volume.to_string()),
            Self::CancelBackup(volume) => Kind::CancelBackup(volume.to_string()),
            Self::StateSaved(saved) => Kind::StateSaved(saved.wire()),
            Self::StorePruned(pruned) => Kind::StorePruned(pruned.wire()),
            Self::SetSchedule(schedule) => Kind::SetSchedule(schedule.wire()),
            Self::StoreVerified(verified) => Kind::StoreVerified(verified.wire()),
            Self::FailRecovery(id, reason) => Kind::FailRecovery(recovery::failure_to_message(id, reason)),
            Self::Standby(volumes, step) => Kind::Standby(standby::command_to_message(volumes, step)),
            Self::ForgetDeletion(id, at) => {
                Kind::ForgetDeletion(pb::ForgetDeletion { volume: id.to_string(), at_ms: at.0 })
            }
            Self::RestoreSecrets(project) => Kind::RestoreSecrets(project.to_string()),
            Self::RestoreProject(project) => Kind::RestoreProject(project.to_string()),
            Self::DismissBackupProblems(id) => Kind::DismissBackupProblems(id.to_string()),
            Self::EraseSecrets(pins) => Kind::EraseSecrets(super::secret::pins_to_message(pins)),
            Self::ReviveSecrets(pins) => Kind::ReviveSecrets(super::secret::pins_to_message(pins)),
            Self::AssignVolume(id, place) => Kind::AssignVolume(pb::AssignVolume {
                volume: id.to_string(),
                service: place.service.to_string(),
                slot: place.slot,
                path: place.path.clone(),
            }),
            Self::Discard(ids) => {
                Kind::Discard(pb::DiscardVolumes { volumes: ids.iter().map(ToString::to_string).collect() })
            }
            Self::BeginEpoch { term, previous_end } => {
                Kind::BeginEpoch(pb::BeginEpoch { term: term.0, previous_end_ms: previous_end.0 })
            }
            Self::ReportPresence(report) => Kind::ReportPresence(report.wire()),
            Self::ReportBackup { volume, result } => Kind::ReportBackup(pb::ReportBackup {
                volume: volume.as_ref().map(ToString::to_string),
                result: Some(match result {
                    Ok(saved) => Report::Saved(saved.wire()),
                    Err(failure) => Report::Failure(failure.wire()),
                }),
            }),
        };
        pb::DataCommand { command: Some(command) }
    }
}

pub(super) fn command(message: pb::DataCommand) -> Result<DataCommand, Malformed> {
    Ok(match required(message.command, "command")? {
        Kind::BeginTransfer(message) => DataCommand::BeginTransfer(transfer(message)?),
        Kind::AdvanceTransfer(message) => {
            DataCommand::AdvanceTransfer(TransferId(message.id), step(required(message.step, "step")?))
        }
        Kind::ForgetLeftover(message) => DataCommand::ForgetLeftover(leftover(&message)?),
        Kind::SetStore(message) => DataCommand::SetStore(Some(Box::new(store(message)?))),
        Kind::Cloud(message) => DataCommand::Cloud(super::cloud::command(message)?),
        Kind::Mirror(message) => DataCommand::Mirror(super::mirror::command(message)?),
        Kind::RemoveStore(_) => DataCommand::SetStore(None),
        Kind::RequestBackup(volume) => DataCommand::RequestBackup(text(&volume, "volume")?),
        Kind::CancelBackup(volume) => DataCommand::CancelBackup(text(&volume, "volume")?),
        Kind::StateSaved(message) => DataCommand::StateSaved(state_saved(message)),
        Kind::StorePruned(message) => DataCommand::StorePruned(store_pruned(message)),
        Kind::SetSchedule(message) => DataCommand::SetSchedule(schedule(message)?),
        Kind::StoreVerified(message) => DataCommand::StoreVerified(store_verified(message)?),
        Kind::FailRecovery(message) => {
            recovery::failure(message).map(|(id, reason)| DataCommand::FailRecovery(id, reason))?
        }
        Kind::Standby(message) => standby::command(message)?,
        Kind::ForgetDeletion(message) => {
            DataCommand::ForgetDeletion(text(&message.volume, "volume")?, time(message.at_ms))
        }
        Kind::RestoreSecrets(project) => DataCommand::RestoreSecrets(text(&project, "project name")?),
        Kind::RestoreProject(project) => DataCommand::RestoreProject(text(&project, "project name")?),
        Kind::DismissBackupProblems(id) => DataCommand::DismissBackupProblems(text(&id, "volume")?),
        Kind::EraseSecrets(message) => DataCommand::EraseSecrets(super::secret::read_pins(message)?),
        Kind::ReviveSecrets(message) => DataCommand::ReviveSecrets(super::secret::read_pins(message)?),
        Kind::AssignVolume(pb::AssignVolume { volume, service, slot, path }) => DataCommand::AssignVolume(
            text(&volume, "volume")?,
            ReplicaPath { service: text(&service, "service name")?, slot, path },
        ),
        Kind::Discard(message) => DataCommand::Discard(super::read::texts(&message.volumes, "volume")?),
        Kind::BeginEpoch(pb::BeginEpoch { term, previous_end_ms }) => {
            DataCommand::BeginEpoch { term: mill_model::Term(term), previous_end: time(previous_end_ms) }
        }
        Kind::ReportPresence(message) => DataCommand::ReportPresence(volume::read_presence(&message)?),
        Kind::ReportBackup(message) => DataCommand::ReportBackup {
            volume: message.volume.map(|volume| text(&volume, "volume")).transpose()?,
            result: match required(message.result, "result of a backup")? {
                Report::Saved(message) => Ok(saved(message)),
                Report::Failure(message) => Err(failure(message)),
            },
        },
    })
}

impl Wire for TransferStep {
    type Message = Step;

    fn wire(&self) -> Step {
        match self {
            Self::Copied(bytes) => Step::Copied(bytes.0),
            Self::Pause => Step::Pause(true),
            Self::Resume => Step::Resume(true),
            Self::Complete { paused_at, bytes } => Step::Complete(pb::CompleteTransfer {
                paused_at_ms: paused_at.map(|at| at.0),
                bytes: bytes.0,
            }),
            Self::Fail(reason) => Step::Fail(reason.clone()),
            Self::Cancel => Step::Cancel(true),
        }
    }
}

fn step(message: Step) -> TransferStep {
    match message {
        Step::Copied(bytes) => TransferStep::Copied(Bytes(bytes)),
        Step::Pause(_) => TransferStep::Pause,
        Step::Resume(_) => TransferStep::Resume,
        Step::Complete(it) => {
            TransferStep::Complete { paused_at: it.paused_at_ms.map(time), bytes: Bytes(it.bytes) }
        }
        Step::Fail(reason) => TransferStep::Fail(reason),
        Step::Cancel(_) => TransferStep::Cancel,
    }
}

impl Wire for Transfer {
    type Message = pb::Transfer;

    fn wire(&self) -> pb::Transfer {
        let kind = match &self.kind {
            TransferKind::Move { from, is_for_drain } => {
                Source::Move(pb::VolumeMove { from: from.0, is_for_drain: *is_for_drain })
            }
            TransferKind::Restore { backup } => Source::Restore(backup.clone()),
            TransferKind::Verify { backup } => Source::Verify(backup.clone()),
            TransferKind::Import => Source::Import(true),
            TransferKind::Failover { from } => Source::Failover(from.0),
        };
        let (state, paused_at, reason) = match &self.state {
            TransferState::Copying => (State::Copying, None, ""),
            TransferState::Copied => (State::Copied, None, ""),
            TransferState::Paused { at } => (State::Paused, Some(*at), ""),
            TransferState::Done { paused_at, .. } => (State::Done, *paused_at, ""),
            TransferState::Failed { reason, .. } => (State::Failed, None, reason.as_str()),
            TransferState::Cancelled { .. } => (State::Cancelled, None, ""),
        };
        pb::Transfer {
            id: self.id.0,
            project: self.project.to_string(),
            volumes: self
                .volumes
                .iter()
                .map(|(name, size)| (name.to_string(), size.unwrap_or_default().0))
                .collect(),
            to: self.to.0,
            kind: Some(kind),
            state: Some(pb::TransferState {
                kind: state.into(),
                paused_at_ms: paused_at.map(|at| at.0),
                ended_at_ms: self.ended_at().unwrap_or_default().0,
                reason: reason.to_owned(),
            }),
            bytes: self.bytes.0,
            is_switch: self.is_switch,
            standby_ms: self.standby.map(|stamp| stamp.0),
            clean_task: self.clean_task.as_ref().map(ToString::to_string),
            origins: self.origins.iter().map(|(name, origin)| (name.to_string(), origin.wire())).collect(),
        }
    }
}

pub(super) fn transfer(message: pb::Transfer) -> Result<Transfer, Malformed> {
    let state = required(message.state, "state of a transfer")?;
    let (paused_at, at) = (state.paused_at_ms.map(time), time(state.ended_at_ms));
    let volume = |(name, size): (&String, &u64)| Ok((text(name, "volume")?, Bytes(*size).nonzero()));
    let origin = |(name, origin): (String, _)| Ok((text(&name, "volume")?, data_origin::read(origin)?));
    Ok(Transfer {
        origins: message.origins.into_iter().map(origin).collect::<Result<_, Malformed>>()?,
        id: TransferId(message.id),
        project: text(&message.project, "project name")?,
        volumes: message.volumes.iter().map(volume).collect::<Result<_, Malformed>>()?,
        to: NodeId(message.to),
        kind: match required(message.kind, "kind of a transfer")? {
            Source::Move(it) => TransferKind::Move { from: NodeId(it.from), is_for_drain: it.is_for_drain },
            Source::Restore(backup) => TransferKind::Restore { backup },
            Source::Verify(backup) => TransferKind::Verify { backup },
            Source::Import(_) => TransferKind::Import,
            Source::Failover(from) => TransferKind::Failover { from: NodeId(from) },
        },
        state: match State::try_from(state.kind).map_err(|_| "state of a transfer")? {
            State::Copying => TransferState::Copying,
            State::Copied => TransferState::Copied,
            State::Paused => TransferState::Paused { at: required(paused_at, "time of a pause")? },
            State::Done => TransferState::Done { paused_at, at },
            State::Failed => TransferState::Failed { reason: state.reason, at },
            State::Cancelled => TransferState::Cancelled { at },
        },
        bytes: Bytes(message.bytes),
        is_switch: message.is_switch,
        standby: message.standby_ms.map(time),
        clean_task: message.clean_task.as_ref().map(|name| text(name, "task name")).transpose()?,
    })
}

impl Wire for Leftover {
    type Message = pb::Leftover;

    fn wire(&self) -> pb::Leftover {
        let (kind, replaced_at_ms) = match self.kind {
            LeftoverKind::Copy => (pb::leftover::Kind::Copy, 0),
            LeftoverKind::Standby => (pb::leftover::Kind::Standby, 0),
            LeftoverKind::Diverged => (pb::leftover::Kind::Diverged, 0),
            LeftoverKind::Mirror { replaced_at } => (pb::leftover::Kind::Mirror, replaced_at.0),
            LeftoverKind::Disposable { discarded_at } => (pb::leftover::Kind::Disposable, discarded_at.0),
        };
        pb::Leftover {
            volume: self.volume.to_string(),
            node: self.node.0,
            stamp_ms: self.stamp.map(|at| at.0),
            kind: kind.into(),
            replaced_at_ms,
        }
    }
}

pub(super) fn leftover(message: &pb::Leftover) -> Result<Leftover, Malformed> {
    Ok(Leftover {
        volume: text(&message.volume, "volume")?,
        node: NodeId(message.node),
        stamp: message.stamp_ms.map(time),
        kind: match pb::leftover::Kind::try_from(message.kind).map_err(|_| "kind of a leftover")? {
            pb::leftover::Kind::Copy => LeftoverKind::Copy,
            pb::leftover::Kind::Standby => LeftoverKind::Standby,
            pb::leftover::Kind::Diverged => LeftoverKind::Diverged,
            pb::leftover::Kind::Mirror => LeftoverKind::Mirror { replaced_at: time(message.replaced_at_ms) },
            pb::leftover::Kind::Disposable => {
                LeftoverKind::Disposable { discarded_at: time(message.replaced_at_ms) }
            }
        },
    })
}
