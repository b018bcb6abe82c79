//! Creates mirrors, applies the steps of their nodes, and takes volumes and nodes out of them.

use std::collections::{BTreeMap, BTreeSet};

use mill_model::limits::MIRROR_PORTS;
use mill_model::mirror::{MirrorEpoch, MirrorId, MirrorKey};
use mill_model::names::VolumeName;
use mill_model::notice::NoticeKind;
use mill_model::{Bytes, NodeId, ProjectName, ProjectSpec, RunAction, VolumeId};

use crate::cluster::Cluster;
use crate::command::{ApplyResult, CommandOutput};
use crate::deploy::{Deploy, DeployKind};
use crate::level::MIRROR_CHANGES;
use crate::mirror::{
    Mirror, MirrorCommand, MirrorPhase, MirrorPlan, MirrorReport, MirrorRequest, MirrorStep, MirroredVolume,
    OldCopy, Pair,
};
use crate::presence::Presence;
use crate::rejected::{DataRefusal, Rejected};
use crate::transfer::{Leftover, LeftoverKind, Transfer, TransferState};
use crate::volume::Volume;
use crate::volume_kind::{Backing, Operation};

impl Cluster {
    pub(super) fn run_mirror_command(&mut self, command: MirrorCommand) -> ApplyResult {
        match command {
            MirrorCommand::Create { project, primary, key, plan } => {
                let mirror = self.new_mirror(project, primary, key);
                self.plan_mirror(mirror, plan)?;
            }
            MirrorCommand::Plan(id, plan) => self.plan_mirror(self.known_mirror(id)?, plan)?,
            MirrorCommand::Advance(request) => self.advance_mirror(&request)?,
            MirrorCommand::Report { id, node, report } => {
                let mirror = self.mirrors.get_mut(&id).filter(|it| it.pair.has(node));
                let mirror = mirror.ok_or(DataRefusal::Overtaken)?;
                if mirror.pair.primary == node {
                    mirror.primary_report = report;
                } else {
                    mirror.secondary_report = report;
                }
            }
            MirrorCommand::Grow(id, size) => {
                if self.is_growth_blocked(&id) {
                    return Err(DataRefusal::InTransfer(id).into());
                }
                self.check_operation(&id, Operation::Grow)?;
                let volume = self.volumes.get_mut(&id).filter(|it| it.size.is_some_and(|old| old < size));
                volume.ok_or(DataRefusal::Overtaken)?.size = Some(size);
            }
            MirrorCommand::AdvanceGrowth { volume, node, growth } => {
                self.advance_growth(&volume, node, growth)?;
            }
            MirrorCommand::Merge { into, from } => self.merge_mirrors(into, from)?,
            MirrorCommand::Shrink { id, epoch } => self.shrink_mirror(id, epoch)?,
            MirrorCommand::GiveUp { id, epoch } => {
                let mirror = self.mirrors.get_mut(&id).filter(|it| it.is_in_sync() && it.pair.epoch == epoch);
                mirror.ok_or(DataRefusal::Overtaken)?.is_primary_given_up = true;
            }
            MirrorCommand::EndWait(id) => {
                self.volumes.get_mut(&id).ok_or(DataRefusal::Overtaken)?.awaits_mirror = false;
            }
            MirrorCommand::ReportRoom(node, room) => {
                self.nodes.get_mut(&node).ok_or(DataRefusal::Overtaken)?.volume_room = room;
            }
        }
        Ok(CommandOutput::Plain)
    }

    /// Lists the transferred data that waits for its mirror, and whose services a deploy starts. A person may do that, because a
    /// large copy may take too long.
    pub fn mirror_waits_ended_by(&self, target: &ProjectSpec, kind: &DeployKind) -> Vec<VolumeId> {
        let DeployKind::RunState { action: RunAction::Start, services } = kind else { return vec![] };
        let is_started = |id: &VolumeId, volume: &Volume| {
            let specs = services.iter().filter_map(|name| target.service(name));
            specs.flat_map(|spec| spec.container.persistent_volumes()).any(|mount| mount.name == id.name)
                || volume.owner.as_ref().is_some_and(|owner| services.contains(&owner.service))
        };
        let own = self.volumes.iter().filter(|(id, _)| id.project == target.name);
        let waiting =
            own.filter(|(id, volume)| volume.awaits_mirror && !volume.is_blank() && is_started(id, volume));
        waiting.map(|(id, _)| id.clone()).collect()
    }

    pub(super) fn start_without_mirrors(&mut self, deploy: &Deploy) {
        for id in self.mirror_waits_ended_by(&deploy.target, &deploy.kind) {
            if let Some(volume) = self.volumes.get_mut(&id) {
                volume.awaits_mirror = false;
            }
        }
    }

    /// Takes a volume out of its mirror, because its data is replaced or given up.
    pub(super) fn unmirror(&mut self, id: &VolumeId) {
        self.unmirror_as(id, LeftoverKind::Copy);
    }

    /// A usable second copy becomes a leftover of the kind `usable`.
    pub(super) fn unmirror_as(&mut self, id: &VolumeId, usable: LeftoverKind) {
        let Some(mut mirror) = self.mirror_of(id).cloned() else { return };
        mirror.plan.volumes.remove(&id.name);
        if mirror.volumes.remove(&id.name).is_some() {
            let is_lost = |volume: &Volume| volume.is_missing() || !self.nodes.contains_key(&volume.node);
            // The last copy stays even if it was being overwritten. It may be complete, or a person may salvage it.
            let is_needed =
                mirror.pair.phase == MirrorPhase::Ahead || self.volumes.get(id).is_some_and(is_lost);
            let best = mirror.old_copy().map(|copy| copy.node);
            let best = best.or(mirror.pair.secondary.filter(|_| mirror.is_in_sync()));
            for node in mirror.pair.secondary.into_iter().chain(mirror.former.map(|copy| copy.node)) {
                let kind = match best {
                    _ if is_needed => LeftoverKind::Diverged,
                    Some(best) if best == node => usable,
                    _ => LeftoverKind::Copy,
                };
                self.leave_copy(id.clone(), node, kind);
            }
        }
        self.put_mirror(mirror);
    }

    /// Lets the mirrors of a removed node continue without it. A usable copy keeps its mirror, for a failover.
    pub(super) fn remove_from_mirrors(&mut self, node: NodeId) {
        for (_, mut mirror) in self.mirrors.clone() {
            mirror.plan.secondary.take_if(|planned| *planned == node);
            mirror.former.take_if(|copy| copy.node == node);
            if mirror.pair.secondary == Some(node) {
                mirror.pair = mirror.pair.without_secondary();
                mirror.copy_complete_at = None;
                self.note_new_secondary(&mut mirror);
            }
            let is_lost = !self.nodes.contains_key(&mirror.pair.primary) && !mirror.has_usable_copy();
            let ids: Vec<VolumeId> = mirror.volume_ids().chain(mirror.planned_ids()).collect();
            self.put_mirror(mirror);
            if is_lost {
                ids.iter().for_each(|id| self.unmirror(id));
            }
        }
    }

    pub(super) fn known_mirror(&self, id: MirrorId) -> Result<Mirror, DataRefusal> {
        self.mirrors.get(&id).cloned().ok_or(DataRefusal::Overtaken)
    }

    fn new_mirror(&self, project: ProjectName, primary: NodeId, key: MirrorKey) -> Mirror {
        let after_last = self.mirrors.get_max().map_or(0, |(last, _)| last.0.saturating_add(1));
        let id = MirrorId(self.time.0.max(after_last));
        Mirror {
            id,
            project,
            key,
            pair: Pair {
                // A node may still have the epoch of an earlier mirror beside the data.
                epoch: MirrorEpoch(id.0),
                primary,
                secondary: None,
                phase: MirrorPhase::Left,
                primary_epoch: MirrorEpoch::default(),
            },
            volumes: BTreeMap::new(),
            plan: MirrorPlan::default(),
            copy_complete_at: None,
            former: None,
            is_primary_given_up: false,
            absent_in_recovery: BTreeSet::new(),
            unprotected_since: self.time,
            primary_report: MirrorReport::default(),
            secondary_report: MirrorReport::default(),
        }
    }

    fn plan_mirror(&mut self, mirror: Mirror, plan: MirrorPlan) -> Result<(), Rejected> {
        let mirror = Mirror { plan, ..mirror };
        if let Some(secondary) = mirror.plan.secondary {
            self.name_of(secondary)?;
        }
        for id in mirror.volume_ids().chain(mirror.planned_ids()) {
            self.check_no_transfer(&id)?;
            self.check_operation(&id, Operation::AddMirror)?;

            // A directory must have become an image by now.
            let is_eligible = |it: &Volume| {
                it.node == mirror.pair.primary && it.backing() == Backing::Image && !it.is_deleted
            };
            if !self.volumes.get(&id).is_some_and(is_eligible)
                || self.mirror_of(&id).is_some_and(|other| other.id != mirror.id)
                || mirror.plan.secondary == Some(mirror.pair.primary)
            {
                return Err(DataRefusal::Overtaken.into());
            }
        }
        self.put_mirror(mirror);
        Ok(())
    }

    fn advance_mirror(&mut self, request: &MirrorRequest) -> Result<(), Rejected> {
        let mut mirror = self.known_mirror(request.id)?;
        if request.step == MirrorStep::Promote && self.unmirrored_neighbour(&mirror).is_some() {
            return Err(DataRefusal::Overtaken.into());
        }
        let was_in_sync = mirror.is_in_sync();
        mirror.pair = mirror
            .pair
            .after(request.node, request.epoch, request.phase, request.step)
            .ok_or(DataRefusal::Overtaken)?;
        if was_in_sync {
            mirror.copy_complete_at = Some(self.time);
            mirror.unprotected_since = self.time;
        }

        self.notify_of_step(&mirror, request.step, was_in_sync);
        if matches!(request.step, MirrorStep::ContinueAlone | MirrorStep::Promote) {
            self.set_absent_copy_aside(&mut mirror);
        }
        match request.step {
            MirrorStep::ContinueAlone => self.apply_plan(&mut mirror, &request.sizes),
            MirrorStep::Start => mirror.copy_complete_at = None,
            MirrorStep::Ahead => mirror.copy_complete_at = Some(self.time),
            MirrorStep::Promote => self.follow_primary(&mut mirror)?,
            MirrorStep::InSync => {
                self.drop_former_copy(&mut mirror);
                self.note_short_images(&mut mirror, &request.sizes);
            }
            MirrorStep::Leave
                if self.level >= MIRROR_CHANGES && request.sizes.values().any(|size| size.0 == 0) =>
            {
                mirror.copy_complete_at = None;
            }
            MirrorStep::Ready | MirrorStep::Leave => {}
        }
        // The users of a switch run again until the secondary has caught up.
        if let Some(switch) = self.switch_of(&mirror).filter(|_| !mirror.is_in_sync()).cloned() {
            let state = if [mirror.pair.secondary, mirror.plan.secondary].contains(&Some(switch.to)) {
                TransferState::Copying
            } else {
                TransferState::Failed { reason: "the mirror has left that node".to_owned(), at: self.time }
            };
            self.put_transfer(Transfer { state, ..switch });
        }
        self.put_mirror(mirror);
        Ok(())
    }

    fn notify_of_step(&mut self, mirror: &Mirror, step: MirrorStep, was_in_sync: bool) {
        let (kind, node, detail) = match step {
            // The end of its transfer is the notice.
            MirrorStep::Promote if self.switch_of(mirror).is_some() => return,
            MirrorStep::Promote if !mirror.absent_in_recovery.is_empty() => {
                (NoticeKind::VolumeFailedOver, Some(mirror.pair.primary), "the data that it had")
            }
            MirrorStep::Promote => {
                (NoticeKind::VolumeFailedOver, Some(mirror.pair.primary), "every committed write")
            }
            MirrorStep::InSync => (NoticeKind::MirrorInSync, mirror.pair.secondary, ""),
            _ if was_in_sync => (NoticeKind::MirrorBehind, mirror.pair.secondary, ""),
            _ => return,
        };
        mirror.volume_ids().for_each(|id| self.notify_of_volume(kind, &id, node, detail.to_owned()));
    }

    /// Must not fail: the primary's writes wait for this entry.
    fn apply_plan(&mut self, mirror: &mut Mirror, sizes: &BTreeMap<VolumeName, Bytes>) {
        for id in mirror.volume_ids().filter(|id| !mirror.plan.volumes.contains(&id.name)) {
            for node in mirror.pair.secondary.into_iter().chain(mirror.former.map(|copy| copy.node)) {
                self.leave_copy(id.clone(), node, LeftoverKind::Copy);
            }
        }
        mirror.volumes.retain(|name, _| mirror.plan.volumes.contains(name));
        if mirror.plan.secondary != mirror.pair.secondary {
            self.replace_secondary(mirror);
        }

        let planned = mirror.plan.volumes.clone();
        for (name, found) in sizes.iter().filter(|(name, _)| planned.contains(*name)) {
            let id = VolumeId::new(&mirror.project, name);
            let size = self.volumes.get(&id).and_then(|volume| volume.size).unwrap_or_default().max(*found);
            if let Some(mirrored) = mirror.volumes.get_mut(name) {
                mirrored.size = size;
            } else if let Some(port) = self.free_mirror_port(mirror) {
                self.drop_standby(&id);
                self.drop_former_copy(mirror);
                mirror
                    .volumes
                    .insert(name.clone(), MirroredVolume { port, size, growth: None, renumbering: None });
                mirror.copy_complete_at = None;
            }
        }
    }

    /// A primary whose disk was full has kept its smaller images. With their sizes in the state, they grow once it has the space.
    fn note_short_images(&self, mirror: &mut Mirror, sizes: &BTreeMap<VolumeName, Bytes>) {
        for (name, found) in sizes.iter().filter(|_| self.level >= MIRROR_CHANGES) {
            if let Some(volume) = mirror.volumes.get_mut(name) {
                volume.size = volume.size.min(*found);
            }
        }
    }

    /// The old secondary keeps a usable copy. If the new one is the former one, its copy counts again.
    fn replace_secondary(&mut self, mirror: &mut Mirror) {
        let returning = mirror.former.take_if(|copy| Some(copy.node) == mirror.plan.secondary);
        match (mirror.pair.secondary, mirror.copy_complete_at) {
            (Some(node), Some(complete_at)) if self.level >= MIRROR_CHANGES => {
                self.drop_former_copy(mirror);
                mirror.former = Some(OldCopy { node, complete_at });
            }
            (Some(node), _) => {
                mirror.volume_ids().for_each(|id| self.leave_copy(id, node, LeftoverKind::Copy));
            }
            (None, _) => {}
        }
        mirror.pair.secondary = mirror.plan.secondary;
        mirror.copy_complete_at = returning.map(|copy| copy.complete_at);
        self.note_new_secondary(mirror);
    }

    pub(super) fn drop_former_copy(&mut self, mirror: &mut Mirror) {
        if let Some(copy) = mirror.former.take() {
            mirror.volume_ids().for_each(|id| self.leave_copy(id, copy.node, LeftoverKind::Copy));
        }
    }

    /// Gives the volumes to the new primary, and counts their users on the old one as ended.
    pub(super) fn follow_primary(&mut self, mirror: &mut Mirror) -> Result<(), Rejected> {
        let node = mirror.pair.primary;
        let node_name = self.name_of(node)?;
        let ids: Vec<VolumeId> = mirror.volume_ids().collect();
        let at = self.time;
        self.end_transfers(|transfer| {
            let paused_at = if let TransferState::Paused { at } = transfer.state { at } else { at };
            let done = TransferState::Done { paused_at: Some(paused_at), at };
            let is_concerned = transfer.makes_copies() && ids.iter().any(|id| transfer.has(id));
            let is_done = transfer.is_switch && transfer.to == node;
            is_concerned.then_some(if is_done { done } else { TransferState::Cancelled { at } })
        });

        self.discard_new_neighbours(mirror)?;
        for id in &ids {
            let users: Vec<_> = self.volume_users(id).map(|(user, _)| user.clone()).collect();
            self.fence_users(&users)?;
            self.forget_recent_crashes(&users);
            if let Some(volume) = self.volumes.get_mut(id) {
                volume.node = node;
                volume.node_name = node_name.clone();
                volume.presence = Presence::Present;
                volume.fingerprint = None;
            }
        }

        if mirror.pair.secondary.take_if(|old| !self.nodes.contains_key(old)).is_some() {
            mirror.copy_complete_at = None;
        }
        mirror.plan.volumes.retain(|name| mirror.volumes.contains_key(name));
        mirror.plan.secondary = mirror.pair.secondary;
        mirror.primary_report = MirrorReport::default();
        self.note_new_secondary(mirror);
        self.note_change_to_save();
        Ok(())
    }

    /// The users of a mirror that has taken over create their new volumes again, on their new node.
    fn discard_new_neighbours(&mut self, mirror: &Mirror) -> Result<(), Rejected> {
        let tied = mirror.volume_ids().take(1).flat_map(|id| self.tied_volumes(&id));
        let mut ids: Vec<VolumeId> = tied.map(|name| VolumeId::new(&mirror.project, &name)).collect();
        ids.retain(|id| !mirror.has(id) && self.volumes.get(id).is_some_and(Volume::is_blank));
        for id in &ids {
            let users: Vec<_> = self.volume_users(id).map(|(user, _)| user.clone()).collect();
            self.fence_users(&users)?;
            self.discard_volume(id);
        }
        Ok(())
    }

    fn note_new_secondary(&self, mirror: &mut Mirror) {
        mirror.unprotected_since = self.time;
        mirror.secondary_report = MirrorReport::default();
    }

    fn free_mirror_port(&self, changed: &Mirror) -> Option<u16> {
        let all = || self.mirrors.values().chain([changed]).flat_map(|mirror| mirror.volumes.values());
        MIRROR_PORTS.into_iter().find(|port| all().all(|volume| volume.port != *port))
    }

    pub(super) fn leave_copy(&mut self, volume: VolumeId, node: NodeId, kind: LeftoverKind) {
        let stamp = self.volumes.get(&volume).and_then(Volume::stamp);
        let was_absent = self.mirror_of(&volume).is_some_and(|it| it.absent_in_recovery.contains(&node));
        let kind = if was_absent { LeftoverKind::Diverged } else { kind };
        self.leave_over(Leftover { volume, node, stamp, kind });
    }

    /// Forgets a mirror that has no volumes, and gets none.
    pub(super) fn put_mirror(&mut self, mut mirror: Mirror) {
        if !mirror.is_in_sync() {
            mirror.volumes.values_mut().for_each(|volume| volume.growth = None);
            mirror.is_primary_given_up = false;
        }
        if mirror.volumes.is_empty() && mirror.plan.volumes.is_empty() {
            self.mirrors.remove(&mirror.id);
        } else {
            self.mirrors.insert(mirror.id, mirror);
        }
    }
}
