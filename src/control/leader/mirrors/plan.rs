//! Plans the mirrors of one project on one node: their volumes, their secondaries, and their merges.

use std::collections::BTreeSet;
use std::time::Duration;

use mill_fsm::Cluster;
use mill_fsm::level::MIRROR_CHANGES;
use mill_fsm::mirror::{Mirror, MirrorCommand, MirrorPhase, MirrorPlan};
use mill_fsm::presence::Presence;
use mill_fsm::volume::Volume;
use mill_fsm::volume_kind::Backing;
use mill_model::mirror::MirrorKey;
use mill_model::names::VolumeName;
use mill_model::{NodeId, ProjectName, ServiceSpec, VolumeId};

use super::{choose_secondary, choose_successor, replacement_time, requires_zones};
use crate::leader::departures::drains_volumes;
use crate::leader::transfers::VolumeGroup;
use crate::leader::{Decision, DownNodes, LeaderInput};

/// Time for which services wait for a mirror that reports no trouble. It connects, and copies a new volume, in some seconds.
const FIRST_COPY_WITHIN: Duration = Duration::from_secs(60);

pub(super) struct Planner<'a> {
    pub(super) facts: &'a LeaderInput<'a>,
    pub(super) idle: &'a DownNodes,
    pub(super) project: &'a ProjectName,
    pub(super) primary: NodeId,
    pub(super) decision: &'a mut Decision,
}

impl<'a> Planner<'a> {
    pub(super) fn plan(mut self, random: &mut dyn FnMut() -> u64) {
        let cluster = self.facts.cluster;
        // A deploy or a transfer passes through states in which other volumes seem to be needed.
        let is_changing = cluster.active_deploy(self.project).is_some()
            || cluster.active_transfers().any(|it| it.project == *self.project && it.makes_copies());
        let needed = (!is_changing).then(|| cluster.volumes_to_mirror(self.project));

        self.release_troubled();
        let mut joining = self.joining_volumes(needed.as_ref());
        for mirror in self.mirrors() {
            match &needed {
                _ if self.decision.takes_resources() => {}
                Some(needed) => self.revise(mirror, needed, &mut joining),
                None => self.replace_failed(mirror),
            }
        }
        // A secondary is chosen by its free resources. The next decision follows as soon as this one is applied.
        if self.decision.takes_resources() {
            return;
        }
        if !joining.is_empty() && cluster.can_mirror(self.primary) {
            self.create(&mut joining, random);
        }
        if cluster.level >= MIRROR_CHANGES && !self.merge() {
            self.end_waits(&joining);
        }
    }

    /// Lists the mirrors, the oldest first.
    fn mirrors(&self) -> impl Iterator<Item = &'a Mirror> + use<'a> {
        let Self { facts, project, primary, .. } = *self;
        facts.cluster.mirrors.values().filter(move |it| it.project == *project && it.pair.primary == primary)
    }

    fn volumes(&self) -> impl Iterator<Item = (&'a VolumeId, &'a Volume)> + use<'a> {
        let Self { facts, project, primary, .. } = *self;
        let all = facts.cluster.volumes.iter();
        all.filter(move |(id, it)| id.project == *project && it.node == primary && !it.is_deleted)
    }

    /// A mirror that doesn't work may keep its services from starting. A deploy that drops the requirement must not wait for them.
    fn release_troubled(&mut self) {
        let Some(deploy) = self.facts.cluster.active_deploy(self.project) else { return };
        let services = &deploy.target.services;
        if services.is_empty() || services.iter().any(ServiceSpec::requires_high_availability) {
            return;
        }
        for mirror in self.mirrors() {
            if mirror.primary_report.trouble.is_some() && !mirror.plan.volumes.is_empty() {
                let plan = MirrorPlan { volumes: BTreeSet::new(), secondary: mirror.plan.secondary };
                self.decision.commands.push(MirrorCommand::Plan(mirror.id, plan).into());
            }
        }
    }

    /// Returns the volumes that are ready for their first mirror. Those that are created together get it together.
    fn joining_volumes(&self, needed: Option<&BTreeSet<VolumeName>>) -> BTreeSet<VolumeName> {
        let cluster = self.facts.cluster;
        let is_being_created = |(id, volume): (&VolumeId, &Volume)| {
            volume.awaits_mirror
                && volume.presence == Presence::New
                && cluster.volume_users(id).next().is_some()
        };
        if self.volumes().any(is_being_created) {
            return BTreeSet::new();
        }

        let is_ready = |(id, volume): &(&VolumeId, &Volume)| {
            // The node finishes a transfer before it forgets the leftover of that.
            let is_settled = !cluster.leftovers.iter().any(|it| it.volume == **id && it.node == volume.node);
            (volume.awaits_mirror || needed.is_some_and(|names| names.contains(&id.name)))
                && volume.backing() == Backing::Image
                && volume.presence == Presence::Present
                && is_settled
                && cluster.mirror_of(id).is_none()
                && cluster.transfer_of(id).is_none()
        };
        let mut names = BTreeSet::new();
        names.extend(self.volumes().filter(is_ready).map(|(id, _)| id.name.clone()));
        names
    }

    /// Before the level of merges, the oldest mirror takes the `joining` volumes, and leaves its sync for that.
    fn revise(&mut self, mirror: &Mirror, needed: &BTreeSet<VolumeName>, joining: &mut BTreeSet<VolumeName>) {
        let cluster = self.facts.cluster;
        // A volume that no service mounts, as after `mill down`, keeps its mirror.
        let stays = |id: &VolumeId| needed.contains(&id.name) || !cluster.is_needed_by_a_service(id);
        let mut volumes = BTreeSet::new();
        volumes.extend(mirror.volume_ids().chain(mirror.planned_ids()).filter(stays).map(|id| id.name));
        if cluster.level < MIRROR_CHANGES {
            volumes.append(joining);
        }

        let tied = self
            .mirrors()
            .take_while(|older| older.id < mirror.id)
            .find(|it| are_tied(cluster, it, &volumes));
        let secondary = match tied {
            Some(older) => older.plan.secondary,
            None => self.secondary_of(mirror, &group(&volumes)),
        };
        let plan = MirrorPlan { volumes, secondary };
        if plan != mirror.plan {
            self.decision.commands.push(MirrorCommand::Plan(mirror.id, plan).into());
        }
    }

    /// Empties `volumes`, unless no node can be their secondary. That of the project's other volumes is preferred.
    fn create(&mut self, volumes: &mut BTreeSet<VolumeName>, random: &mut dyn FnMut() -> u64) {
        let cluster = self.facts.cluster;
        let beside = self.mirrors().find_map(|mirror| mirror.plan.secondary);
        let secondary = match self.mirrors().find(|mirror| are_tied(cluster, mirror, volumes)) {
            Some(tied) => tied.plan.secondary,
            None => self
                .choose_with_room(&group(volumes), |node| Some(node) == beside)
                .or_else(|| self.choose(&group(volumes), |_| true)),
        };
        if secondary.is_none() {
            return;
        }

        let key = MirrorKey(u128::from(random()) << 64 | u128::from(random()));
        let plan = MirrorPlan { volumes: std::mem::take(volumes), secondary };
        let create =
            MirrorCommand::Create { project: self.project.clone(), primary: self.primary, key, plan };
        self.decision.commands.push(create.into());
    }

    /// Returns true if two mirrors are merged.
    fn merge(&mut self) -> bool {
        let cluster = self.facts.cluster;
        let merge = self.mirrors().find_map(|into| {
            let from = self.mirrors().find(|from| cluster.can_merge(into, from))?;
            Some(MirrorCommand::Merge { into: into.id, from: from.id })
        });
        let is_merged = merge.is_some();
        self.decision.commands.extend(merge.map(Into::into));
        is_merged
    }

    /// Lets the containers of new data start once their mirror is in sync, or if it won't be soon. `unplaced` can have none.
    fn end_waits(&mut self, unplaced: &BTreeSet<VolumeName>) {
        let cluster = self.facts.cluster;
        for (id, volume) in self.volumes().filter(|(_, volume)| volume.awaits_mirror) {
            let is_over = match cluster.mirror_of(id) {
                Some(mirror) => !self.is_worth_waiting_for(mirror, volume),
                None => unplaced.contains(&id.name),
            };
            if is_over {
                self.decision.commands.push(MirrorCommand::EndWait(id.clone()).into());
            }
        }
    }

    fn is_worth_waiting_for(&mut self, mirror: &Mirror, volume: &Volume) -> bool {
        // A primary that has just returned gets that time again.
        let connected_for = self.facts.session_ages.get(&self.primary);
        let after_return =
            connected_for.map(|age| self.facts.now.after(FIRST_COPY_WITHIN.saturating_sub(*age)));
        let deadline =
            mirror.unprotected_since.after(FIRST_COPY_WITHIN).max(after_return.unwrap_or_default());
        if self.facts.now < deadline {
            self.decision.wake_at(deadline);
        }
        let is_sending_data = mirror.pair.phase == MirrorPhase::Copying && !volume.is_blank();
        !mirror.is_in_sync()
            && mirror.plan.secondary.is_some_and(|node| !self.idle.contains(&node))
            && mirror.primary_report.trouble.is_none()
            && mirror.secondary_report.trouble.is_none()
            && (self.facts.now < deadline || is_sending_data)
    }

    /// Keeps the present secondary unless another node is better.
    fn secondary_of(&mut self, mirror: &Mirror, volumes: &VolumeGroup) -> Option<NodeId> {
        let Self { facts, idle, .. } = *self;
        let Some(present) = mirror.plan.secondary else { return self.choose(volumes, |_| true) };

        if let Some(next) = self.successor_of_failed(mirror, volumes) {
            return Some(next);
        }

        let is_working =
            !idle.contains(&present) && facts.cluster.nodes.get(&present).is_some_and(|node| !node.drains);
        let should_go = drains_volumes(facts.cluster, present)
            || is_working && self.choose(volumes, |node| node == present).is_none();
        let next = if should_go {
            self.choose_with_room(volumes, |node| node != present)
        } else if is_working && !self.is_in_right_zone(volumes, present) {
            self.choose_with_room(volumes, |node| facts.cluster.are_in_different_zones(self.primary, node))
        } else {
            None
        };
        Some(next.unwrap_or(present))
    }

    fn is_in_right_zone(&self, volumes: &VolumeGroup, secondary: NodeId) -> bool {
        let cluster = self.facts.cluster;
        cluster.are_in_different_zones(self.primary, secondary)
            || !requires_zones(cluster, (self.project, volumes))
    }

    /// While the project changes, only a secondary that has failed is replaced. A deploy may stay open for days.
    fn replace_failed(&mut self, mirror: &Mirror) {
        let is_in_transfer = mirror.volume_ids().any(|id| self.facts.cluster.transfer_of(&id).is_some());
        if !is_in_transfer
            && let Some(next) = self.successor_of_failed(mirror, &group(&mirror.plan.volumes))
            && mirror.plan.secondary != Some(next)
        {
            let plan = MirrorPlan { secondary: Some(next), ..mirror.plan.clone() };
            self.decision.commands.push(MirrorCommand::Plan(mirror.id, plan).into());
        }
    }

    /// Returns `None` unless the planned secondary has failed for long. It stays if no other node fits.
    fn successor_of_failed(&mut self, mirror: &Mirror, volumes: &VolumeGroup) -> Option<NodeId> {
        let Self { facts, idle, .. } = *self;
        let present = mirror.plan.secondary?;
        // Volumes that fail over together need the same node, so each of their mirrors must work there.
        let together = self
            .mirrors()
            .filter(|it| it.id == mirror.id || are_tied(facts.cluster, it, &mirror.plan.volumes));
        let replace_at = together.filter_map(|it| replacement_time(it, present, idle)).min()?;
        if facts.now < replace_at {
            self.decision.wake_at(replace_at);
            return None;
        }
        Some(self.choose_next(volumes, present).unwrap_or(present))
    }

    /// After a node that is up, it takes the others in turn. The leader would otherwise alternate between two that fail for a
    /// reason that it doesn't know.
    fn choose_next(&self, volumes: &VolumeGroup, failed: NodeId) -> Option<NodeId> {
        if self.idle.contains(&failed) {
            return self.choose_with_room(volumes, |_| true);
        }

        // From the primary's own zone, a mirror that requires another would go back to the node that has failed.
        let may_return = self.facts.cluster.are_in_different_zones(self.primary, failed);
        let nodes = || self.facts.cluster.nodes.keys().copied();
        let in_turn = nodes().filter(|node| *node > failed).chain(nodes().filter(|node| *node < failed));
        in_turn
            .filter(|next| !may_return || self.is_in_right_zone(volumes, *next))
            .find_map(|next| self.choose_with_room(volumes, |node| node == next))
    }

    fn choose_with_room(
        &self,
        volumes: &VolumeGroup,
        is_candidate: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let is_candidate = |node| node != self.primary && is_candidate(node);
        choose_successor(self.facts.cluster, self.idle, (self.project, volumes), is_candidate).ok()
    }

    fn choose(&self, volumes: &VolumeGroup, is_candidate: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let is_candidate = |node| node != self.primary && is_candidate(node);
        choose_secondary(self.facts.cluster, self.idle, (self.project, volumes), is_candidate).ok()
    }
}

/// Returns true if some volumes can fail over only together with those of a mirror.
fn are_tied(cluster: &Cluster, mirror: &Mirror, volumes: &BTreeSet<VolumeName>) -> bool {
    let first = mirror.volume_ids().chain(mirror.planned_ids()).next();
    first.is_some_and(|id| !cluster.tied_volumes(&id).is_disjoint(volumes))
}

fn group(volumes: &BTreeSet<VolumeName>) -> VolumeGroup {
    let mut group = VolumeGroup::new();
    group.extend(volumes.iter().map(|name| (name.clone(), None)));
    group
}
