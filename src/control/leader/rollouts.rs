//! Poses a service's replicas as a rollout, and turns its answer into commands.

use mill_fsm::level::REBALANCE;
use mill_fsm::{Alloc, Cluster, Command, StopReason, Target, Version};
use mill_model::spec::{Update, UpdateOrder, defaults};
use mill_model::{AllocId, DeployId, Phase, Resources, Timestamp, Workload};
use mill_scheduler::{Action, Health, Replica, Rollout, RolloutStatus, max_per_node};

use super::affinity::is_parted;
use super::departures::{cant_begin, drains, failing_nodes, keeps_failing, leaves_node};
use super::handover::must_stop_first;
use super::lost_replicas::is_given_up_when_lost;
use super::placement::{DownNodes, PlacementRequest, Placer};
use super::readiness::replica;
use super::shutdowns::is_left_to_finish;
use super::sidecars::Sidecars;
use super::{Decision, LeaderInput, meets_constraints};

/// Replicas of one service, seen from the version that shall run.
pub(super) struct RolloutInput<'a> {
    pub(super) workload: &'a Workload,
    pub(super) cluster: &'a Cluster,
    /// Version that should run. `None` if nothing should.
    pub(super) to: Option<Target>,
    /// Number of other replicas that must keep serving until the new ones replace them.
    pub(super) keep: u32,
    pub(super) update: &'a Update,
    /// Replicas that keep failing where they are or can't begin there, and may do better elsewhere.
    pub(super) moving: Vec<AllocId>,
    /// Lost stop-first replicas that keep their numbers, and count as finished. See [`Self::passing_over_lost`].
    pub(super) passed_over: Vec<AllocId>,
    /// Nodes that the leader doesn't reach.
    pub(super) unreached: &'a DownNodes,
    /// A version that runs beside this one, and whose replicas are left alone.
    pub(super) beside: Option<Version>,
    pub(super) sidecars: Sidecars<'a>,
    /// The order of `update`, unless a sidecar needs stop-first.
    pub(super) order: UpdateOrder,
    /// True in a rollback, which restores the replicas first. A drain moves them afterwards, if it can.
    pub(super) ignores_drains: bool,
    pub(super) now: Timestamp,
}

impl<'a> RolloutInput<'a> {
    pub(super) fn new(
        facts: &LeaderInput<'a>,
        workload: &'a Workload,
        to: Option<Target>,
        update: &'a Update,
    ) -> Self {
        let (cluster, unreached) = (facts.cluster, facts.unreached);
        let sidecars = Sidecars::of(cluster, workload);
        let order = if sidecars.must_stop_first() { UpdateOrder::StopFirst } else { update.order };
        Self {
            workload,
            cluster,
            to,
            keep: 0,
            update,
            moving: vec![],
            passed_over: vec![],
            unreached,
            beside: None,
            sidecars,
            order,
            ignores_drains: false,
            now: facts.now,
        }
    }

    /// Keeps a version at its count: replaces what is lost, stranded or keeps failing on its node.
    pub(super) fn keep_count(
        self,
        facts: &LeaderInput<'_>,
        cause: RolloutCause,
        placing: &mut Placer<'_>,
        decision: &mut Decision,
    ) {
        let posed = self.moving_what_fails(facts, placing, decision);
        let posed = posed.moving_what_is_stranded(facts, placing).keeping_what_serves();
        if let RolloutStatus::Going(mut actions) = posed.rollout().next_ignoring_failures() {
            posed.skip_drains_without_capacity(&mut actions, placing);
            posed.carry_out(actions, cause, placing, decision);
        }
    }

    /// Finds the replicas that their nodes can't begin, if others have room: the leader doesn't reach the node, or the node
    /// its container runtime. If that has been silent for long, running replicas are among them, and serve until their
    /// successors do.
    pub(super) fn moving_what_is_stranded(
        mut self,
        facts: &LeaderInput<'_>,
        placing: &mut Placer<'_>,
    ) -> Self {
        // Whether an order got through isn't known: two may run for a while.
        let Some(wanted) = self.wanted().filter(|_| self.order == UpdateOrder::StartFirst) else {
            return self;
        };
        let waits = |alloc: &&std::sync::Arc<Alloc>| {
            let is_unheard = alloc.status.revision == 0 && facts.unreached.contains(&alloc.node);
            let is_new = alloc.version == wanted.version && !alloc.is_task;
            let is_given_up = facts.without_runtime.contains(&alloc.node);
            is_new && alloc.is_wanted() && (is_unheard || is_given_up || cant_begin(alloc))
        };
        let waiting: Vec<AllocId> =
            self.cluster.allocs_of(self.workload).filter(waits).map(|alloc| alloc.id.clone()).collect();
        if !waiting.is_empty() {
            let room = if placing.has_better(wanted) { placing.room_for(wanted, waiting.len()) } else { 0 };
            let successors = self.successors();
            self.moving.extend(waiting.into_iter().take(room + successors));
        }
        self
    }

    /// Counts the replicas beyond the wanted number. One that has taken the last room must not be stopped as surplus.
    fn successors(&self) -> usize {
        let staying = self
            .cluster
            .allocs_of(self.workload)
            .filter(|it| it.is_wanted() && !it.is_task && self.stays(it));
        staying.count().saturating_sub(self.to.map_or(0, |target| target.replicas as usize))
    }

    /// Finds the replicas that keep failing on their nodes and have another to go to.
    fn moving_what_fails(
        mut self,
        facts: &LeaderInput<'_>,
        placing: &mut Placer<'_>,
        decision: &mut Decision,
    ) -> Self {
        let Some(wanted) = self.wanted() else { return self };
        let fails = |alloc: &&std::sync::Arc<Alloc>| {
            alloc.is_wanted() && alloc.version == wanted.version && keeps_failing(alloc)
        };
        let failing: Vec<_> = self.cluster.allocs_of(self.workload).filter(fails).collect();
        if failing.is_empty() || self.successors() == 0 && !placing.has_better(wanted) {
            return self;
        }
        let nodes = failing_nodes(self.cluster, self.workload, wanted.version).len();
        let patience = facts.timings.failing_moves_after * u32::try_from(nodes).unwrap_or(u32::MAX);
        for alloc in failing {
            let due = alloc.placed_at.after(patience);
            match due <= facts.now {
                true => self.moving.push(alloc.id.clone()),
                false => decision.wake_at(due),
            }
        }
        self
    }

    /// Lets a stop-first deploy finish without at most `most` replicas on nodes that are down. They may still run, so
    /// they get their successors after the deploy, when their nodes return or are removed.
    pub(super) fn passing_over_lost(mut self, most: u32) -> Self {
        let want = self.to.map_or(0, |target| target.replicas);
        let live = || self.cluster.allocs_of(self.workload).filter(|it| it.is_live() && !it.is_task);
        let has_own_number = |alloc: &Alloc| {
            alloc.index < want && live().all(|other| other.index != alloc.index || other.id == alloc.id)
        };
        let lost = live().filter(|alloc| alloc.status.phase == Phase::Lost && has_own_number(alloc));
        let lost: Vec<AllocId> = lost.map(|alloc| alloc.id.clone()).collect();
        if self.order == UpdateOrder::StopFirst && lost.len() <= most as usize {
            self.passed_over = lost;
        }
        self
    }

    /// Lets a deploy finish with as many replicas as the remaining nodes can hold, if version `from` can't have
    /// more either. The missing ones are placed after the deploy, when a node returns.
    pub(super) fn within_capacity(mut self, from: Option<Target>, down: &DownNodes) -> Self {
        let Some((to, from)) = self.to.zip(from) else { return self };
        let fewest = match self.order {
            UpdateOrder::StartFirst => 1,
            // See `passing_over_lost`.
            UpdateOrder::StopFirst
                if self.cluster.allocs_of(self.workload).any(|it| it.status.phase == Phase::Lost) =>
            {
                return self;
            }
            UpdateOrder::StopFirst => to.replicas - lost_replicas_max(to.replicas, self.update),
        };
        if let Some((new, old)) = self.replicas_max(to, down).zip(self.replicas_max(from, down))
            && (old.max(fewest)..to.replicas).contains(&new)
            && to.replicas <= from.replicas
        {
            self.to = Some(Target { replicas: new, ..to });
            self.keep = self.keep.min(new);
        }
        self
    }

    /// Returns the number of replicas of a version for which the nodes that are up have room, in the place of the present ones.
    fn replicas_max(&self, target: Target, down: &DownNodes) -> Option<u32> {
        let runnable = self.cluster.runnables.get(&target.version.hash)?;
        let (place, container) = (runnable.place(), runnable.container());
        let limit = if container.host_ports().is_empty() {
            max_per_node(&self.workload.name, place)
        } else {
            Some(1)
        };
        // While all nodes are up, room that a task has just taken would make an update stop a second replica.
        let needed = if down.is_empty() { Resources::default() } else { container.reservation() };

        let mut total: u64 = 0;
        for node in self.cluster.nodes.values().filter(|node| !down.contains(&node.facts.id)) {
            let own = || {
                self.cluster.allocs_of(self.workload).filter(|it| it.node == node.facts.id && it.is_live())
            };
            if !meets_constraints(node, place) || !node.takes_work() && !own().any(|it| it.is_wanted()) {
                continue;
            }
            let room = own().map(|alloc| alloc.resources).fold(node.free(), Resources::plus);
            let fitting = [
                room.memory.0.checked_div(needed.memory.0),
                room.cpu.0.checked_div(needed.cpu.0).map(u64::from),
                limit.map(u64::from),
            ];
            total = total.saturating_add(fitting.into_iter().flatten().min()?);
        }
        u32::try_from(total).ok()
    }

    /// Orders the stop of the replicas that were passed over and have another version.
    pub(super) fn stop_passed_over(&self, reason: StopReason, decision: &mut Decision) {
        let is_outdated = |id: &&AllocId| {
            let alloc = self.cluster.allocs.get(*id).filter(|alloc| alloc.is_wanted());
            alloc.is_some_and(|alloc| self.to.is_none_or(|to| to.version != alloc.version))
        };
        let allocs: Vec<AllocId> = self.passed_over.iter().filter(is_outdated).cloned().collect();
        if !allocs.is_empty() {
            decision.commands.push(Command::StopAllocs { allocs, reason });
        }
    }

    pub(super) fn rollout(&self) -> Rollout {
        // A task that a user ran under this name, before the service existed, is no replica.
        let live = self.cluster.allocs_of(self.workload).filter(|alloc| alloc.is_live() && !alloc.is_task);
        let live = live.filter(|alloc| Some(alloc.version) != self.beside);
        // Its node receives the stop order when it is back. Nothing waits for that.
        let there =
            live.filter(|alloc| alloc.stop.is_none() || !(self.is_lost(alloc) || self.is_unreached(alloc)));
        let (mut new, mut old): (Vec<_>, Vec<_>) =
            there.partition(|alloc| self.stays(alloc) || self.passed_over.contains(&alloc.id));
        let hands_over = self
            .to
            .is_some_and(|to| old.iter().any(|alloc| must_stop_first(self.cluster, alloc, to.version)));
        let order = if hands_over { UpdateOrder::StopFirst } else { self.order };
        let want = self.to.map_or(0, |target| target.replicas);
        if order == UpdateOrder::StartFirst && want > 0 {
            new.retain(|alloc| !is_left_to_finish(alloc, self.now));
            old.retain(|alloc| !is_left_to_finish(alloc, self.now));
        }
        Rollout {
            new: new.into_iter().map(|alloc| self.new_replica(alloc)).collect(),
            want,
            old: old.into_iter().map(|alloc| replica(self.cluster, alloc)).collect(),
            keep: self.keep,
            parallel: self.update.parallel,
            order,
        }
    }

    /// Returns the same rollout, but keeps all replicas that serve now, of either version, until the desired ones
    /// replace them. If the desired ones weren't counted, nothing would replace those of them that were stopped, and
    /// the number would fall step by step.
    pub(super) fn keeping_what_serves(mut self) -> Self {
        let rollout = self.rollout();
        let all = rollout.new.iter().chain(&rollout.old);
        let serving = all.filter(|replica| matches!(replica.health, Health::Healthy | Health::Away)).count();
        self.keep = u32::try_from(serving).unwrap_or(u32::MAX).min(rollout.want);
        self
    }

    /// Turns a rollout's actions into commands; what finds no room waits for the next decision.
    pub(super) fn carry_out(
        &self,
        actions: Vec<Action>,
        on_behalf: RolloutCause,
        placing: &mut Placer<'_>,
        decision: &mut Decision,
    ) {
        let (mut starts, mut old, mut moved, mut surplus) = (vec![], vec![], vec![], vec![]);
        for action in actions {
            match action {
                Action::Start { index } => starts.push(index),
                Action::Stop { id } if self.is_new(&id) => surplus.push(id),
                Action::Stop { id } if self.is_moved(&id) => moved.push(id),
                Action::Stop { id } => old.push(id),
            }
        }
        if let Some(wanted) = self.wanted() {
            let mut allocs = placing.place(wanted, &starts, on_behalf.deploy);
            if allocs.is_empty()
                && self.ignores_drains
                && let Some(index) = starts.first()
            {
                allocs.extend(placing.place_back(wanted, *index, on_behalf.deploy));
            }
            if !allocs.is_empty() {
                decision.commands.push(Command::PlaceAllocs(allocs));
            }
        }
        let stops = [(old, on_behalf.old), (moved, StopReason::Moved), (surplus, StopReason::Surplus)];
        for (allocs, reason) in stops {
            if !allocs.is_empty() {
                decision.commands.push(Command::StopAllocs { allocs, reason });
            }
        }
    }

    /// Returns true if an alloc has the desired version and is on a node where it can stay.
    pub(super) fn is_new(&self, id: &AllocId) -> bool {
        self.cluster.allocs.get(id).is_some_and(|alloc| self.stays(alloc))
    }

    fn new_replica(&self, alloc: &std::sync::Arc<Alloc>) -> Replica {
        if self.passed_over.contains(&alloc.id) {
            return Replica { id: alloc.id.clone(), index: alloc.index, health: Health::Healthy };
        }
        self.sidecars.replica(alloc)
    }

    /// Returns true if an alloc has the desired version, and its successor is on another node.
    fn is_moved(&self, id: &AllocId) -> bool {
        let version = self.to.map(|target| target.version);
        let alloc = self.cluster.allocs.get(id);
        self.cluster.level >= REBALANCE && alloc.is_some_and(|alloc| Some(alloc.version) == version)
    }

    fn stays(&self, alloc: &Alloc) -> bool {
        let is_new = self.to.is_some_and(|target| target.version == alloc.version);
        is_new
            && !self.is_lost(alloc)
            && (self.ignores_drains && drains(self.cluster, alloc.node) || !leaves_node(self.cluster, alloc))
            && !self.moving.contains(&alloc.id)
            && !self.sidecars.displace(alloc)
    }

    /// Returns true if the alloc is on a node that is down and may be replaced. False if no two replicas may run at
    /// the same time: the old one may still be running unseen.
    fn is_lost(&self, alloc: &Alloc) -> bool {
        alloc.status.phase == Phase::Lost && self.order == UpdateOrder::StartFirst
    }

    /// Returns true if the alloc can't be told to stop now, and another may run at the same time.
    fn is_unreached(&self, alloc: &Alloc) -> bool {
        self.unreached.contains(&alloc.node) && self.order == UpdateOrder::StartFirst
    }

    /// Takes back stops on nodes that are being emptied of replicas that find no room elsewhere: stop-first they would be
    /// gone before that shows.
    fn skip_drains_without_capacity(&self, actions: &mut Vec<Action>, placing: &mut Placer<'_>) {
        let Some(wanted) = self.wanted().filter(|_| self.order == UpdateOrder::StopFirst) else {
            return;
        };
        let running = self.cluster.allocs_of(self.workload).filter(|alloc| alloc.is_wanted()).count();
        let is_surplus = self.to.is_some_and(|to| running > to.replicas as usize);
        // A new sidecar that no node accepts doesn't stop the old pair either.
        actions.retain(|action| {
            let Action::Stop { id } = action else { return true };
            let displaced = self
                .cluster
                .allocs
                .get(id)
                .filter(|it| it.version == wanted.version && self.sidecars.displace(it));
            displaced.is_none_or(|alloc| is_surplus || placing.successors(wanted, &[alloc]) != [None])
        });

        let moves = |action: &Action| match action {
            Action::Stop { id } => self.cluster.allocs.get(id).is_some_and(|alloc| {
                alloc.version == wanted.version
                    && (drains(self.cluster, alloc.node) || is_parted(self.cluster, alloc))
            }),
            Action::Start { .. } => false,
        };
        let mut room = placing.room_for(wanted, actions.iter().filter(|action| moves(action)).count());
        actions.retain(|action| {
            let goes = !moves(action) || room > 0;
            room -= usize::from(goes && moves(action));
            goes
        });
    }

    /// Returns the placement request for a new replica.
    pub(super) fn wanted(&self) -> Option<PlacementRequest<'_>> {
        let version = self.to?.version;
        let runnable = self.cluster.runnables.get(&version.hash)?;
        Some(PlacementRequest { workload: self.workload, version, runnable })
    }
}

/// Returns the number of lost replicas that a stop-first update can do without. One of the others must show that the version works.
/// If an update normally leaves a replica serving, it must do so now.
pub(super) const fn lost_replicas_max(replicas: u32, update: &Update) -> u32 {
    let needed = if replicas > update.parallel { update.parallel + 1 } else { 1 };
    replicas.saturating_sub(needed)
}

/// Returns true if so many replicas of a service are lost that its stop-first update waits until their nodes return.
pub fn awaits_lost_replicas(cluster: &Cluster, workload: &Workload) -> bool {
    let Some(deploy) = cluster.active_deploy(&workload.project) else { return false };
    let to = deploy.steps.get(&workload.name).and_then(|step| step.to);
    let lost = cluster.allocs_of(workload).filter(|alloc| alloc.status.phase == Phase::Lost);
    let lost = lost.filter(|alloc| !is_given_up_when_lost(cluster, alloc)).count();
    deploy.target.service(&workload.name).zip(to).is_some_and(|(spec, to)| {
        spec.update.order == UpdateOrder::StopFirst
            && lost > lost_replicas_max(to.replicas, &spec.update) as usize
    })
}

/// Cause for which replicas are started and stopped.
#[derive(Clone, Copy)]
pub(super) struct RolloutCause {
    pub(super) deploy: DeployId,
    pub(super) old: StopReason,
}

/// Update settings for stopping a removed service's replicas.
pub(super) const REMOVAL: Update = Update {
    parallel: u32::MAX,
    order: UpdateOrder::StartFirst,
    deadline: defaults::UPDATE_DEADLINE,
    canary: 0,
    promote_after: None,
    monitor: None,
};
