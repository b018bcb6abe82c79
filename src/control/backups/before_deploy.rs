//! Finds the volumes that are backed up before a deploy.
//!
//! # Why
//! A new version of a database may convert its files, and the old version can't read those. The user's own builds change too often
//! for a backup each time.

use std::collections::BTreeSet;
use std::time::Duration;

use mill_fsm::level::BACKUP_HISTORY;
use mill_fsm::{Cluster, Project};
use mill_model::names::VolumeName;
use mill_model::pushed_image::CLUSTER_REGISTRY;
use mill_model::schedule::NEVER;
use mill_model::{ImageRef, ProjectSpec, ServiceSpec, Timestamp, VolumeId, WorkloadName};

use super::{is_excluded, schedule_of};

/// Age up to which a failed backup counts as the attempt for a deploy. A person may take that long to answer the question.
const RECENT_FAILURE: Duration = Duration::from_mins(10);

/// Lists the volumes that a client backs up before a deploy. A directory that only the deploy mounts again is left to the cluster.
pub fn due_before(cluster: &Cluster, target: &ProjectSpec) -> Vec<VolumeName> {
    let mut names = with_new_writers(cluster, target);
    names.retain(|name| !cluster.is_former_directory(&VolumeId::new(&target.name, name)));
    names
}

/// Lists the scheduled volumes whose writers get another image from a registry, also after the project was taken down.
fn with_new_writers(cluster: &Cluster, target: &ProjectSpec) -> Vec<VolumeName> {
    let Some(store) = cluster.writable_store() else { return vec![] };
    let is_scheduled = |name: &VolumeName| {
        let own = target.services.iter().flat_map(|spec| &spec.backups).find(|policy| policy.volume == *name);
        let id = VolumeId::new(&target.name, name);
        let returns = cluster.is_former_directory(&id) && !cluster.is_preview(&id.project);
        own.map_or(store.schedule.backups.is_some(), |policy| policy.schedule != NEVER)
            && cluster
                .volumes
                .get(&id)
                .is_some_and(|it| !it.is_missing() && (returns || !is_excluded(cluster, &id, it)))
    };

    let project = &target.name;
    let present = cluster.projects.get(project);
    let users = cluster.storage_of(project).users;
    let (deployed, removed): (Vec<Writer<'_>>, Vec<Writer<'_>>) =
        writers(cluster, &users).partition(|writer| {
            present
                .is_some_and(|it| it.services.contains_key(writer.name) || it.tasks.contains_key(writer.name))
        });
    let is_new = |writer: &Writer<'_>| {
        let of_volume = |other: &&Writer<'_>| other.volume == writer.volume;
        let earlier = if deployed.iter().any(|it| of_volume(&it)) { &deployed } else { &removed };
        let mut others = earlier.iter().filter(of_volume).peekable();
        match earlier.iter().filter(of_volume).find(|it| it.name == writer.name) {
            Some(itself) => itself.image.digest != writer.image.digest,
            None => others.peek().is_some() && others.all(|it| it.image.digest != writer.image.digest),
        }
    };

    let mut names = BTreeSet::new();
    let from_registries = writers(cluster, target).filter(|writer| writer.image.registry != CLUSTER_REGISTRY);
    names.extend(from_registries.filter(is_new).map(|writer| writer.volume));
    names.into_iter().filter(is_scheduled).collect()
}

/// Lists the volumes that are due, and that the client hasn't saved, or tried to.
pub fn left_to_cluster(
    cluster: &Cluster,
    target: &ProjectSpec,
    backed_up: &BTreeSet<VolumeName>,
    now: Timestamp,
) -> BTreeSet<VolumeName> {
    let has_failed = |name: &VolumeName| {
        let volume = cluster.volumes.get(&VolumeId::new(&target.name, name));
        let failure = volume.and_then(|volume| volume.backups.failure.as_ref());
        failure.is_some_and(|failure| now.since(failure.ended_at) < RECENT_FAILURE)
    };
    let mut names = BTreeSet::new();
    if cluster.level >= BACKUP_HISTORY {
        names.extend(
            with_new_writers(cluster, target)
                .into_iter()
                .filter(|it| !backed_up.contains(it) && !has_failed(it)),
        );
    }
    names
}

/// Lists the volumes that are backed up before an automatic update: all of the project that have a schedule, because an application
/// may convert its database too.
///
/// # Errors
/// Returns a volume without a schedule that a service writes, and that its config neither excludes nor calls disposable.
pub fn due_before_update(cluster: &Cluster, project: &Project) -> Result<Vec<VolumeId>, VolumeId> {
    let expected =
        cluster.volumes.iter().filter(|(id, it)| id.project == project.name && !is_excluded(cluster, id, it));
    let (scheduled, unscheduled): (Vec<VolumeId>, Vec<VolumeId>) = expected
        .map(|(id, _)| id.clone())
        .partition(|id| cluster.writable_store().is_some() && schedule_of(cluster, id).is_some());

    let spec = project.spec();
    for writer in writers(cluster, &spec) {
        let id = VolumeId::new(&project.name, &writer.volume);
        let is_lasting = |it: &ServiceSpec| writer.path.as_ref().is_none_or(|path| !it.is_disposable(path));
        if spec.service(writer.name).is_some_and(is_lasting) && unscheduled.contains(&id) {
            return Err(id);
        }
    }
    Ok(scheduled)
}

/// A service or task that may write to a volume.
struct Writer<'a> {
    name: &'a WorkloadName,
    image: &'a ImageRef,
    volume: VolumeName,
    /// The volume's path in the container. `None` for a directory of the node.
    path: Option<String>,
}

fn writers<'a>(cluster: &'a Cluster, spec: &'a ProjectSpec) -> impl Iterator<Item = Writer<'a>> {
    spec.workloads().flat_map(|(name, container, place)| {
        let named = container.persistent_volumes().filter(|mount| !mount.read_only);
        let anonymous = cluster.anonymous_volumes(&spec.name).filter(|(.., owner)| owner.service == *name);
        let directories = cluster.directories_of(&spec.name, container, place).into_iter();
        let former = container.writable_mounts().filter_map(|mount| {
            let id = VolumeId::new(&spec.name, mount.volume.as_ref()?);
            let is_same = cluster.volumes.get(&id)?.directory.as_ref() == Some(&mount.source);
            (is_same && cluster.is_former_directory(&id)).then_some((id.name, None))
        });
        named
            .map(|mount| (mount.name.clone(), Some(mount.path.clone())))
            .chain(anonymous.map(|(id, _, owner)| (id.name.clone(), Some(owner.path.clone()))))
            .chain(directories.filter(|(.., may_write)| *may_write).map(|(id, ..)| (id.name.clone(), None)))
            .chain(former)
            .map(|(volume, path)| Writer { name, image: &container.image, volume, path })
            .collect::<Vec<_>>()
    })
}
