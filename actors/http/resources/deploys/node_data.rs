//! Looks at the data on this node's disk that a deploy needs, or leaves behind.

use std::collections::BTreeSet;
use std::path::PathBuf;

use mill_api::plan::{Warning, WarningCode};
use mill_api::{ApiError, Code};
use mill_fsm::Cluster;
use mill_fsm::volume::Volume;
use mill_model::{ProjectSpec, VolumeId, WorkloadName};
use mill_views::data_risks::{self, DroppedPath};
use mill_views::missing_data;
use mill_views::plan::Notes;

use crate::server::Server;

/// Lists the text files of this node in whose place the target mounts another one, and that haven't changed since their first deploy. They
/// are configuration, though their mounts lack `ro`.
pub(super) async fn unchanged_files(
    server: &Server,
    cluster: &Cluster,
    target: &ProjectSpec,
) -> BTreeSet<String> {
    let volumes = &server.backend.drivers().volumes;
    let mut unchanged = BTreeSet::new();
    for DroppedPath { path, replacement, deployed_at } in
        data_risks::dropped_paths(cluster, target, &server.node_name())
    {
        let changed_at = volumes.text_file_changed_at(PathBuf::from(&path)).await;
        // The directory of an old release may be gone.
        let is_replaced = volumes.text_file_changed_at(replacement.into()).await.is_some();
        if is_replaced && changed_at.is_some_and(|at| at < deployed_at) {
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

/// Warns of each new volume under whose name this node has files. They are an earlier cluster's, as after `mill clean --data`.
pub(super) async fn note_unclaimed(
    server: &Server,
    cluster: &Cluster,
    target: &ProjectSpec,
    notes: &mut Notes,
) {
    for (name, container, _) in target.workloads() {
        for mount in container.persistent_volumes() {
            let id = VolumeId::new(&target.name, &mount.name);
            if cluster.volumes.contains_key(&id) || cluster.transfer_of(&id).is_some() {
                continue;
            }
            let Some(path) = server.backend.drivers().volumes.path_of_any_data(&id).await else { continue };
            let (node, path) = (server.node_name(), path.display());
            notes.entry(name.clone()).or_default().push(Warning::new(
                WarningCode::DataLeftOnNode,
                format!("{id} is a new volume, without the files of an earlier volume in {node}:{path}"),
                format!("those are kept. To use them, first run `mill volume import {id} DIRECTORY` on {node}; an `.img` file needs `mount -o loop,ro`"),
            ));
        }
    }
}

/// Refuses to restart a service that couldn't start again.
pub(super) async fn check_restart(
    server: &Server,
    spec: &ProjectSpec,
    services: &[&WorkloadName],
) -> Result<(), ApiError> {
    let mut notes = Notes::new();
    note_missing(server, &server.cluster(), spec, &mut notes).await;
    let mut missing = notes.into_iter().filter(|(name, _)| services.contains(&name));
    let Some((name, warning)) = missing.find_map(|(name, mut all)| Some((name, all.pop()?))) else {
        return Ok(());
    };
    let error = ApiError::new(Code::Conflict, format!("{}/{name} couldn't start again", spec.name));
    Err(ApiError { hint: warning.hint, ..error.because(warning.message) })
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
