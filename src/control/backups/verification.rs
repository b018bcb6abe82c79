//! Says when the leader verifies the store, and which backups it reads.
//!
//! A scheduled run reads the latest backup of each volume, of the state, and of each image in use. Failures are repeated
//! alone, so that a repair or a temporary error doesn't cost a download of everything.

use std::time::Duration;

use mill_fsm::Cluster;
use mill_fsm::backup::{BackupStore, FailedVerification};
use mill_fsm::level::BACKUP_SETS;
use mill_model::backup::Snapshot;
use mill_model::schedule::next_time;
use mill_model::{Timestamp, Timings, VolumeId};

use super::History;

/// Pause before a backup that has failed its verification is read again. It may be large, and the result rarely changes.
const UNCHANGED_RETRY: Duration = Duration::from_secs(24 * 60 * 60);

/// The time of the next scheduled run.
pub fn scheduled(store: &BackupStore) -> Option<Timestamp> {
    let schedule = &store.schedule;
    let since = store.status.verified.at.max(schedule.set_at);
    next_time(schedule.verification.as_ref()?, schedule.time_zone.as_deref(), since)
}

/// The time of the next run, which may only repeat failures.
pub fn due(cluster: &Cluster, timings: &Timings) -> Option<Timestamp> {
    let store = cluster.writable_store().filter(|_| cluster.level >= BACKUP_SETS)?;
    let verified = &store.status.verified;
    let retry = |failure: &FailedVerification| {
        let status = match &failure.volume {
            Some(id) => cluster.volumes.get(id).map(|volume| &volume.backups),
            None => Some(&store.state_backups),
        };
        let last = status.and_then(|status| status.last.as_ref());
        let may_be_repaired = last.is_none_or(|last| last.begun_at > verified.retried_at);
        verified.retried_at.after(if may_be_repaired { timings.backup_retry } else { UNCHANGED_RETRY })
    };
    verified.failures.iter().map(retry).chain(scheduled(store)).min()
}

/// Returns the subjects of a run: volumes, and `None` for the state with its images.
pub fn subjects(cluster: &Cluster, store: &BackupStore, is_scheduled: bool) -> Vec<Option<VolumeId>> {
    let volumes =
        cluster.volumes.iter().filter(|(_, volume)| !volume.is_deleted).map(|(id, _)| Some(id.clone()));
    let has_failed =
        |subject: &Option<VolumeId>| store.status.verified.failures.iter().any(|it| it.volume == *subject);
    [None].into_iter().chain(volumes).filter(|subject| is_scheduled || has_failed(subject)).collect()
}

/// Returns the snapshots of a subject that a restore would read.
pub fn snapshots<'a>(
    cluster: &Cluster,
    history: &History<'a>,
    subject: Option<&VolumeId>,
) -> Vec<&'a Snapshot> {
    if let Some(id) = subject {
        return history.latest_own(id).into_iter().collect();
    }
    let mut all: Vec<&Snapshot> = cluster.image_uses().filter_map(|(id, _)| history.image(&id)).collect();
    all.sort_by_key(|snapshot| &snapshot.id);
    all.dedup();
    all.extend(history.latest_state());
    all
}
