//! Moves replicas to nodes that suit them better, one after the other: each leaves its node when its successor is healthy.
//!
//! The moving replica is part of the state, so another leader goes on with it. The rollout of its service replaces it like a
//! replica on a node that is being drained.

use std::sync::Arc;

use mill_fsm::{Alloc, Cluster, Command, MovingReplica, RebalanceEnd, Target};
use mill_model::{AllocId, NodeId, Phase, Workload};
use mill_scheduler::{Balancer, MovableService, NodeView, ReplicaMove};

use super::availability::requirements::{self, MoveCheck};
use super::departures::{keeps_failing, leaves_node};
use super::node_views::views;
use super::placement::{DownNodes, PlacementRequest};
use super::sidecars::Sidecars;
use super::volume_sites::VolumeSites;
use super::{Decision, LeaderInput, affinity, desired_target};

/// Chooses the next replica to move, unless one is on its way.
pub(super) fn advance(facts: &LeaderInput<'_>, idle: &DownNodes, decision: &mut Decision) {
    let cluster = facts.cluster;
    let Some(rebalance) = cluster.rebalance.as_ref().filter(|known| known.is_active()) else { return };
    let begin = rebalance.since.after(facts.timings.rebalance_after);
    if !rebalance.is_requested && begin > facts.now {
        return decision.wake_at(begin);
    }
    match rebalance.moving.as_ref().map_or(MoveStatus::Done, |moving| status(facts, moving, decision)) {
        MoveStatus::Going => {}
        MoveStatus::Failed(alloc) => {
            decision.commands.push(Command::EndRebalance(RebalanceEnd::Failed(alloc)));
        }
        MoveStatus::Done => {
            let next = moves(cluster, idle).next();
            // A project whose deploy is under way may have replicas to move after it.
            if next.is_none() && cluster.deploys.values().any(|deploy| deploy.is_active()) {
                return;
            }
            let end = || Command::EndRebalance(RebalanceEnd::Balanced);
            decision.commands.push(next.map_or_else(end, |next| Command::MoveReplica(next.alloc)));
        }
    }
}

enum MoveStatus {
    Going,
    Done,
    Failed(AllocId),
}

fn status(facts: &LeaderInput<'_>, moving: &MovingReplica, decision: &mut Decision) -> MoveStatus {
    let cluster = facts.cluster;
    let Some(alloc) = cluster.allocs.get(&moving.alloc).filter(|alloc| alloc.is_live()) else {
        return MoveStatus::Done;
    };
    // Resources and ports are free when it has ended.
    if alloc.stop.is_some() {
        return if alloc.status.phase == Phase::Lost { MoveStatus::Done } else { MoveStatus::Going };
    }
    // A deploy of its service replaces it anyway.
    if desired_target(cluster, facts.down, &alloc.workload)
        .is_none_or(|target| target.version != alloc.version)
    {
        return MoveStatus::Done;
    }
    let has_failed = |other: &&Arc<Alloc>| {
        let is_successor = other.version == alloc.version && other.placed_at >= moving.since;
        is_successor && other.id != alloc.id && (other.status.last_end.is_some() || keeps_failing(other))
    };
    let deadline = moving.since.after(facts.timings.move_deadline);
    if cluster.allocs_of(&alloc.workload).any(|other| has_failed(&other)) || deadline <= facts.now {
        return MoveStatus::Failed(alloc.id.clone());
    }
    decision.wake_at(deadline);
    MoveStatus::Going
}

/// Returns the moves that would balance the nodes as they are, in their order. Nodes that are `down` get none.
///
/// They end before the first that would take the room of a required failover. Each later move assumes that one.
pub fn moves<'a>(cluster: &'a Cluster, down: &'a DownNodes) -> impl Iterator<Item = ReplicaMove> {
    let has_requirements = requirements::exist(cluster);
    let mut check = None;
    balancer(cluster, down).take_while(move |next| {
        let Some(alloc) = cluster.allocs.get(&next.alloc).filter(|_| has_requirements) else { return true };
        check.get_or_insert_with(|| MoveCheck::new(cluster, down)).allows(alloc, next.to)
    })
}

fn balancer<'a>(cluster: &'a Cluster, down: &DownNodes) -> Balancer<'a, 'a> {
    let nodes = views(cluster, down);
    let active = cluster.active_deploys();
    let movable = |workload: &'a Workload| {
        let service = cluster.projects.get(&workload.project)?.services.get(&workload.name)?;
        let is_exclusive = service.spec.container.is_exclusive();
        let target = service.target();
        let is_alone = service.spec.container.network_owner().is_none()
            && Sidecars::of(cluster, workload).is_empty()
            && affinity::followers_in(cluster, workload).is_empty();
        let may_move = !service.spec.stops_first() && !is_exclusive && !service.spec.per_node && is_alone;
        let is_quiet = !active.contains_key(&workload.project) && cluster.is_settled(workload, target);
        (may_move && is_quiet).then(|| movable(cluster, down, &nodes, workload, target))?
    };
    let services = cluster.workloads_with_allocs().filter_map(movable).collect();
    Balancer::new(nodes, services)
}

fn movable<'a>(
    cluster: &'a Cluster,
    down: &DownNodes,
    nodes: &[NodeView<'_>],
    workload: &'a Workload,
    target: Target,
) -> Option<MovableService<'a>> {
    let runnable = cluster.runnables.get(&target.version.hash)?;
    let wanted = PlacementRequest { workload, version: target.version, runnable };
    let mut allocs: Vec<&Arc<Alloc>> = cluster.allocs_of(workload).collect();
    // A node that couldn't run this version isn't tried again.
    let failed = |alloc: &&Arc<Alloc>| {
        let has_failed = alloc.status.last_end.as_ref().is_some_and(|end| end.failure.is_some());
        alloc.version == target.version && !alloc.is_live() && has_failed
    };
    let failing: Vec<NodeId> = allocs.iter().copied().filter(failed).map(|alloc| alloc.node).collect();
    // The candidates don't count a replica that is leaving its node anyway.
    allocs.retain(|alloc| alloc.is_wanted() && !down.contains(&alloc.node) && !leaves_node(cluster, alloc));
    // The youngest has the least to lose, such as a warm cache.
    allocs.sort_by_key(|alloc| std::cmp::Reverse((alloc.placed_at, alloc.id.clone())));
    let replicas = allocs.into_iter().map(|alloc| (alloc.id.clone(), alloc.node)).collect();
    let candidates = wanted.candidates(nodes, &VolumeSites::new(cluster), &[]).last(nodes, &failing);
    // Labels from before an upgrade move no replica, unless a user asks for that.
    let is_automatic = cluster.rebalance.as_ref().is_some_and(|it| it.is_active() && !it.is_requested);
    let service = cluster.projects.get(&workload.project)?.services.get(&workload.name)?;
    Some(MovableService {
        candidates,
        replicas,
        follows_zones: !is_automatic || service.spec.requires_zones(),
    })
}
