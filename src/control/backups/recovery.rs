//! Chooses the backups and nodes for the restore of all volumes (see [`mill_fsm::recovery`]).

use std::path::Path;

use mill_fsm::level::{BACKUP_SETS, RUN_ACTIONS};
use mill_fsm::recovery::VolumeRecovery;
use mill_fsm::transfer::{Transfer, TransferKind};
use mill_fsm::{Cluster, DataCommand};
use mill_model::backup::Snapshot;
use mill_model::schedule::NEVER;
use mill_model::text::short_id;
use mill_model::{ContainerSpec, NodeId, Timestamp, VolumeId, Workload};

use super::History;
use super::schedule::needs_backup;
use crate::leader::DownNodes;
use crate::leader::transfers::{VolumeGroup, choose_node, new_transfer};
use crate::rehearsal::was_deployed;

/// Restores that run at once. Each has a process with the store's index in memory, and all share one disk.
const CONCURRENT_RESTORES_MAX: usize = 4;

/// Makes a restored cluster wait for all volumes that were on its nodes' own disks.
pub fn begin(cluster: &mut Cluster, as_of: Option<Timestamp>) {
    let mut recovery = VolumeRecovery { as_of, awaits_store: true, ..VolumeRecovery::default() };
    for (id, volume) in cluster.volumes.iter().filter(|(_, it)| it.backing().is_on_node() && needs_backup(it))
    {
        let is_rival = |other: &&VolumeId| {
            cluster.volumes.get(*other).is_some_and(|it| it.node != volume.node && super::overlap(it, volume))
        };
        if !cluster.is_former_directory(id) {
            if let Some(rival) = recovery.pending.iter().find(is_rival) {
                let reason =
                    format!("{rival} had the same path on another node. Add a node, and restore it there");
                recovery.failures.insert(id.clone(), reason);
            } else {
                recovery.pending.insert(id.clone());
            }
        } else if volume.backups.last.is_some() && awaits_deploy(cluster, id) {
            let reason = "its project is down, and a directory can be restored only while it is mounted";
            recovery.failures.insert(id.clone(), reason.to_owned());
        }
    }
    cluster.recovery = recovery;
}

/// Makes the next deploy run the tasks whose work the volumes' backups lack, such as a migration of this morning. Returns them.
/// A service that has completed since runs again at once.
pub fn reopen_tasks(cluster: &mut Cluster) -> Vec<Workload> {
    let mut reopened = vec![];
    if cluster.level < RUN_ACTIONS {
        return reopened;
    }
    for (name, mut project) in cluster.projects.clone() {
        let volumes = cluster.recovery.pending.iter().filter(|id| id.project == name);
        let times = volumes.filter_map(|id| Some(cluster.volumes.get(id)?.backups.last.as_ref()?.begun_at));
        let Some((saved_at, newest)) = times.clone().min().zip(times.max()) else { continue };
        cluster.forget_completions_after(&name, newest);

        let spec = project.spec();
        for task in &spec.tasks {
            let is_awaited = spec.workloads().any(|(other, ..)| spec.depends_on(other).contains(&task.name));
            if (is_awaited || task.on_deploy == Some(true))
                && !was_deployed(cluster, &spec, task, saved_at)
                && let Some(known) = project.tasks.get_mut(&task.name)
            {
                known.is_pending = true;
                reopened.push(Workload { project: name.clone(), name: task.name.clone() });
            }
        }
        cluster.projects.insert(name, project);
    }
    reopened
}

/// Returns the volume whose restore should begin now.
pub fn next_volume(cluster: &Cluster) -> Option<&VolumeId> {
    let recovery = &cluster.recovery;
    let may_begin = cluster.level >= BACKUP_SETS
        && !recovery.awaits_store
        && cluster.active_transfers().count() < CONCURRENT_RESTORES_MAX;
    let mut waiting = recovery.pending.iter().filter(|id| may_begin && cluster.transfer_of(id).is_none());
    // Two sets can each have a directory that waits for the other.
    let first = waiting.clone().next().filter(|_| cluster.active_transfers().next().is_none());
    waiting.find(|id| !waits_for_directory(cluster, id)).or(first)
}

/// Returns true if a later restore would overwrite this volume, or one of its set. An outer directory goes before an inner one,
/// and an older backup before a newer one of the same path.
fn waits_for_directory(cluster: &Cluster, id: &VolumeId) -> bool {
    let saved_at = |id: &VolumeId| Some(cluster.volumes.get(id)?.backups.last.as_ref()?.begun_at);
    let directories = cluster.recovery.pending.iter().filter_map(|id| {
        let path = Path::new(cluster.volumes.get(id)?.directory.as_ref()?);
        Some((path, saved_at(id), id))
    });
    let (set, others): (Vec<_>, Vec<_>) =
        directories.partition(|(_, at, other)| other.project == id.project && *at == saved_at(id));
    set.iter().any(|own| others.iter().any(|other| own.0.starts_with(other.0) && other < own))
}

/// Returns the command that begins a volume's restore, or that says why there is none.
pub fn restore(
    cluster: &Cluster,
    all: &[Snapshot],
    id: &VolumeId,
    down: &DownNodes,
    now: Timestamp,
) -> DataCommand {
    let as_of = cluster.recovery.as_of;
    let all =
        all.get(..all.partition_point(|it| as_of.is_none_or(|limit| it.at <= limit))).unwrap_or_default();
    let history = History::new(cluster, all);
    let fail = |reason: &str| DataCommand::FailRecovery(id.clone(), reason.to_owned());
    let Some(backup) = history.latest_own(id) else {
        return fail(match history.latest(id) {
            Some(_) => "its only backups are of an earlier volume with this name, or from another cluster",
            None => "the store has no backup of it",
        });
    };
    let last = cluster.volumes.get(id).and_then(|volume| volume.backups.last.as_ref());
    if let Some(last) = last.filter(|last| backup.at < last.begun_at)
        && !all.iter().any(|it| it.id == last.id && history.set(it).is_some())
    {
        return fail(&format!(
            "its last backup, from {}, is missing or damaged. The one before is {} from {}",
            last.begun_at,
            short_id(&backup.id),
            backup.at
        ));
    }
    // A volume of the same instant that has a later backup is independent of this one.
    let member = |snapshot: &Snapshot| {
        let id = &snapshot.volume()?.id;
        let is_waiting = cluster.recovery.pending.contains(id) && cluster.transfer_of(id).is_none();
        let is_latest = history.latest_own(id).is_some_and(|latest| latest.id == snapshot.id);
        (is_waiting && is_latest).then_some((id.name.clone(), cluster.volumes.get(id)?.size))
    };
    let volumes: VolumeGroup = history.set(backup).into_iter().flatten().filter_map(member).collect();
    if volumes.keys().any(|name| cluster.is_former_directory(&VolumeId::new(&id.project, name))) {
        return fail("the project doesn't mount its directory any more");
    }
    let Some(to) = target(cluster, id, &volumes, down) else { return fail("no node runs containers") };
    let kind = TransferKind::Restore { backup: backup.id.clone() };
    DataCommand::BeginTransfer(new_transfer(
        cluster.next_transfer(now),
        (id.project.clone(), volumes),
        to,
        kind,
    ))
}

/// Returns the import by which a rehearsal starts a cache empty on this node. A real restore leaves that decision to the user,
/// who may have the data elsewhere.
pub fn empty_cache(cluster: &Cluster, id: &VolumeId, node: NodeId, now: Timestamp) -> Option<Transfer> {
    let (_, policy) = cluster.backup_policy(id)?;
    let volume = cluster.volumes.get(id)?;
    if !cluster.is_rehearsal || policy.schedule != NEVER || volume.backups.last.is_some() {
        return None;
    }
    let volumes = [(id.name.clone(), volume.size)].into();
    Some(new_transfer(cluster.next_transfer(now), (id.project.clone(), volumes), node, TransferKind::Import))
}

/// Returns true for a directory that a project mounted until it was taken down.
fn awaits_deploy(cluster: &Cluster, id: &VolumeId) -> bool {
    let users = cluster.storage_of(&id.project).users;
    let mut mounts = users.containers().flat_map(ContainerSpec::writable_mounts);
    cluster.projects.get(&id.project).is_none_or(|project| project.services.is_empty())
        && mounts.any(|mount| mount.volume.as_ref() == Some(&id.name))
}

/// The data is restored even if no node can run its users now. A label or a smaller reservation may be all that they lack.
fn target(cluster: &Cluster, id: &VolumeId, volumes: &VolumeGroup, down: &DownNodes) -> Option<NodeId> {
    let home = |id: VolumeId| {
        let node = cluster.transfer_of(&id).map(|it| it.to).or_else(|| Some(cluster.volumes.get(&id)?.node));
        node.filter(|node| cluster.nodes.contains_key(node))
    };
    let any = || cluster.nodes.values().find(|node| node.takes_work() && !down.contains(&node.facts.id));
    cluster
        .tied_volumes(id)
        .iter()
        .find_map(|name| home(VolumeId::new(&id.project, name)))
        .or_else(|| choose_node(cluster, down, (&id.project, volumes), |_| None).ok())
        .or_else(|| any().map(|node| node.facts.id))
}
