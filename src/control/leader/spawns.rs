//! Finds nodes for tasks that users ran. The oldest requests come first.

use std::sync::Arc;

use mill_fsm::{Cluster, Command, DeployKind, NO_DEPLOY, Spawn, StopReason, Version};
use mill_model::{AllocId, ProjectName};
use mill_scheduler::Unplaceable;

use super::placement::{self, DownNodes, PlacementRequest, Placer};
use super::{Decision, LeaderInput};

pub(super) fn place(facts: &LeaderInput<'_>, placing: &mut Placer<'_>, decision: &mut Decision) {
    let cluster = facts.cluster;
    if cluster.spawns.is_empty() {
        return;
    }
    clear_undeployed(cluster, decision);
    let mut waiting: Vec<&Arc<Spawn>> =
        cluster.waiting_spawns().filter(|spawn| !is_undeployed(cluster, &spawn.workload.project)).collect();
    waiting.sort_by_key(|spawn| (spawn.asked_at, &spawn.id));
    let mut allocs = vec![];
    for spawn in waiting {
        let Some(wanted) = wanted(cluster, spawn) else { continue };
        // A small one may go before a large one that doesn't fit: neither waits for the other.
        allocs.extend(placing.place_as(wanted, spawn.id.clone(), NO_DEPLOY));
    }
    if !allocs.is_empty() {
        decision.commands.push(Command::PlaceAllocs(allocs));
    }
}

/// Ends the tasks that users ran in an undeployed project. An undeploy ends everything of its project.
fn clear_undeployed(cluster: &Cluster, decision: &mut Decision) {
    let open = cluster.spawns.values().filter(|spawn| is_undeployed(cluster, &spawn.workload.project));
    let (mut running, mut waiting): (Vec<AllocId>, Vec<AllocId>) = (vec![], vec![]);
    for spawn in open {
        match cluster.allocs.get(&spawn.id) {
            Some(alloc) if alloc.is_wanted() => running.push(spawn.id.clone()),
            None if spawn.called_off_at.is_none() => waiting.push(spawn.id.clone()),
            _ => {}
        }
    }
    if !running.is_empty() {
        decision.commands.push(Command::StopAllocs { allocs: running, reason: StopReason::Removed });
    }
    decision.commands.extend(waiting.into_iter().map(Command::KillTask));
}

pub(super) fn is_undeployed(cluster: &Cluster, project: &ProjectName) -> bool {
    cluster.active_deploy(project).is_some_and(|deploy| deploy.kind == DeployKind::Undeploy)
}

/// Returns the reason for which a waiting task can't be placed now. `None` if it can, or if it doesn't wait.
pub fn explain_spawn(cluster: &Cluster, down: &DownNodes, spawn: &Spawn) -> Option<Unplaceable> {
    if !cluster.is_waiting(spawn) {
        return None;
    }
    placement::refusal(cluster, down, wanted(cluster, spawn)?)
}

fn wanted<'a>(cluster: &'a Cluster, spawn: &'a Spawn) -> Option<PlacementRequest<'a>> {
    let runnable = cluster.runnables.get(&spawn.hash)?;
    let version = Version { hash: spawn.hash, restarts: 0 };
    Some(PlacementRequest { workload: &spawn.workload, version, runnable })
}
