//! Discards the disposable volumes of a lost node, so that their services can start elsewhere.

use std::collections::BTreeSet;

use mill_fsm::DataCommand;
use mill_model::{Phase, VolumeId};

use super::transfers::{choose_node, group_of, ids_of};
use super::{Decision, DownNodes, LeaderInput};

pub(super) fn discard_lost(facts: &LeaderInput<'_>, idle: &DownNodes, decision: &mut Decision) {
    let cluster = facts.cluster;
    let mut seen = BTreeSet::new();
    for (id, _) in cluster.volumes.iter().filter(|(_, volume)| facts.down.contains(&volume.node)) {
        if seen.contains(id) || !cluster.is_disposable(id) {
            continue;
        }
        let group = group_of(cluster, id);
        let ids: Vec<VolumeId> = ids_of((&id.project, &group)).collect();
        seen.extend(ids.iter().cloned());

        let users = || ids.iter().flat_map(|id| cluster.volume_users(id));
        let is_lost = users().any(|(user, _)| user.status.phase == Phase::Lost)
            && users().all(|(user, _)| cluster.allows_discard(user));
        // The data is only given up if that lets the services run again.
        let may_go = |id: &VolumeId| cluster.is_disposable(id) && cluster.transfer_of(id).is_none();
        if is_lost
            && ids.iter().all(may_go)
            && choose_node(cluster, idle, (&id.project, &group), |_| None).is_ok()
        {
            decision.commands.push(DataCommand::Discard(ids).into());
        }
    }
}
