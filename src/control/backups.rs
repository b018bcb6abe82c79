//! Says when backups are due, and which have failed or are missing.
//!
//! The next time follows from the last backup that succeeded. So a node that was off makes up for many missed times with one
//! backup, and a volume that gets a schedule gets its first backup at once if it is older than one period.

use mill_fsm::Cluster;
use mill_fsm::backup::BackupStatus;
use mill_fsm::volume::Volume;
use mill_model::schedule::{Schedule, time_zone};
use mill_model::text::short_id;
use mill_model::{Timestamp, Timings, VolumeId};

/// A name under which a cluster saves in a store. A restored cluster gets a new one: its original may still run, and neither
/// must remove the other's backups.
pub fn series(cluster: &str, now: Timestamp) -> String {
    format!("{}-{}", short_id(cluster), now.0 / 1000)
}

/// The first scheduled time of a volume that has had no backup. It is past if the backup is late.
pub fn scheduled(cluster: &Cluster, id: &VolumeId, volume: &Volume) -> Option<Timestamp> {
    let (_, policy) = cluster.backup_policy(id).filter(|_| !volume.is_deleted)?;
    let since = volume.backups.last.as_ref().map_or(volume.created_at, |last| last.begun_at);
    policy.schedule.parse::<Schedule>().ok()?.next_after(since, time_zone(policy.time_zone.as_deref())?)
}

/// The time at which a volume's node should begin its next backup.
pub fn due(cluster: &Cluster, id: &VolumeId, volume: &Volume, timings: &Timings) -> Option<Timestamp> {
    cluster
        .backup_store
        .as_ref()
        .filter(|_| !volume.is_deleted && cluster.blocking_transfer(id).is_none())?;
    volume
        .backups
        .requested_at
        .or_else(|| Some(after_rest(scheduled(cluster, id, volume)?, &volume.backups, timings)))
}

/// The time at which the leader should save the cluster's state.
pub fn state_due(cluster: &Cluster, timings: &Timings) -> Option<Timestamp> {
    let status = &cluster.backup_store.as_ref()?.state_backups;
    let next =
        status.last.as_ref().map_or(Timestamp(0), |last| last.begun_at.after(timings.state_backup_every));
    Some(after_rest(next, status, timings))
}

/// A failed backup is repeated after a pause, whatever its schedule says.
fn after_rest(due: Timestamp, status: &BackupStatus, timings: &Timings) -> Timestamp {
    status.failure.as_ref().map_or(due, |failure| failure.ended_at.after(timings.backup_retry))
}

/// Describes each scheduled backup that has failed or is late.
pub fn troubles(cluster: &Cluster, now: Timestamp, timings: &Timings) -> Vec<(Option<VolumeId>, String)> {
    let of_volume = |(id, volume): (&VolumeId, &Volume)| {
        let due = scheduled(cluster, id, volume)?;
        let trouble = match &volume.backups.failure {
            _ if cluster.backup_store.is_none() => {
                Some(format!("{id} has a schedule, but the cluster has no store: `mill backup store set`"))
            }
            Some(failure) => Some(format!("{id}: {}", failure.reason)),
            None => (due.after(timings.backup_overdue_after) <= now)
                .then(|| format!("{id} was due at {due}, and {} hasn't saved it yet", volume.node_name)),
        };
        Some((Some(id.clone()), trouble?))
    };
    let of_state = cluster.backup_store.iter().filter_map(|store| store.state_backups.failure.as_ref());
    let of_state = of_state.map(|failure| (None, format!("the cluster's state: {}", failure.reason)));
    cluster.volumes.iter().filter_map(of_volume).chain(of_state).collect()
}
