//! Keeps one replica of a service on each node that may have one.
//!
//! Each node has a rollout of its own, of one replica, and `parallel` of them go on at a time. A node that is down or isn't reached
//! keeps what it has, since no other could take its place.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mill_fsm::{Alloc, Cluster, Command, Runnable, StepReason, StopReason, Target};
use mill_model::spec::UpdateOrder;
use mill_model::{AllocId, DeployId, NodeId, ServiceSpec, Workload};
use mill_scheduler::{Action, CandidateNodes, Health, Request, Rollout, RolloutStatus};

use super::handover::must_stop_first;
use super::node_views::views;
use super::placement::{DownNodes, PlacementRequest, Placer};
use super::readiness::replica;
use super::rollouts::RolloutCause;
use super::shutdowns::is_left_to_finish;
use super::sidecars::Sidecars;
use super::{Decision, LeaderInput};
use crate::prefetch::PrefetchState;

/// The nodes that should each run a replica of a service.
pub(super) fn nodes_of(cluster: &Cluster, down: &DownNodes, spec: &ServiceSpec) -> BTreeSet<NodeId> {
    let nodes = views(cluster, down);
    CandidateNodes::new(&nodes, Request::new(&spec.container, &spec.place, None), [])
        .suitable(&nodes)
        .collect()
}

/// The next steps towards one version on all nodes.
pub(super) struct NodeRollouts<'a> {
    wanted: PlacementRequest<'a>,
    rollouts: BTreeMap<NodeId, Rollout>,
    /// Replicas on nodes that shouldn't have one.
    strays: Vec<AllocId>,
    parallel: u32,
}

impl<'a> NodeRollouts<'a> {
    /// `None` if the target isn't a service that runs on each node, or if it is stopped.
    pub(super) fn of(facts: &LeaderInput<'a>, workload: &'a Workload, to: Option<Target>) -> Option<Self> {
        let version = to.filter(|to| to.replicas > 0)?.version;
        let runnable = facts.cluster.runnables.get(&version.hash)?;
        let Runnable::Service(spec) = runnable else { return None };
        if !spec.per_node {
            return None;
        }
        let away = facts.down | facts.unreached;
        let hands_over = facts
            .cluster
            .allocs_of(workload)
            .any(|old| old.is_live() && must_stop_first(facts.cluster, old, version));
        let sidecars = Sidecars::of(facts.cluster, workload);
        let order = if hands_over || spec.stops_first() || sidecars.must_stop_first() {
            UpdateOrder::StopFirst
        } else {
            UpdateOrder::StartFirst
        };
        let empty = || Rollout { new: vec![], want: 1, old: vec![], keep: 1, parallel: 1, order };
        let mut rollouts: BTreeMap<_, _> =
            nodes_of(facts.cluster, &away, spec).into_iter().map(|node| (node, empty())).collect();
        let mut strays = vec![];
        let is_here = |alloc: &&Arc<Alloc>| alloc.is_live() && !alloc.is_task && !away.contains(&alloc.node);
        for alloc in facts.cluster.allocs_of(workload).filter(is_here) {
            match rollouts.get_mut(&alloc.node) {
                Some(_) if order == UpdateOrder::StartFirst && is_left_to_finish(alloc, facts.now) => {}
                Some(rollout) if alloc.version == version && !sidecars.displace(alloc) => {
                    rollout.new.push(sidecars.replica(alloc));
                }
                Some(rollout) => rollout.old.push(replica(facts.cluster, alloc)),
                None => strays.extend(alloc.is_wanted().then(|| alloc.id.clone())),
            }
        }
        Some(Self {
            wanted: PlacementRequest { workload, version, runnable },
            rollouts,
            strays,
            parallel: spec.update.parallel,
        })
    }

    pub(super) fn is_done(&self) -> bool {
        self.strays.is_empty() && self.rollouts.values().all(|rollout| rollout.next() == RolloutStatus::Done)
    }

    pub(super) fn has_no_node(&self) -> bool {
        self.rollouts.is_empty()
    }

    /// The reason for which the version has failed on a node.
    pub(super) fn failure(&self) -> Option<StepReason> {
        self.rollouts.values().find_map(|rollout| match rollout.next() {
            RolloutStatus::Failed { id, failure } => Some(StepReason::AllocFailed { alloc: id, failure }),
            RolloutStatus::Going(_) | RolloutStatus::Done => None,
        })
    }

    /// Returns the reason why a node couldn't start the replica that it is about to stop.
    pub(super) fn shortage(&self, facts: &LeaderInput<'_>, deploy: DeployId) -> Option<StepReason> {
        let image = &self.wanted.runnable.container().image;
        let waiting =
            self.rollouts.iter().filter(|(_, it)| it.order == UpdateOrder::StopFirst && is_untouched(it));
        waiting
            .filter_map(|(node, _)| facts.cluster.nodes.get(node))
            .find_map(|node| facts.fetching.shortage(node, self.wanted.workload, image, deploy))
    }

    /// Keeps the replicas on nodes that the new version excludes: until it serves elsewhere, or with stop-first until it has a node.
    pub(super) fn keeping_strays(mut self) -> Self {
        let is_awaited =
            |it: &Rollout| it.order == UpdateOrder::StartFirst && it.next() != RolloutStatus::Done;
        if self.rollouts.is_empty() || self.rollouts.values().any(is_awaited) {
            self.strays.clear();
        }
        self
    }

    /// Leaves out the stop-first nodes that don't have the new image yet, so that their replicas go on until then.
    pub(super) fn awaiting_images(mut self, facts: &LeaderInput<'_>, cause: RolloutCause) -> Self {
        let container = self.wanted.runnable.container();
        let is_restart = facts
            .cluster
            .allocs_of(self.wanted.workload)
            .all(|alloc| !alloc.is_live() || alloc.version.hash == self.wanted.version.hash);
        let is_asked = |node: &NodeId| {
            facts.fetching.asked.get(node).is_some_and(|it| it.contains_key(&container.image))
        };
        self.rollouts.retain(|node, rollout| {
            let state = || facts.fetching.heard_of_all(*node, container, cause.deploy);
            rollout.order == UpdateOrder::StartFirst
                || !is_untouched(rollout)
                || is_restart && !is_asked(node)
                || state() == Some(&PrefetchState::Here)
        });
        self
    }

    pub(super) fn carry_out(self, cause: RolloutCause, placing: &mut Placer<'_>, decision: &mut Decision) {
        let is_busy = |rollout: &&Rollout| !is_untouched(rollout) && rollout.next() != RolloutStatus::Done;
        let busy = self.rollouts.values().filter(is_busy).count();
        let mut turns = usize::try_from(self.parallel).unwrap_or(usize::MAX).saturating_sub(busy);
        let taken: BTreeSet<u32> =
            self.rollouts.values().flat_map(|rollout| &rollout.new).map(|new| new.index).collect();
        let mut indexes = (0..u32::MAX).filter(|index| !taken.contains(index));
        let (mut placed, mut stopped) = (vec![], vec![]);
        for (node, rollout) in &self.rollouts {
            let RolloutStatus::Going(actions) = rollout.next_ignoring_failures() else { continue };
            if is_untouched(rollout) {
                let Some(left) = turns.checked_sub(1) else { continue };
                turns = left;
            }
            for action in actions {
                match action {
                    Action::Stop { id } => stopped.push(id),
                    Action::Start { .. } => {
                        let site = (*node, indexes.next().unwrap_or_default());
                        placed.extend(placing.place_on(self.wanted, site, cause.deploy));
                    }
                }
            }
        }
        decision.commands.extend((!placed.is_empty()).then_some(Command::PlaceAllocs(placed)));
        for (allocs, reason) in [(stopped, cause.old), (self.strays, StopReason::Surplus)] {
            decision.commands.extend((!allocs.is_empty()).then_some(Command::StopAllocs { allocs, reason }));
        }
    }
}

/// Returns true if a node still has its healthy old replica and nothing else.
fn is_untouched(rollout: &Rollout) -> bool {
    let is_there = |health: &Health| matches!(health, Health::Healthy | Health::Away);
    rollout.new.is_empty() && !rollout.old.is_empty() && rollout.old.iter().all(|old| is_there(&old.health))
}
