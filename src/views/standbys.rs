//! Shows standby copies, and finds their problems.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mill_api::standbys::StandbyStatus;
use mill_api::status::Alarm;
use mill_control::leader::disks::is_away;
use mill_control::leader::standbys::{can_take_over, requests};
use mill_control::leader::transfers::{VolumeGroup, ids_of};
use mill_fsm::standby::Standby;
use mill_model::{Timestamp, VolumeId};

use crate::View;
use crate::warnings::Warning;

/// Returns the groups of volumes that have standby copies or should have.
fn groups(view: &View<'_>, now: Timestamp) -> Vec<(Vec<VolumeId>, StandbyStatus)> {
    let cluster = view.cluster;
    let mut groups = vec![];
    for request in requests(cluster) {
        let missing: Vec<VolumeId> = request.ids().filter(|id| cluster.standby(id).is_none()).collect();
        if !missing.is_empty() {
            let problem = request
                .choose(cluster, &view.down)
                .err()
                .map(|reason| format!("no node can have its copy: {reason}"));
            let every_ms = millis(request.every);
            groups.push((
                missing,
                StandbyStatus { node: None, every_ms, synced_at: None, failure: None, problem },
            ));
        }
    }
    let mut seen = BTreeSet::new();
    for (id, volume) in &cluster.volumes {
        let Some(standby) = volume.standby.as_ref().filter(|_| !seen.contains(id)) else { continue };
        let members = cluster.standby_group(id);
        seen.extend(members.iter().map(|(id, ..)| *id));
        let sizes: VolumeGroup =
            members.iter().map(|(id, volume, _)| (id.name.clone(), volume.size)).collect();
        let unusable = || {
            let reason = can_take_over(cluster, &view.down, (&id.project, &sizes), standby.node).err()?;
            // A short outage or a drain is reported with the node.
            let is_up = cluster.nodes.get(&standby.node).is_some_and(|it| !it.drains)
                && !view.down.contains(&standby.node);
            is_up.then(|| format!("a failover isn't possible: {reason}"))
        };
        // The copy of a node that is away has no chance to be current.
        let problem = staleness(view, standby, now)
            .filter(|_| !is_away(cluster, &view.down, volume.node))
            .or_else(unusable);
        groups.push((
            ids_of((&id.project, &sizes)).collect(),
            StandbyStatus {
                node: Some(view.node_name(standby.node)),
                every_ms: millis(standby.every),
                synced_at: members.iter().map(|(.., it)| Some(it.synced?.at)).min().flatten(),
                failure: standby.failure.clone(),
                problem,
            },
        ));
    }
    groups
}

pub fn statuses(view: &View<'_>, now: Timestamp) -> BTreeMap<VolumeId, StandbyStatus> {
    groups(view, now)
        .into_iter()
        .flat_map(|(ids, status)| ids.into_iter().map(move |id| (id, status.clone())))
        .collect()
}

/// One warning for each group.
pub(crate) fn warnings(view: &View<'_>, now: Timestamp) -> impl Iterator<Item = Warning> {
    groups(view, now).into_iter().filter_map(|(ids, status)| {
        let id = ids.first()?;
        Some(Warning::new(Alarm::Standby, id, format!(": {id}: {}", status.problem?)).in_project(&id.project))
    })
}

/// Returns the advice for a service that waits for a volume, if that has a copy to fail over to.
pub fn failover_hint(cluster: &mill_fsm::Cluster, id: &VolumeId) -> Option<String> {
    let Some(standby) = cluster.standby(id) else { return crate::mirrors::failover_hint(cluster, id) };
    let node = &cluster.nodes.get(&standby.node)?.facts.name;
    Some(format!(
        "`mill volume failover {id}` starts it on the standby copy on {node}, from {}",
        standby.synced?.at
    ))
}

fn staleness(view: &View<'_>, standby: &Standby, now: Timestamp) -> Option<String> {
    let node = view.node_name(standby.node);
    let state = match standby.synced {
        _ if now <= standby.stale_at() => return None,
        Some(synced) => format!("its copy on {node} is from {}", synced.at),
        None => format!("its first sync to {node} isn't complete"),
    };
    let cause = match &standby.failure {
        _ if view.down.contains(&standby.node) => format!("{node} is down"),
        Some(failure) => failure.clone(),
        None => "the sync takes longer than `every`".to_owned(),
    };
    Some(format!("{state}: {cause}"))
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
