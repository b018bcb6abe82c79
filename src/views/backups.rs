//! Describes the data that nothing backs up, and the restore of a lost cluster.

use mill_api::backups::{RecoveryFailure, VolumeRecovery};
use mill_api::doctor::{Check, Finding};
use mill_control::backups::{long_pause, unprotected, unsaved_mounts};
use mill_fsm::Cluster;
use mill_fsm::level::BACKUP_HISTORY;
use mill_model::retention::PROTECTED_DAYS;
use mill_model::{Timestamp, VolumeId};

/// Volumes that `mill status` names. More wouldn't fit on a line.
const VOLUMES_NAMED: usize = 3;

const REHEARSAL: &str =
    "this cluster is a rehearsal: it makes no backups, runs no schedules and orders no certificates";

const MOUNTS_HINT: &str = "`mill up` includes a project's own directories. Give another bind mount `x-mill: {backup: …}`, or `volume=` in mill.kdl";

/// The notes of `mill status`.
pub(crate) fn notes(cluster: &Cluster, now: Timestamp) -> Vec<String> {
    let recovery = &cluster.recovery;
    let pending = (!recovery.pending.is_empty()).then(|| {
        let wait = if recovery.awaits_store { "; run `mill backup restore` again to continue" } else { "" };
        format!("projects wait for the restore of {}{wait}", some_of(recovery.pending.iter()))
    });
    let failures = recovery.failures.iter().take(VOLUMES_NAMED);
    let failures = failures.map(|(id, reason)| format!("{id} wasn't restored: {reason}"));
    let rehearsal = cluster.is_rehearsal.then(|| REHEARSAL.to_owned());
    rehearsal
        .into_iter()
        .chain(pending)
        .chain(failures)
        .chain(unprotected_note(cluster, now))
        .chain(crate::rehearsals::notes(cluster))
        .chain(mounts_note(cluster))
        .chain(cluster.volumes.keys().filter_map(|id| long_pause(cluster, id)).take(VOLUMES_NAMED))
        .collect()
}

pub fn recovery(cluster: &Cluster) -> Option<VolumeRecovery> {
    let failure = |(volume, reason): (&VolumeId, &String)| RecoveryFailure {
        volume: volume.clone(),
        reason: reason.clone(),
    };
    let state = &cluster.recovery;
    (state.awaits_store || !state.pending.is_empty() || !state.failures.is_empty()).then(|| VolumeRecovery {
        pending: state.pending.iter().cloned().collect(),
        failures: state.failures.iter().map(failure).collect(),
        awaits_store: state.awaits_store,
        rehearsal: cluster.is_rehearsal,
    })
}

fn some_of(volumes: impl ExactSizeIterator<Item = impl ToString>) -> String {
    let others = volumes.len().saturating_sub(VOLUMES_NAMED);
    let names: Vec<String> = volumes.take(VOLUMES_NAMED).map(|name| name.to_string()).collect();
    if others == 0 { names.join(", ") } else { format!("{} and {others} more", names.join(", ")) }
}

fn unprotected_note(cluster: &Cluster, now: Timestamp) -> Option<String> {
    let all = unprotected(cluster, now);
    (!all.is_empty())
        .then(|| format!("not backed up: {}; {}", some_of(all.into_iter()), unprotected_hint(cluster)))
}

fn mounts_note(cluster: &Cluster) -> Option<String> {
    let all = mount_names(cluster);
    (!all.is_empty())
        .then(|| format!("bind mounts that aren't backed up: {}; see `mill doctor`", some_of(all.iter())))
}

fn mount_names(cluster: &Cluster) -> Vec<String> {
    unsaved_mounts(cluster).iter().map(|(project, source)| format!("{source} of {project}")).collect()
}

/// The finding of `mill doctor`. `None` if the cluster has no data.
pub fn finding(cluster: &Cluster, now: Timestamp) -> Option<Finding> {
    let volumes: Vec<String> = unprotected(cluster, now).iter().map(ToString::to_string).collect();
    let mounts = mount_names(cluster);
    let fixes = [(&volumes, unprotected_hint(cluster)), (&mounts, MOUNTS_HINT)];
    let fixes: Vec<&str> = fixes.iter().filter(|(names, _)| !names.is_empty()).map(|(_, fix)| *fix).collect();
    if fixes.is_empty() {
        let what = "each volume has a scheduled or recent backup, or is excluded";
        return (!cluster.volumes.is_empty() && !cluster.is_rehearsal)
            .then(|| Finding::ok(Check::Backups, what));
    }
    let what = format!("not backed up: {}", [volumes, mounts].concat().join(", "));
    let fix = format!("{}; `backup schedule=\"never\"` excludes data on purpose", fixes.join("; "));
    Some(Finding::warn(Check::Backups, what, fix))
}

/// The finding of `mill doctor` for a store from before Mill 0.5, until an admin chooses.
pub fn floor_finding(cluster: &Cluster) -> Option<Finding> {
    let is_open =
        cluster.level >= BACKUP_HISTORY && cluster.writable_store()?.schedule.protected_days.is_none();
    is_open.then(|| {
        let fix = format!(
            "`mill backup schedule --protect-days {PROTECTED_DAYS}` keeps each day's first backup for {PROTECTED_DAYS} days; 0 declines that"
        );
        Finding::warn(Check::Backups, "a project's config alone decides how long its backups stay", fix)
    })
}

const fn unprotected_hint(cluster: &Cluster) -> &'static str {
    match &cluster.backup_store {
        Some(store) if store.schedule.backups.is_some() => "run `mill backup now`",
        Some(_) => "run `mill backup schedule nightly`, and `mill backup now`",
        None => "run `mill backup store set LOCATION`",
    }
}
