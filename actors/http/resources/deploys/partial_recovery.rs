//! Finds the data that a revert or a restore of a project has left behind, and in whose place a deploy would put a new volume.
//!
//! # Why
//! After `down -v`, a deploy starts fresh, as in Docker. But once one volume is back, the user wants the old project.

use mill_api::plan::{Warning, WarningCode};
use mill_api::{ApiError, Code};
use mill_control::backups::History;
use mill_fsm::Cluster;
use mill_fsm::volume::Volume;
use mill_model::backup::{SavedVolume, Snapshot};
use mill_model::names::VolumeName;
use mill_model::text::short_id;
use mill_model::volume::{is_local_copy, is_same_directory};
use mill_model::{ContainerSpec, ProjectName, ProjectSpec, TaskSpec, VolumeId, WorkloadName};
use mill_views::plan::Notes;

use crate::caller::Caller;
use crate::resources::{backups, replaced_data};
use crate::server::Server;

/// A path of a container that gets none of the project's earlier data.
struct FreshPath<'a> {
    user: &'a WorkloadName,
    path: &'a str,
    storage: Storage<'a>,
}

enum Storage<'a> {
    Named(&'a VolumeName),
    /// The name under which a node's directory is backed up.
    Directory(&'a VolumeName),
    Anonymous,
}

/// Refuses a one-off container that would get a new volume. It has no way to confirm that.
pub(crate) async fn check_run(
    server: &Server,
    caller: &Caller,
    project: &ProjectName,
    task: &TaskSpec,
) -> Result<(), ApiError> {
    let mut task = task.clone();
    // Those of a task are temporary.
    task.container.options.anonymous_volumes.clear();
    let alone = ProjectSpec { name: project.clone(), services: vec![], tasks: vec![task] };
    let mut warnings = left_behind(server, caller, &alone).await.into_values().flatten();
    let Some(warning) = warnings.find(|it| it.code == WarningCode::DataDetached) else { return Ok(()) };
    let hint = format!("{}. `mill up --yes` continues without it", warning.hint.unwrap_or_default());
    Err(ApiError::new(Code::DataAtRisk, warning.message).hint(hint))
}

/// Returns a warning for each such path.
pub(super) async fn left_behind(server: &Server, caller: &Caller, target: &ProjectSpec) -> Notes {
    let cluster = server.cluster();
    let returned: Vec<(&VolumeId, &Volume)> = cluster
        .volumes
        .iter()
        .filter(|(id, it)| id.project == target.name && !it.is_deleted && it.data_created_at.is_some())
        .collect();
    let fresh = if returned.is_empty() { vec![] } else { fresh_paths(&cluster, target) };
    let mut notes = Notes::new();
    if fresh.is_empty() {
        return notes;
    }

    let deleted = kept_deletions(server, caller, &cluster, &returned).await;
    let stored = match cluster.backup_store {
        Some(_) => backups::visible(server, caller).await,
        None => Ok(vec![]),
    };
    let history = History::new(&cluster, stored.as_deref().unwrap_or_default());
    let last: Vec<&VolumeId> = cluster.last_deletions(&target.name).map(|(id, _)| id).collect();

    for path in fresh {
        // The backup must be from the time in which the returned data was in use, and the path mustn't have had other data since.
        let is_left_behind = |backup: &&Snapshot| {
            backup.volume().is_some_and(|saved| saved.id.project == target.name)
                && returned.iter().any(|(id, it)| {
                    it.data_id() <= backup.at
                        && Some(backup.at) < it.copied_at
                        && !path.was_deployed_with(&cluster, id, it)
                })
        };
        let mut saved = history.all_latest().filter(is_left_behind);
        let warning = if let Some(id) = deleted.iter().find(|id| path.was_deleted_as(&cluster, id)) {
            let selection =
                if last.contains(id) { format!("--all -p {}", id.project) } else { id.to_string() };
            path.warning(&format!("the deleted volume {id}"), &format!("mill volume revert {selection}"))
        } else if let Some((backup, SavedVolume { id, .. })) =
            saved.find_map(|it| Some((it, it.volume().filter(|saved| path.was_saved_as(saved))?)))
        {
            path.warning(
                &format!("the backup {} of {id}", short_id(&backup.id)),
                &format!("mill volume restore {id}"),
            )
        } else if let Err(error) = &stored {
            let message =
                format!("{} starts without data, and may have a backup: {}", path.path, error.message);
            Warning::new(WarningCode::Other, message, "`mill volume backups` lists the backups")
        } else {
            continue;
        };
        notes.entry(path.user.clone()).or_default().push(warning);
    }
    notes
}

/// Lists the volumes that were deleted together with one that has returned, and whose data may still be kept.
async fn kept_deletions<'a>(
    server: &Server,
    caller: &Caller,
    cluster: &'a Cluster,
    returned: &[(&VolumeId, &Volume)],
) -> Vec<&'a VolumeId> {
    let copies = replaced_data::all(server, caller).await.unwrap_or_default();
    let deletions = cluster.deletions.iter().filter(|(id, deletion)| {
        let is_together = returned.iter().any(|(other, _)| {
            other.project == id.project
                && cluster.deletions.get(*other).is_some_and(|it| it.next_deploy == deletion.next_deploy)
        });
        let is_kept =
            copies.iter().any(|it| it.volume.as_ref() == Some(*id) && it.replaced_at >= deletion.at);
        is_together && (is_kept || server.down().contains(&deletion.node))
    });
    deletions.map(|(id, _)| id).collect()
}

fn fresh_paths<'a>(cluster: &Cluster, target: &'a ProjectSpec) -> Vec<FreshPath<'a>> {
    let existing = |name| cluster.volumes.get(&VolumeId::new(&target.name, name)).filter(|it| !it.is_deleted);
    // A task or an interrupted deploy may have created the volume. One that a user has filled is meant.
    let is_fresh = |name| {
        existing(name).is_none_or(|volume| {
            let is_filled =
                volume.data_created_at.is_some() || volume.copied_at.is_some() && !is_local_copy(name);
            !is_filled && !was_deployed(cluster, &VolumeId::new(&target.name, name), volume)
        })
    };

    let mut paths = vec![];
    for (user, container, _) in target.workloads() {
        let mut add = |path, storage| paths.push(FreshPath { user, path, storage });
        for mount in container.persistent_volumes().filter(|mount| is_fresh(&mount.name)) {
            add(&mount.path, Storage::Named(&mount.name));
        }
        for mount in container.writable_mounts() {
            if let Some(name) = mount.volume.as_ref().filter(|name| existing(name).is_none()) {
                add(&mount.path, Storage::Directory(name));
            }
        }
        for volume in &container.options.anonymous_volumes {
            let mut owners = cluster.anonymous_volumes(&target.name).map(|(.., owner)| owner);
            if !owners.any(|owner| owner.service == *user && owner.path == volume.path) {
                add(&volume.path, Storage::Anonymous);
            }
        }
    }
    paths
}

/// Returns true if a deploy has mounted this very volume. The record of storage knows only its name.
fn was_deployed(cluster: &Cluster, id: &VolumeId, volume: &Volume) -> bool {
    let Some(project) = cluster.projects.get(&id.project) else {
        return cluster.storage_of(&id.project).used_volumes.contains(&id.name);
    };
    let mounts = |spec: &ProjectSpec| {
        spec.containers().flat_map(ContainerSpec::persistent_volumes).any(|it| it.name == id.name)
    };
    mounts(&project.spec())
        || project.history.iter().any(|past| past.ended_at > volume.created_at && mounts(&past.target))
}

impl FreshPath<'_> {
    /// Returns true if a deploy has had this path since another volume has returned. The recovery was over then.
    fn was_deployed_with(&self, cluster: &Cluster, id: &VolumeId, returned: &Volume) -> bool {
        let Some(project) = cluster.projects.get(&id.project) else {
            return was_deployed(cluster, id, returned);
        };
        let mut since = project
            .history
            .iter()
            .filter(|past| Some(past.started_at) >= returned.copied_at && past.kind.has_new_config());
        since.any(|past| {
            let mut users = past.target.workloads().filter(|(name, ..)| *name == self.user);
            users.any(|(_, container, _)| container.mount_paths().any(|path| path == self.path))
        })
    }

    fn was_deleted_as(&self, cluster: &Cluster, id: &VolumeId) -> bool {
        let owner = cluster.deletions.get(id).and_then(|deletion| deletion.owner.as_ref());
        self.had(&id.name, owner.map(|owner| (&owner.service, owner.path.as_str())))
    }

    fn was_saved_as(&self, saved: &SavedVolume) -> bool {
        self.had(&saved.id.name, saved.replica.as_ref().map(|it| (&it.service, it.path.as_str())))
    }

    fn had(&self, volume: &VolumeName, place: Option<(&WorkloadName, &str)>) -> bool {
        match self.storage {
            Storage::Named(name) => name == volume || is_same_directory(name, volume),
            // The directory itself keeps its files when its volume is deleted.
            Storage::Directory(name) => is_same_directory(name, volume),
            Storage::Anonymous => place == Some((self.user, self.path)),
        }
    }

    fn warning(&self, place: &str, command: &str) -> Warning {
        Warning::new(
            WarningCode::DataDetached,
            format!("{} would start without its data, which is in {place}", self.path),
            format!("other volumes of the project were brought back: `{command}` brings this one too"),
        )
    }
}
