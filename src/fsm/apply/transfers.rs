//! Begins transfers, moves them on, and makes their copies the volumes.

use std::time::Duration;

use mill_model::{AllocId, Bytes, NodeId, Timestamp, TransferId, VolumeId, limits};

use crate::alloc::{Alloc, StopReason};
use crate::cluster::Cluster;
use crate::command::{ApplyResult, CommandOutput, DataCommand};
use crate::invariants::ChangedState;
use crate::level::{CHECKED_CLOUD_RESTORES, LOCAL_MOVES, MIRROR_CHANGES, PRESENCE, STRANDED_HOST_PATHS};
use crate::presence::Presence;
use crate::rejected::{DataRefusal, Rejected};
use crate::transfer::{Leftover, LeftoverKind, Transfer, TransferKind, TransferState, TransferStep};
use crate::volume::Volume;
use crate::volume_kind::Operation;

impl Cluster {
    pub(super) fn run_data_command(&mut self, command: DataCommand) -> ApplyResult {
        match command {
            DataCommand::BeginTransfer(transfer) => self.begin_transfer(transfer),
            DataCommand::AdvanceTransfer(id, step) => self.advance_transfer(id, step),
            DataCommand::ForgetLeftover(leftover) => {
                self.leftovers.remove(&leftover);
                Ok(CommandOutput::Plain)
            }
            DataCommand::Mirror(command) => self.run_mirror_command(command),
            DataCommand::Standby(volumes, step) => self.advance_standby(&volumes, step),
            DataCommand::ReportPresence(report) => self.report_presence(&report),
            DataCommand::ForgetDeletion(id, at) => {
                self.forget_deletion(&id, at);
                Ok(CommandOutput::Plain)
            }
            DataCommand::RestoreSecrets(project) => {
                self.restore_secrets(&project);
                Ok(CommandOutput::Plain)
            }
            DataCommand::RestoreProject(project) => {
                self.restore_settings(&project);
                Ok(CommandOutput::Plain)
            }
            DataCommand::DismissBackupProblems(id) => Ok(self.dismiss_backup_problems(&id)),
            DataCommand::EraseSecrets(pins) => Ok(self.erase_secrets(&pins)),
            DataCommand::ReviveSecrets(pins) => Ok(self.revive_secrets(&pins)),
            DataCommand::AssignVolume(id, place) => {
                self.assign_volume(&id, place).map(|()| CommandOutput::Plain)
            }
            DataCommand::Discard(ids) => self.discard_volumes(&ids),
            DataCommand::BeginEpoch { term, previous_end } => Ok(self.begin_epoch(term, previous_end)),
            DataCommand::Cloud(command) => self.run_cloud_command(command),
            DataCommand::SetStore(store) => self.set_store(store.map(|store| *store)),
            DataCommand::RequestBackup(volume) => self.request_backup(&volume),
            DataCommand::ReportBackup { volume, result } => self.report_backup(volume.as_ref(), result),
            DataCommand::CancelBackup(volume) => self.cancel_backup(&volume),
            DataCommand::StateSaved(saved) => self.state_saved(saved),
            DataCommand::StorePruned(pruned) => self.store_pruned(pruned),
            DataCommand::SetSchedule(schedule) => self.set_schedule(schedule),
            DataCommand::StoreVerified(verified) => self.store_verified(verified),
            DataCommand::FailRecovery(id, reason) => {
                self.fail_recovery_of(id, reason);
                Ok(CommandOutput::Plain)
            }
        }
    }

    fn begin_transfer(&mut self, transfer: Transfer) -> ApplyResult {
        self.name_of(transfer.to)?;
        self.check_kinds(&transfer)?;

        let transfer = Transfer {
            standby: self.standby_for(&transfer),
            is_switch: self.is_switch(&transfer)?,
            ..transfer
        };
        if transfer.is_switch && transfer.is_failover() {
            return self.force_promotion(transfer).map(|()| CommandOutput::Plain);
        }
        // A failover copies nothing, and must not wait for other transfers.
        if transfer.is_failover() {
            self.prepare_failover(&transfer)?;
        } else if self.active_transfers().count() >= limits::TRANSFERS_MAX {
            return Err(DataRefusal::TooManyTransfers.into());
        }
        if self.transfers.contains_key(&transfer.id)
            || self.standby_stamps().any(|it| it == transfer.id.stamp())
        {
            return Err(DataRefusal::Overtaken.into());
        }
        for id in transfer.volume_ids().filter(|_| transfer.makes_copies()) {
            self.check_no_transfer(&id)?;
            if self.is_former_directory(&id) {
                return Err(DataRefusal::FormerDirectory(id).into());
            }
            self.check_replaceable(&id, &transfer)?;
        }
        if transfer.is_switch {
            self.prepare_switch(&transfer);
        }
        self.transfers.insert(transfer.id, Transfer { state: TransferState::Copying, ..transfer });
        Ok(CommandOutput::Plain)
    }

    /// Checks that each volume of a transfer supports it.
    fn check_kinds(&self, transfer: &Transfer) -> Result<(), DataRefusal> {
        let operation = match transfer.kind {
            TransferKind::Move { .. } => Operation::MoveByCopy,
            TransferKind::Restore { .. } => Operation::Restore,
            TransferKind::Import => Operation::Import,
            TransferKind::Failover { .. } => Operation::FailOver,
            TransferKind::Verify { .. } => return Ok(()),
        };

        for (id, size) in transfer.volume_ids().zip(transfer.volumes.values()) {
            self.check_operation(&id, operation)?;
            // The copy would become a volume that its service can't mount. A revert may still bring back the volume that had the
            // name before, and is an import.
            if operation == Operation::Restore && self.level >= CHECKED_CLOUD_RESTORES {
                self.check_cloud_mounted(&id)?;
            }

            // A transfer repeats the size of a volume that has one, so only a first size is certainly a change.
            if size.is_some() && self.backing(&id).is_some_and(|backing| !backing.has_size()) {
                self.check_operation(&id, Operation::Resize)?;
            }
        }
        Ok(())
    }

    pub(super) fn check_no_transfer(&self, id: &VolumeId) -> Result<(), Rejected> {
        self.transfer_of(id).map_or(Ok(()), |_| Err(DataRefusal::InTransfer(id.clone()).into()))
    }

    fn check_replaceable(&self, id: &VolumeId, transfer: &Transfer) -> Result<(), Rejected> {
        let Some(known) = self.volumes.get(id) else {
            return match transfer.from() {
                Some(_) => Err(Rejected::NoSuchVolume(id.clone())),
                None if self.volumes.len() >= limits::VOLUMES_MAX => Err(Rejected::TooManyVolumes),
                None => Ok(()),
            };
        };
        let is_there = self.nodes.contains_key(&known.node);
        let may_move_locally = self.level >= LOCAL_MOVES;
        let is_in_place = match transfer.from() {
            Some(from) => is_there && known.node == from && (from != transfer.to || may_move_locally),
            None => transfer.is_failover() || !is_there || known.node == transfer.to,
        };
        if known.is_missing() && transfer.from().is_some() {
            return Err(DataRefusal::Missing(id.clone()).into());
        }
        if !transfer.is_failover() && self.has_only_standby(id) {
            return Err(DataRefusal::OnlyStandby(id.clone()).into());
        }
        // A cloud volume gets its copy on its own disk.
        let is_off_its_disk = known.is_cloud() && (known.node != transfer.to || !known.is_in_place());
        if is_off_its_disk || known.is_deleted || known.stamp() == Some(transfer.id.stamp()) {
            return Err(DataRefusal::Overtaken.into());
        }
        match is_in_place {
            true => Ok(()),
            false => Err(Rejected::VolumeElsewhere { volume: id.clone(), node: known.node_name.clone() }),
        }
    }

    /// Returns true if the standby copy is all that is left of a volume. After a restore, the next sync would overwrite it.
    fn has_only_standby(&self, id: &VolumeId) -> bool {
        let is_lost = |volume: &Volume| volume.is_missing() || !self.nodes.contains_key(&volume.node);
        self.volumes.get(id).is_some_and(is_lost) && self.standby(id).is_some_and(|it| it.synced.is_some())
    }

    fn advance_transfer(&mut self, id: TransferId, step: TransferStep) -> ApplyResult {
        let mut transfer =
            self.transfers.get(&id).filter(|it| it.is_active()).cloned().ok_or(DataRefusal::Overtaken)?;
        let at = self.time;
        transfer.state = match (step, &transfer.state) {
            (TransferStep::Complete { .. }, _) if transfer.is_switch => {
                return Err(DataRefusal::Overtaken.into());
            }
            (TransferStep::Complete { .. }, _) if transfer.is_failover() => self.fail_over(&transfer)?,
            (TransferStep::Copied(bytes), TransferState::Copying) if !transfer.is_failover() => {
                transfer.bytes = bytes;
                TransferState::Copied
            }
            (TransferStep::Pause, TransferState::Copied) => self.pause(&transfer)?,
            (TransferStep::Resume, _) if transfer.from().is_some() => TransferState::Copying,
            (TransferStep::Resume, TransferState::Paused { .. }) => TransferState::Copied,
            (TransferStep::Complete { bytes, .. }, _) if !transfer.makes_copies() => {
                if let TransferKind::Verify { backup } = &transfer.kind {
                    self.note_intact(backup);
                }
                transfer.bytes = bytes;
                TransferState::Done { paused_at: None, at }
            }
            (TransferStep::Complete { paused_at: Some(named), bytes }, TransferState::Paused { at })
                if named == *at =>
            {
                transfer.bytes = bytes;
                self.complete(&transfer, named)?
            }
            (TransferStep::Fail(reason), _) => TransferState::Failed { reason, at },
            (TransferStep::Cancel, _) => TransferState::Cancelled { at },
            _ => return Err(DataRefusal::Overtaken.into()),
        };
        self.put_transfer(transfer);
        Ok(CommandOutput::Plain)
    }

    /// Stops the users. A task isn't stopped for it, and the services shouldn't wait for its end.
    fn pause(&mut self, transfer: &Transfer) -> Result<TransferState, Rejected> {
        if let Some(failed) = self.untied(transfer) {
            return Ok(failed);
        }
        if self.transfer_users(transfer).any(|user| user.is_task) {
            return Err(DataRefusal::Overtaken.into());
        }
        let mut users: Vec<AllocId> = self.transfer_users(transfer).map(|user| user.id.clone()).collect();
        users.extend(self.seeding_sidecars(&users));
        let reason = if transfer.changes_node() { StopReason::Moved } else { StopReason::Replaced };
        self.stop_allocs(&users, reason)?;
        self.keep_completions(&users);
        self.forget_final_sync(transfer);
        Ok(TransferState::Paused { at: self.time })
    }

    fn fail_over(&mut self, transfer: &Transfer) -> Result<TransferState, Rejected> {
        if let Some(failed) = self.untied(transfer) {
            return Ok(failed);
        }
        let users: Vec<Alloc> = self.transfer_users(transfer).cloned().collect();
        self.fence_users(&users)?;
        self.forget_crashes(&users, Duration::MAX);
        self.complete(transfer, transfer.id.stamp())
    }

    /// Counts the users on a volume's old node as ended. That node stops them when it is back.
    pub(super) fn fence_users(&mut self, users: &[Alloc]) -> Result<(), Rejected> {
        self.stop_allocs(&users.iter().map(|user| user.id.clone()).collect::<Vec<_>>(), StopReason::Moved)?;
        for user in users {
            self.report_allocs(user.node, vec![self.fenced(user)], &mut ChangedState::default())?;
        }
        Ok(())
    }

    fn complete(&mut self, transfer: &Transfer, paused_at: Timestamp) -> Result<TransferState, Rejected> {
        let lacks_last_changes = transfer.standby.is_some() && !self.awaits_standby_node(transfer);
        if lacks_last_changes || self.transfer_users(transfer).next().is_some() {
            return Err(DataRefusal::Overtaken.into());
        }
        if let Some(failed) = self.untied(transfer) {
            return Ok(failed);
        }
        // The data may have gone missing since a restore began.
        if self.level >= PRESENCE
            && matches!(transfer.kind, TransferKind::Restore { .. } | TransferKind::Import)
            && let Some(id) = transfer.volume_ids().find(|id| self.has_only_standby(id))
        {
            let reason = format!("the data of {id} is missing, and its standby copy may be newer");
            return Ok(TransferState::Failed { reason, at: self.time });
        }
        for (id, size) in transfer.volume_ids().zip(transfer.volumes.values()) {
            self.install_copy(transfer, id, *size)?;
        }
        Ok(TransferState::Done { paused_at: Some(paused_at), at: self.time })
    }

    /// Makes a transfer's copy the data of one volume.
    fn install_copy(
        &mut self,
        transfer: &Transfer,
        id: VolumeId,
        size: Option<Bytes>,
    ) -> Result<(), Rejected> {
        let was_mirrored = self.mirror_of(&id).is_some_and(|mirror| mirror.plan.volumes.contains(&id.name));
        // The mirror may have ended with a node that was removed.
        let is_restore = matches!(transfer.kind, TransferKind::Restore { .. } | TransferKind::Import);
        let needs_mirror =
            was_mirrored || is_restore && self.volumes_to_mirror(&id.project).contains(&id.name);
        // The time is a copy's id, so it must differ from that of the primary's.
        let replaced_at = Timestamp(self.time.max(transfer.stamp()).0.saturating_sub(1));
        let kept = LeftoverKind::Mirror { replaced_at };
        self.unmirror_as(&id, if self.level >= MIRROR_CHANGES { kept } else { LeftoverKind::Copy });
        let mut new = Volume {
            copied_at: Some(transfer.stamp()),
            presence: self.recordable(Presence::Present),
            owner: self.reclaim_place(&id, transfer)?,
            awaits_mirror: needs_mirror && size.is_some() && self.can_await_mirror(transfer.to),
            ..self.created(transfer.to, size)?
        };
        if let Some(old) = self.volumes.get(&id).cloned() {
            let kind = if transfer.is_failover() { LeftoverKind::Diverged } else { LeftoverKind::Copy };
            self.leave_over(Leftover { volume: id.clone(), node: old.node, stamp: old.stamp(), kind });
            if !transfer.changes_node() {
                self.record_former_data(&id, &old, self.time.max(transfer.stamp()));
            }
            new.standby = self.standby_after(&id, &new);
            new.size = if old.is_cloud() { old.size } else { new.size };
            if let Some(source) = old.directory.as_ref().filter(|_| old.node_name != new.node_name) {
                self.follow_directory(&id.project, source, &old.node_name, &new.node_name);
            }
            new.directory = old.directory;
            (new.created_at, new.backups, new.disk) = (old.created_at, old.backups, old.disk);
            (new.data_created_at, new.copied_from, new.clean_task) =
                (old.data_created_at, old.copied_from, old.clean_task);
        }
        if let Some(origin) = transfer.origins.get(&id.name) {
            new.set_origin(origin);
        }
        new.clean_task = transfer.clean_task.clone().or(new.clean_task);
        self.volumes.insert(id, new);
        Ok(())
    }

    /// The failure of a transfer that would part volumes which need one node. A deploy may have tied them since it began.
    fn untied(&self, transfer: &Transfer) -> Option<TransferState> {
        let tied = transfer.volume_ids().flat_map(|id| self.tied_volumes(&id));
        let others = tied.map(|name| VolumeId::new(&transfer.project, &name)).filter(|id| !transfer.has(id));

        // A mirror fails over without the host paths of its users. A transfer that moves nothing doesn't part them any further.
        let is_in_place = |id| self.volumes.get(&id).is_some_and(|volume| volume.node == transfer.to);
        let ignores_host_paths = self.level >= STRANDED_HOST_PATHS && transfer.volume_ids().all(is_in_place);
        let is_apart = |volume: &&Volume| {
            volume.node != transfer.to
                && self.nodes.contains_key(&volume.node)
                && !(ignores_host_paths && volume.is_host_path())
        };

        let (id, volume) =
            others.filter_map(|id| Some((id.clone(), self.volumes.get(&id).filter(is_apart)?))).next()?;
        let reason = format!("its users need the volume {id} too, which is on {}", volume.node_name);
        Some(TransferState::Failed { reason, at: self.time })
    }

    /// Ends the active transfers for which `end` gives a state.
    pub(crate) fn end_transfers(&mut self, end: impl Fn(&Transfer) -> Option<TransferState>) {
        let ended = self.active_transfers().filter_map(|it| Some(Transfer { state: end(it)?, ..it.clone() }));
        for transfer in ended.collect::<Vec<_>>() {
            self.put_transfer(transfer);
        }
    }

    /// Fails the transfers of a node that was removed, and forgets its standby copies and what it was to remove.
    pub(super) fn end_transfers_of(&mut self, node: NodeId, reason: &str) {
        let failed = TransferState::Failed { reason: reason.to_owned(), at: self.time };
        self.end_transfers(|it| (it.to == node || it.from() == Some(node)).then(|| failed.clone()));
        self.drop_standbys_on(node);
        self.remove_from_mirrors(node);
        self.leftovers = self.leftovers.iter().filter(|leftover| leftover.node != node).cloned().collect();
    }

    pub(super) fn cancel_drain_moves(&mut self, node: NodeId) {
        let (kind, at) = (TransferKind::Move { from: node, is_for_drain: true }, self.time);
        self.end_transfers(|it| (it.kind == kind).then_some(TransferState::Cancelled { at }));
    }

    pub(super) fn put_transfer(&mut self, transfer: Transfer) {
        let is_given_up =
            matches!(transfer.state, TransferState::Failed { .. } | TransferState::Cancelled { .. });
        for volume in transfer.volume_ids().filter(|_| {
            is_given_up && transfer.makes_copies() && transfer.standby.is_none() && !transfer.is_switch
        }) {
            let stamp = Some(transfer.id.stamp());
            self.leave_over(Leftover { volume, node: transfer.to, stamp, kind: LeftoverKind::Copy });
        }
        for id in transfer.volume_ids().filter(|_| transfer.makes_copies()) {
            match &transfer.state {
                TransferState::Done { .. } => self.end_recovery_of(&id),
                TransferState::Failed { reason, .. } => self.fail_recovery_of(id, reason.clone()),
                TransferState::Cancelled { .. } => self.fail_recovery_of(id, "it was cancelled".to_owned()),
                TransferState::Copying | TransferState::Copied | TransferState::Paused { .. } => {}
            }
        }
        if !transfer.is_active() {
            self.note_change_to_save();
            if self.transfers.get(&transfer.id).is_none_or(Transfer::is_active) {
                self.notify_of_transfer(&transfer);
            }
        }
        self.transfers.insert(transfer.id, transfer);
        let ended = self.transfers.values().filter_map(|it| Some((it.ended_at()?, it.id)));
        let ended: Vec<_> = ended.collect();
        if let Some((_, oldest)) = ended.iter().min().filter(|_| ended.len() > limits::TRANSFERS_KEPT) {
            self.transfers.remove(oldest);
        }
    }

    pub(super) fn leave_over(&mut self, leftover: Leftover) {
        // A node that has yet to set this data aside would delete it first.
        let is_to_be_kept = self.level >= MIRROR_CHANGES
            && self.leftovers.contains(&Leftover { kind: LeftoverKind::Diverged, ..leftover.clone() });
        if self.nodes.contains_key(&leftover.node) && !is_to_be_kept {
            self.leftovers.insert(leftover);
        }
    }
}
