//! Looks at the data on this node's disk that a deploy needs, or leaves behind.

use std::collections::BTreeSet;
use std::path::PathBuf;

use mill_fsm::Cluster;
use mill_fsm::volume::Volume;
use mill_model::{ProjectSpec, VolumeId};
use mill_views::plan::Notes;
use mill_views::{data_risks, missing_data};

use crate::server::Server;

/// Lists the text files of this node that the target no longer mounts, and that haven't changed since their first deploy. They
/// are configuration, though their mounts lack `ro`.
pub(super) async fn unchanged_files(
    server: &Server,
    cluster: &Cluster,
    target: &ProjectSpec,
) -> BTreeSet<String> {
    let volumes = &server.backend.drivers().volumes;
    let mut unchanged = BTreeSet::new();
    for (path, deployed_at) in data_risks::dropped_paths(cluster, target, &server.node_name()) {
        if volumes.text_file_changed_at(PathBuf::from(&path)).await.is_some_and(|at| at < deployed_at) {
            unchanged.insert(path);
        }
    }
    unchanged
}

/// Warns of each service and task whose data is missing.
pub(super) async fn note_missing(
    server: &Server,
    cluster: &Cluster,
    target: &ProjectSpec,
    notes: &mut Notes,
) {
    for (name, container, place) in target.workloads() {
        let directories = cluster.directories_of(&target.name, container, place).into_iter();
        let mut used: Vec<_> = directories.map(|(id, volume, _)| (id.clone(), volume)).collect();
        used.extend(cluster.volumes_of(&target.name, container));

        for (id, volume) in used {
            if is_missing(server, cluster, &id, volume).await {
                notes.entry(name.clone()).or_default().push(missing_data::in_plan(cluster, &id, volume));
            }
        }
    }
}

/// The state follows the disk by a few seconds, and a script is quicker. So this node's directories are inspected now.
pub(crate) async fn is_missing(server: &Server, cluster: &Cluster, id: &VolumeId, volume: &Volume) -> bool {
    let is_settled_here = volume.node_name == server.node_name() && cluster.transfer_of(id).is_none();
    let Some(directory) = volume.directory.as_ref().filter(|_| is_settled_here && !volume.is_deleted) else {
        return volume.is_missing() && cluster.transfer_of(id).is_none();
    };
    let found = server.backend.drivers().volumes.inspect(id, volume.stamp(), Some(directory.into())).await;
    found.map_or(volume.is_missing(), |found| cluster.lacks_data(id, found))
}
