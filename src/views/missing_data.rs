//! Shows the volumes whose data is missing from their nodes, and the remedies that each has.

use mill_api::plan::{self, WarningCode};
use mill_api::status::Alarm;
use mill_api::why::Reason;
use mill_fsm::Cluster;
use mill_fsm::presence::Presence;
use mill_fsm::volume::Volume;
use mill_model::{VolumeId, Workload};

use crate::standbys::failover_hint;
use crate::warnings::Warning;
use crate::why::reason;

pub(crate) fn warnings(cluster: &Cluster) -> impl Iterator<Item = Warning> {
    missing(cluster).map(|(id, volume)| {
        Warning::new(Alarm::VolumeMissing, id, format!(": {}", place(id, volume))).in_project(&id.project)
    })
}

/// Returns a reason for each missing volume that a workload uses.
pub(crate) fn reasons(cluster: &Cluster, workload: &Workload) -> Vec<Reason> {
    missing(cluster)
        .filter(|(id, _)| cluster.data_users(id).any(|(user, _)| user.workload == *workload))
        .map(|(id, volume)| Reason { hint: Some(hint(cluster, id, volume)), ..reason(describe(id, volume)) })
        .collect()
}

/// Returns the warning for a deploy that needs a missing volume.
pub fn in_plan(cluster: &Cluster, id: &VolumeId, volume: &Volume) -> plan::Warning {
    let message = describe(id, volume);
    plan::Warning::new(WarningCode::DataMissing, message, hint(cluster, id, volume))
}

fn missing(cluster: &Cluster) -> impl Iterator<Item = (&VolumeId, &Volume)> {
    cluster.volumes.iter().filter(|(_, it)| it.is_missing() && cluster.nodes.contains_key(&it.node))
}

fn describe(id: &VolumeId, volume: &Volume) -> String {
    if volume.presence == Presence::Outdated {
        return format!("the data of {id} on {} is older than its standby copy", volume.node_name);
    }
    format!("the data of {} is missing", place(id, volume))
}

fn place(id: &VolumeId, volume: &Volume) -> String {
    match &volume.directory {
        _ if volume.presence == Presence::Outdated => format!(
            "{id} on {}, whose disk was restored to a state from before the last sync of its standby copy",
            volume.node_name
        ),
        Some(path) => format!("{id} at {}:{path}", volume.node_name),
        None => format!("{id} on {}", volume.node_name),
    }
}

fn hint(cluster: &Cluster, id: &VolumeId, volume: &Volume) -> String {
    const PUT_BACK: &str = "mount its disk or put its directory back";
    if volume.presence == Presence::Outdated
        && let Some(failover) = failover_hint(cluster, id)
    {
        let node = &volume.node_name;
        return format!(
            "{failover}. To keep the older data instead, run `mill volume confirm {id}` on {node}"
        );
    }
    let reset = format!("`mill volume reset {id}` starts with an empty volume");
    let remedy = match failover_hint(cluster, id) {
        Some(failover) => failover,
        None if volume.backups.last.is_some() => {
            format!("`mill volume restore {id}` restores its last backup")
        }
        None => return format!("{PUT_BACK}. If the data is lost, or if you have moved it away, {reset}"),
    };
    format!("{PUT_BACK}. If the data is lost, {remedy}. If you have moved it away, {reset}")
}
