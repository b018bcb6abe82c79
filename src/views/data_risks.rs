//! Finds the paths to which a deploy would give other data than they have.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

use mill_api::plan::{Warning, WarningCode};
use mill_fsm::{Cluster, Deploy, StepState};
use mill_model::limits::HISTORY_KEPT;
use mill_model::names::VolumeName;
use mill_model::spec::{NodeMount, pinned_node};
use mill_model::text::short_id;
use mill_model::volume::is_local_copy;
use mill_model::{
    ContainerSpec, NodeName, ProjectName, ProjectSpec, ServiceSpec, Timestamp, VolumeId, WorkloadName,
};

use crate::plan::Notes;

/// Warns of each service that a rollback returns to another image, on data that its present one has written.
pub fn downgrades(cluster: &Cluster, target: &ProjectSpec) -> Vec<Warning> {
    let Some(present) = cluster.spec_before_next_deploy(&target.name) else { return vec![] };
    target.services.iter().filter_map(|earlier| downgrade(present.service(&earlier.name)?, earlier)).collect()
}

/// The same for the cancellation of a deploy, which returns the services that it has begun to replace.
pub fn downgrades_by_cancellation(deploy: &Deploy) -> Vec<Warning> {
    let begun =
        deploy.steps.values().filter(|step| matches!(step.state, StepState::Rolling | StepState::Done));
    begun
        .filter_map(|step| {
            downgrade(deploy.target.service(&step.name)?, &deploy.before.get(&step.name)?.spec)
        })
        .collect()
}

fn downgrade(present: &ServiceSpec, earlier: &ServiceSpec) -> Option<Warning> {
    let is_downgrade = present.container.is_stateful()
        && earlier.container.is_stateful()
        && present.container.image != earlier.container.image;
    is_downgrade.then(|| {
        Warning::new(
            WarningCode::Other,
            format!("{} returns to an earlier image, but its data isn't rolled back", earlier.name),
            "if the later version has converted the data, deploy that version again or restore a backup",
        )
    })
}

/// A path of a node that the project may write, and in whose place a target mounts another one.
pub struct DroppedPath {
    pub path: String,
    pub replacement: String,
    /// The time of the first deploy that mounted it.
    pub deployed_at: Timestamp,
}

/// Lists those of one node. A path that may be older than the project's history is left out.
pub fn dropped_paths(cluster: &Cluster, target: &ProjectSpec, node: &NodeName) -> Vec<DroppedPath> {
    let Some(history) = cluster.projects.get(&target.name).map(|project| &project.history) else {
        return vec![];
    };
    let writes = |spec: &ProjectSpec, path: &str| {
        spec.containers().flat_map(ContainerSpec::writable_mounts).any(|mount| mount.source == path)
    };

    let users = cluster.storage_of(&target.name).users;
    let mut dropped = vec![];
    for (name, container, _) in users.workloads().filter(|(.., place)| pinned_node(place) == Some(node)) {
        for mount in container.writable_mounts().filter(|mount| !writes(target, &mount.source)) {
            let first = history.iter().enumerate().find(|(_, past)| writes(&past.target, &mount.source));
            let mut successors =
                target.workloads().filter(|(own, ..)| *own == name).flat_map(|(_, it, _)| &it.options.mounts);
            if let Some((index, past)) = first
                && let Some(successor) = successors.find(|new| new.path == mount.path)
                && (index > 0 || history.len() < HISTORY_KEPT)
            {
                dropped.push(DroppedPath {
                    path: mount.source.clone(),
                    replacement: successor.source.clone(),
                    deployed_at: past.started_at,
                });
            }
        }
    }
    dropped
}

/// The storage behind a path of a container.
#[derive(PartialEq)]
enum Storage<'a> {
    /// A volume, or the path within it that is mounted.
    Volume(VolumeId, Option<&'a str>),
    Anonymous,
    Directory(&'a str),
}

/// Compares a target with one earlier config.
struct Comparison<'a> {
    cluster: &'a Cluster,
    target: &'a ProjectSpec,
    earlier: &'a ProjectSpec,
    /// True if `earlier` is still being deployed, so that its volumes may not exist yet.
    is_open: bool,
    used_volumes: &'a BTreeSet<VolumeName>,
    replaceable_paths: &'a BTreeSet<String>,
}

/// Returns a warning for each such path. An open deploy may succeed or not, so both outcomes are compared.
///
/// `replaceable_paths` are paths of a node whose place another path or a volume may take: files that no container has changed,
/// and directories that the client copies.
pub fn of(cluster: &Cluster, target: &ProjectSpec, replaceable_paths: &BTreeSet<String>) -> Notes {
    let storage = cluster.storage_of(&target.name);
    let open = cluster.open_deploys(&target.name).filter(|deploy| !deploy.kind.is_relative());
    let open = open.map(|deploy| (deploy.target.as_ref(), true));

    let mut notes = Notes::new();
    for (earlier, is_open) in [(&storage.users, false)].into_iter().chain(open) {
        let comparison = Comparison {
            cluster,
            target,
            earlier,
            is_open,
            used_volumes: &storage.used_volumes,
            replaceable_paths,
        };
        for (name, container, _) in target.workloads() {
            for warning in comparison.warnings(name, container) {
                let own = notes.entry(name.clone()).or_default();
                if !own.contains(&warning) {
                    own.push(warning);
                }
            }
        }
    }
    for (name, container, place) in target.workloads() {
        for mount in container.writable_mounts() {
            if let Some(warning) = lost_directory(cluster, &target.name, mount, pinned_node(place)) {
                notes.entry(name.clone()).or_default().push(warning);
            }
        }
    }
    notes
}

/// Warns of a mount that gets another node's directory in the place of one that has a backup, and whose node was removed.
fn lost_directory(
    cluster: &Cluster,
    project: &ProjectName,
    mount: &NodeMount,
    node: Option<&NodeName>,
) -> Option<Warning> {
    let id = VolumeId::new(project, mount.volume.as_ref()?);
    let volume = cluster.volumes.get(&id).filter(|it| it.is_host_path() && !it.is_deleted)?;
    let node = node?;
    // A workload that stays pinned to the removed node waits for the restore.
    if cluster.nodes.contains_key(&volume.node) || *node == volume.node_name {
        return None;
    }

    let from = match &volume.backups.last {
        Some(last) => format!(" --from {}", short_id(&last.id)),
        // The state forgets the last backup when the store gets another location.
        None if cluster.recovery.failures.contains_key(&id) => String::new(),
        None => return None,
    };
    Some(Warning::new(
        WarningCode::DataDetached,
        format!(
            "{} had its data on {}, which was removed, and gets {} of {node} instead. After the deploy, \
             `mill volume restore {id}{from} --only` restores its backup",
            mount.path, volume.node_name, mount.source
        ),
        "the backup isn't deleted; the service runs without that data until it is restored",
    ))
}

impl Comparison<'_> {
    fn warnings(&self, name: &WorkloadName, new: &ContainerSpec) -> Vec<Warning> {
        let before =
            self.earlier.workloads().find(|(old, ..)| *old == name).map(|(_, container, _)| container);
        let is_renamed = before.is_none();
        let Some(old) = before.or_else(|| self.predecessor(name, new)) else { return vec![] };

        let after = self.storage(new);
        let mut warnings = vec![];
        for (path, had) in self.storage(old).into_iter().filter(|(path, had)| self.has_data(old, path, had)) {
            let mut hint = "the data isn't deleted: undo the change to mount it again. `mill volume list` shows the volumes";
            let gets = match after.iter().find(|(other, _)| *other == path).map(|(_, storage)| storage) {
                Some(Storage::Anonymous) if is_renamed || had != Storage::Anonymous => {
                    "a new anonymous volume".to_owned()
                }
                Some(same) if *same == had => continue,
                Some(Storage::Directory(_) | Storage::Volume(..)) if self.is_replaceable(&had) => continue,
                // The client may be about to copy the directory.
                Some(Storage::Volume(id, _)) if !self.exists(id) && matches!(had, Storage::Directory(_)) => {
                    hint = "`mill up --move-data` copies a directory into its new volume; the directory isn't deleted";
                    format!("the new volume {id}")
                }
                Some(Storage::Volume(id, _)) if !self.exists(id) => format!("the new, empty volume {id}"),
                Some(Storage::Volume(id, _)) if self.is_prepared(id) => continue,
                Some(other) => other.to_string(),
                None if is_renamed => continue,
                None if self.is_placeholder(old, path) => continue,
                None if had != Storage::Anonymous && after.iter().any(|(_, moved)| *moved == had) => continue,
                None => "no volume".to_owned(),
            };
            warnings.push(Warning::new(
                WarningCode::DataDetached,
                format!("{} has its data in {had}, and gets {gets} instead", path.display()),
                hint,
            ));
        }
        warnings
    }

    /// Recognizes a service that was renamed by its image.
    fn predecessor(&self, name: &WorkloadName, new: &ContainerSpec) -> Option<&ContainerSpec> {
        let project = self.cluster.projects.get(&self.target.name);
        if project.is_some_and(|it| it.services.contains_key(name) || it.tasks.contains_key(name)) {
            return None;
        }
        let removed = self
            .earlier
            .services
            .iter()
            .filter(|old| self.target.workloads().all(|(own, ..)| *own != old.name));
        removed.map(|old| &old.container).find(|old| old.image.repository == new.image.repository)
    }

    fn has_data(&self, container: &ContainerSpec, path: &Path, storage: &Storage<'_>) -> bool {
        match storage {
            Storage::Volume(id, _) => self.is_open || self.exists(id),
            Storage::Anonymous => self
                .cluster
                .anonymous_volumes(&self.target.name)
                .any(|(.., owner)| Path::new(&owner.path) == path),
            Storage::Directory(source) => container.writable_mounts().any(|mount| mount.source == *source),
        }
    }

    fn is_replaceable(&self, storage: &Storage<'_>) -> bool {
        matches!(storage, Storage::Directory(source) if self.replaceable_paths.contains(*source))
    }

    /// Returns true for a volume that a user has created, imported or restored, and that nothing has mounted yet. The copy
    /// that an interrupted deploy has left isn't one.
    fn is_prepared(&self, id: &VolumeId) -> bool {
        self.cluster.volumes.get(id).is_some_and(|volume| volume.copied_at.is_some())
            && !self.used_volumes.contains(&id.name)
            && !is_local_copy(&id.name)
    }

    /// Returns true if the path has a volume that nothing fills, as for a read-only source that a checkout lacked.
    fn is_placeholder(&self, container: &ContainerSpec, path: &Path) -> bool {
        let Some(mount) = container.persistent_volumes().find(|it| Path::new(&it.path) == path) else {
            return false;
        };
        let mut mounts = self.earlier.containers().flat_map(ContainerSpec::persistent_volumes);
        let volume = self.cluster.volumes.get(&VolumeId::new(&self.target.name, &mount.name));
        mounts.all(|other| other.name != mount.name || other.read_only)
            && volume.is_some_and(|it| it.copied_at.is_none() && it.fingerprint.is_none())
    }

    fn exists(&self, id: &VolumeId) -> bool {
        self.cluster.volumes.get(id).is_some_and(|volume| !volume.is_deleted)
    }

    fn storage<'c>(&self, container: &'c ContainerSpec) -> Vec<(&'c Path, Storage<'c>)> {
        let options = &container.options;
        let named = container.persistent_volumes().map(|it| {
            (&it.path, Storage::Volume(VolumeId::new(&self.target.name, &it.name), it.subpath.as_deref()))
        });
        let anonymous = options.anonymous_volumes.iter().map(|it| (&it.path, Storage::Anonymous));
        let mounts = options.mounts.iter().map(|it| (&it.path, Storage::Directory(&it.source)));
        let exports =
            container.volumes.iter().filter_map(|it| Some((&it.path, Storage::Directory(it.export()?))));
        let all = named.chain(anonymous).chain(mounts).chain(exports);
        all.map(|(path, storage)| (Path::new(path), storage)).collect()
    }
}

impl fmt::Display for Storage<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Volume(id, None) => write!(f, "the volume {id}"),
            Self::Volume(id, Some(subpath)) => write!(f, "`{subpath}` of the volume {id}"),
            Self::Anonymous => f.write_str("an anonymous volume"),
            Self::Directory(source) => f.write_str(source),
        }
    }
}
