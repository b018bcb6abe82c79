//! Shows the volumes whose data is missing from their nodes, and the remedies that each has.

use mill_api::status::Alarm;
use mill_api::why::Reason;
use mill_fsm::Cluster;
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
        .map(|(id, volume)| Reason {
            hint: Some(hint(cluster, id, volume)),
            ..reason(format!("the data of {} is missing", place(id, volume)))
        })
        .collect()
}

fn missing(cluster: &Cluster) -> impl Iterator<Item = (&VolumeId, &Volume)> {
    cluster.volumes.iter().filter(|(_, it)| it.is_missing() && cluster.nodes.contains_key(&it.node))
}

fn place(id: &VolumeId, volume: &Volume) -> String {
    match &volume.directory {
        Some(path) => format!("{id} at {}:{path}", volume.node_name),
        None => format!("{id} on {}", volume.node_name),
    }
}

fn hint(cluster: &Cluster, id: &VolumeId, volume: &Volume) -> String {
    let remedy = match failover_hint(cluster, id) {
        Some(failover) => failover,
        None if volume.backups.last.is_some() => {
            format!("`mill volume restore {id}` restores its last backup")
        }
        None => format!("`mill volume reset {id}` starts with an empty volume"),
    };
    format!("mount its disk or put its directory back. If the data is lost, {remedy}")
}
