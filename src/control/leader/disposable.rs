//! Discards the disposable volumes of a lost node, so that their services can start elsewhere.

use std::collections::BTreeSet;

use mill_fsm::DataCommand;
use mill_fsm::transfer::{Transfer, TransferKind};
use mill_model::{NodeId, Phase, ProjectName, VolumeId, Workload};
use mill_scheduler::NodeMismatch;

use super::replacement_rate::is_unreachable;
use super::transfers::{VolumeGroup, choose_node, group_of, ids_of};
use super::{Decision, DownNodes, LeaderInput, affinity, explain};

pub(super) fn discard_lost(facts: &LeaderInput<'_>, idle: &DownNodes, decision: &mut Decision) {
    let cluster = facts.cluster;
    let mut seen = BTreeSet::new();
    for (id, volume) in cluster.volumes.iter().filter(|(_, volume)| is_away(facts, volume.node)) {
        if seen.contains(id) || !cluster.is_disposable(id) {
            continue;
        }
        let group = group_of(cluster, id);
        let ids: Vec<VolumeId> = ids_of((&id.project, &group)).collect();
        seen.extend(ids.iter().cloned());

        if ids.iter().all(|id| cluster.transfer_of(id).is_none())
            && is_lost(facts, idle, volume.node, (&id.project, &group))
        {
            decision.commands.push(DataCommand::Discard(ids).into());
        }
    }
}

/// Returns true if a move is all that keeps the volumes of a lost node from being discarded.
pub(super) fn is_delayed_by(facts: &LeaderInput<'_>, idle: &DownNodes, transfer: &Transfer) -> bool {
    let TransferKind::Move { from, .. } = transfer.kind else { return false };
    is_away(facts, from) && is_lost(facts, idle, from, (&transfer.project, &transfer.volumes))
}

fn is_away(facts: &LeaderInput<'_>, node: NodeId) -> bool {
    facts.down.contains(&node) || !facts.cluster.nodes.contains_key(&node)
}

/// The data is only given up if that lets a service run again.
fn is_lost(
    facts: &LeaderInput<'_>,
    idle: &DownNodes,
    node: NodeId,
    group: (&ProjectName, &VolumeGroup),
) -> bool {
    let cluster = facts.cluster;
    let ids: Vec<VolumeId> = ids_of(group).collect();
    let users = || ids.iter().flat_map(|id| cluster.volume_users(id));
    let is_machine_gone = is_unreachable(facts, node) || !cluster.nodes.contains_key(&node);

    ids.iter().all(|id| cluster.is_disposable(id))
        && users().all(|(user, _)| cluster.allows_discard(user))
        && (users().any(|(user, _)| user.status.phase == Phase::Lost)
            || is_machine_gone && is_awaited(facts, group))
        && choose_node(cluster, idle, group, |_| None).is_ok()
}

/// Returns true if a service can't be placed because of these volumes, as when it was stopped while their node failed.
fn is_awaited(facts: &LeaderInput<'_>, (project, volumes): (&ProjectName, &VolumeGroup)) -> bool {
    affinity::services_of(facts.cluster, project).any(|service| {
        let workload = Workload { project: project.clone(), name: service.name.clone() };
        explain(facts.cluster, facts.down, &workload).is_some_and(|refused| {
            refused.misfits.values().any(|misfit| match misfit {
                NodeMismatch::Volume { volume, .. } | NodeMismatch::VolumeInTransfer { volume } => {
                    volumes.contains_key(volume)
                }
                _ => false,
            })
        })
    })
}
