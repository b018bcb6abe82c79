//! Says when backups are due, and which have failed or are missing.
//!
//! The next time follows from the last backup that succeeded. So a node that was off makes up for many missed times with one
//! backup, and a volume that gets a schedule gets its first backup at once if it is older than one period.

mod before_deploy;
mod history;
mod pauses;
mod project;
pub mod recovery;
mod retention;
mod schedule;
mod secrets;
pub mod verification;
mod watch;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use mill_fsm::Cluster;
use mill_fsm::backup::{BackupFailure, BackupStatus, BackupStore};
use mill_fsm::level::BACKUP_SETS;
use mill_fsm::volume::Volume;
use mill_model::schedule::{NEVER, next_time};
use mill_model::spec::paths_overlap;
use mill_model::text::short_id;
use mill_model::{ContainerSpec, Timestamp, Timings, VolumeId, Workload};

pub use before_deploy::{due_before, due_before_update, left_to_cluster};
pub use history::History;
pub use pauses::{long_pause, pause_remedy};
pub use project::ProjectBackups;
pub use schedule::{is_excluded, unprotected, unsaved_mounts};
use schedule::{is_uncleaned, schedule_of};
pub use secrets::secrets_of;
pub use watch::interval_days;

use crate::leader::DownNodes;

/// Minimum time between two backups of the state, so that a burst of changes is saved once.
const STATE_INTERVAL_MIN: Duration = Duration::from_secs(2);

/// Bytes of state that extend that time by a millisecond. A cluster that never stops changing then writes under 9 GB a day.
const STATE_BYTES_PER_MILLISECOND: u64 = 100;

/// Time for which a prune leaves new and newly unused data alone. It is an hour less than the interval between prunes, so
/// the next prune deletes what the last one has marked.
const PRUNE_GRACE: Duration = Duration::from_secs(23 * 60 * 60);

/// The subject of a problem with backups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Trouble {
    Volume(VolumeId),
    /// Its backup has become much smaller.
    Shrunk(VolumeId),
    /// It gets fewer backups than before, although none has failed.
    Stopped(VolumeId),
    State,
    Images,
    Damage,
    /// The store is inside a project directory.
    Location,
    Prune,
    /// Holds the volume. `None`: the state or an image.
    Verification(Option<VolumeId>),
}

/// A name under which a cluster saves in a store. A restored cluster gets a new one: its original may still run, and neither
/// must remove the other's backups.
pub fn series(cluster: &str, now: Timestamp) -> String {
    format!("{}-{}", short_id(cluster), now.0 / 1000)
}

/// The first scheduled time of a volume that has had no backup. It is past if the backup is late.
pub fn scheduled(cluster: &Cluster, id: &VolumeId, volume: &Volume) -> Option<Timestamp> {
    let schedule = schedule_of(cluster, id).filter(|_| !volume.is_deleted && !cluster.is_rehearsal)?;
    let since = volume.backups.last.as_ref().map_or(volume.created_at, |last| last.begun_at);
    let since = since.max(volume.backups.cancelled_at.unwrap_or_default());
    next_time(schedule.expression, schedule.time_zone, since)
}

/// The time at which a volume's node should begin its next backup.
pub fn due(cluster: &Cluster, id: &VolumeId, volume: &Volume, timings: &Timings) -> Option<Timestamp> {
    cluster.writable_store().filter(|_| !volume.is_deleted && cluster.blocking_transfer(id).is_none())?;
    volume
        .backups
        .requested_at
        .or_else(|| Some(after_rest(scheduled(cluster, id, volume)?, &volume.backups, timings)))
}

/// Returns true if a volume's backup was requested, if its scheduled time has come, or if a failed one will be repeated.
pub fn is_wanted(cluster: &Cluster, id: &VolumeId, now: Timestamp) -> bool {
    let Some(volume) = cluster.volumes.get(id) else { return false };
    let is_due = |at| at <= now || open_failure(&volume.backups).is_some();
    volume.backups.requested_at.is_some() || scheduled(cluster, id, volume).is_some_and(is_due)
}

/// Returns the volumes that are saved at the same instant as this one, which is among them.
pub fn set_of(cluster: &Cluster, id: &VolumeId) -> BTreeSet<VolumeId> {
    let policy = |id: &VolumeId| cluster.backup_policy(id).map(|(_, policy)| policy);
    let pauses = |id: &VolumeId| policy(id).is_none_or(|policy| policy.pause);
    let Some(node) = cluster.volumes.get(id).map(|volume| volume.node).filter(|_| pauses(id)) else {
        return [id.clone()].into();
    };
    let is_beside =
        |id: &VolumeId| cluster.volumes.get(id).is_some_and(|it| it.node == node && !it.is_deleted);
    let mut set: BTreeSet<VolumeId> =
        cluster.volumes_written_with(id).iter().map(|name| VolumeId::new(&id.project, name)).collect();
    let is_excluded = |id: &VolumeId| {
        is_uncleaned(cluster, id) || policy(id).is_some_and(|policy| policy.schedule == NEVER)
    };
    set.retain(|other| other == id || is_beside(other) && pauses(other) && !is_excluded(other));
    if policy(id).is_some() && !set.iter().filter_map(policy).any(|policy| policy.all_volumes) {
        set.retain(|other| policy(other).is_some());
    }
    set
}

/// Returns a workload of another project whose files would be replaced with those of a directory, on the node that gets them.
/// The recovery of a lost cluster doesn't wait for it: [`recovery::begin`] lets only projects that shared a directory restore it.
pub fn foreign_writer(cluster: &Cluster, id: &VolumeId) -> Option<Workload> {
    let volume = cluster.volumes.get(id).filter(|_| !cluster.recovery.pending.contains(id))?;
    let directory = volume.directory.as_ref()?;
    let node = cluster.transfer_of(id).map_or(volume.node, |transfer| transfer.to);
    let writes = |container: &ContainerSpec| {
        container.writable_mounts().any(|mount| paths_overlap(&mount.source, directory))
    };

    let mut running = cluster.allocs_on(node).filter(|it| it.is_live() && it.workload.project != id.project);
    running
        .find(|alloc| cluster.runnables.get(&alloc.version.hash).is_some_and(|it| writes(it.container())))
        .map(|alloc| alloc.workload.clone())
}

/// Returns another project's directory that a restore on another node would replace, although the two never shared their files.
pub fn foreign_directory<'a>(cluster: &'a Cluster, id: &VolumeId) -> Option<&'a VolumeId> {
    let volume = cluster.volumes.get(id).filter(|_| !cluster.recovery.pending.contains(id))?;
    let to = cluster.transfer_of(id).map(|transfer| transfer.to).filter(|to| *to != volume.node)?;
    let mut others =
        cluster.volumes.iter().filter(|(other, it)| other.project != id.project && it.node == to);
    others.find(|(_, other)| overlap(volume, other)).map(|(other, _)| other)
}

fn overlap(first: &Volume, second: &Volume) -> bool {
    first
        .directory
        .as_ref()
        .zip(second.directory.as_ref())
        .is_some_and(|(one, other)| paths_overlap(one, other))
}

/// The time at which the leader should save the cluster's state. Backups of volumes wait for that, so a clock that was set back
/// makes it due at once.
pub fn state_due(cluster: &Cluster, now: Timestamp, timings: &Timings) -> Option<Timestamp> {
    let BackupStore { state_backups, status, .. } = cluster.writable_store()?;
    let next = state_backups.last.as_ref().filter(|last| last.begun_at <= now).map_or(Timestamp(0), |last| {
        let interval = if status.changes > status.saved.changes {
            STATE_INTERVAL_MIN + Duration::from_millis(last.bytes.0 / STATE_BYTES_PER_MILLISECOND)
        } else if status.saved.image_failure.is_some() {
            timings.backup_retry
        } else {
            timings.state_backup_every
        };
        last.begun_at.after(interval.min(timings.state_backup_every))
    });
    Some(after_rest(next, state_backups, timings))
}

/// The time at which the leader should prune the store. It doesn't during an upgrade, because older nodes don't check their backups.
pub fn prune_due(cluster: &Cluster, timings: &Timings) -> Option<Timestamp> {
    let store = cluster.writable_store().filter(|_| cluster.level >= BACKUP_SETS)?;
    Some(store.status.pruned.at.after(timings.prune_every))
}

/// Returns the time for which a prune must keep unused data. It covers every backup that may be running.
pub fn prune_grace(cluster: &Cluster, down: &DownNodes, now: Timestamp, timings: &Timings) -> Duration {
    let is_up = |volume: &Volume| cluster.nodes.contains_key(&volume.node) && !down.contains(&volume.node);
    let earliest_start = |(id, volume): (&VolumeId, &Volume)| {
        due(cluster, id, volume, timings).filter(|_| is_up(volume))?;
        let status = &volume.backups;
        let first = scheduled(cluster, id, volume).into_iter().chain(status.requested_at).min();
        open_failure(status).map(|failure| failure.ended_at).or(first)
    };
    PRUNE_GRACE + now.since(cluster.volumes.iter().filter_map(earliest_start).min().unwrap_or(now))
}

/// A failed backup is repeated after a pause, whatever its schedule says.
fn after_rest(due: Timestamp, status: &BackupStatus, timings: &Timings) -> Timestamp {
    open_failure(status).map_or(due, |failure| failure.ended_at.after(timings.backup_retry))
}

/// The latest failure, unless its retry was cancelled.
fn open_failure(status: &BackupStatus) -> Option<&BackupFailure> {
    status.failure.as_ref().filter(|failure| Some(failure.ended_at) > status.cancelled_at)
}

/// Describes each scheduled backup that has failed or is late, and each problem with the store.
pub fn troubles(cluster: &Cluster, now: Timestamp, timings: &Timings) -> Vec<(Trouble, String)> {
    // A new default schedule makes old volumes due at once.
    let set_at = cluster.backup_store.as_ref().map(|store| store.schedule.set_at).unwrap_or_default();
    let of_volume = |(id, volume): (&VolumeId, &Volume)| {
        let due = scheduled(cluster, id, volume)?;
        let trouble = match &volume.backups.failure {
            _ if cluster.backup_store.is_none() => {
                Some(format!("{id} has a schedule, but the cluster has no store: `mill backup store set`"))
            }
            Some(failure) => Some(format!("{id}: {}", failure.reason)),
            None if let Some(at) = dated_ahead(volume, now, timings) => Some(format!(
                "{id} gets no scheduled backup until {due}, because its last one is dated {at} by a clock that was ahead. \
                 Until then, run `mill backup now` regularly"
            )),
            None => (due.max(set_at).after(timings.backup_overdue_after) <= now)
                .then(|| format!("{id} was due at {due}, and {} hasn't saved it yet", volume.node_name)),
        };
        Some((Trouble::Volume(id.clone()), trouble?))
    };
    let mut all: Vec<(Trouble, String)> = cluster.volumes.iter().filter_map(of_volume).collect();
    if let Some(BackupStore { state_backups, status, .. }) = cluster.writable_store() {
        for id in cluster.backup_watches.keys() {
            all.extend(watch::shrunk(cluster, id).map(|text| (Trouble::Shrunk(id.clone()), text)));
            if !all.iter().any(|(subject, _)| matches!(subject, Trouble::Volume(failed) if failed == id)) {
                all.extend(
                    watch::stopped(cluster, id, now, timings).map(|it| (Trouble::Stopped(id.clone()), it)),
                );
            }
        }
        let state = state_backups.failure.as_ref().map(|it| format!("the cluster's state: {}", it.reason));
        all.extend(state.map(|text| (Trouble::State, text)));
        all.extend(status.saved.image_failure.clone().map(|text| (Trouble::Images, text)));
        all.extend(status.saved.damage.clone().map(|text| (Trouble::Damage, text)));
        all.extend(enclosed_store(cluster).map(|text| (Trouble::Location, text)));
        let prune = status.pruned.failure.as_ref().map(|reason| format!("it can't be pruned: {reason}"));
        all.extend(prune.map(|text| (Trouble::Prune, text)));
        let exists = |id: &VolumeId| cluster.volumes.contains_key(id);
        let failures = status.verified.failures.iter().filter(|it| it.volume.as_ref().is_none_or(exists));
        all.extend(failures.map(|it| (Trouble::Verification(it.volume.clone()), it.reason.clone())));
    }
    all
}

/// Returns the time of a volume's last backup if that is in the future. The cluster's time never goes back, so later backups get it too.
fn dated_ahead(volume: &Volume, now: Timestamp, timings: &Timings) -> Option<Timestamp> {
    let at = volume.backups.last.as_ref()?.begun_at;
    (at > now.after(timings.backup_overdue_after)).then_some(at)
}

/// Describes a store that is inside a project directory. Only the directory's node can see through links.
fn enclosed_store(cluster: &Cluster) -> Option<String> {
    let store = Path::new(&cluster.backup_store.as_ref()?.location);
    let (id, _) = cluster.volumes.iter().find(|(id, volume)| {
        volume.directory.as_ref().is_some_and(|directory| store.starts_with(directory))
            && cluster.directory_owner(id).is_some()
    })?;
    Some(format!(
        "it is inside the directory of {id}, which can't be restored for that reason. Move the store, and run `mill backup store set LOCATION`"
    ))
}
