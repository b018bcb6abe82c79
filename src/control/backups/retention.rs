//! Decides which backups of a volume have expired.
//!
//! A backup stays while any of these keeps it:
//!
//! | rule | who can shorten it |
//! |---|---|
//! | the volume's present `keep` and tiers | a deployer |
//! | the `keep` and tiers with which it was saved | no one |
//! | the store's floor: the first backup of each day | an admin |
//! | a problem names it as the last good one | an admin |
//! | the project's history names it | later deploys |
//!
//! # Why
//! - **A tier keeps the first backup of a period,** where restic keeps the last. No later backup can then take its place.
//! - **A set expires as a whole,** when none of the volumes that were due at that instant keeps it. A volume with a daily schedule
//!   keeps its days, also if it is saved every hour as a companion.

use std::collections::BTreeSet;
use std::time::Duration;

use mill_fsm::backup_watch::has_shrunk;
use mill_model::backup::{BackupRecord, Snapshot};
use mill_model::limits::BACKUPS_KEPT_MAX;
use mill_model::retention::{DAY, PROTECTED_DAYS, Period};
use mill_model::schedule::{Schedule, time_zone};
use mill_model::spec::defaults::BACKUPS_KEPT;
use mill_model::{ProjectName, Timestamp, VolumeId};

use super::History;
use super::history::belongs;
use super::schedule::{VolumeSchedule, is_configured, needs_backup, schedule_of};

impl<'a> History<'a> {
    /// Returns the snapshots of a project's volumes that nothing keeps.
    pub fn expired_volumes(&self, project: &ProjectName, now: Timestamp) -> Vec<String> {
        let mut beyond = vec![];
        let mut protected = BTreeSet::new();
        for id in self.by_volume.keys().filter(|id| id.project == *project) {
            beyond.extend(self.beyond_keep(id, now));
            protected.extend(self.floor(id, now));
            protected.extend(self.named(id));
        }
        let mut is_beyond = BTreeSet::new();
        is_beyond.extend(beyond.iter().map(|snapshot| snapshot.id.as_str()));

        let is_free = |member: &Snapshot| {
            let id = member.id.as_str();
            !protected.contains(id)
                && (is_beyond.contains(id) || is_companion(member) && !self.is_last_copy(member))
        };
        let mut expired = BTreeSet::new();
        for snapshot in beyond.iter().filter(|snapshot| self.present_set(snapshot).all(is_free)) {
            expired.extend(self.present_set(snapshot).map(|member| member.id.clone()));
        }
        expired.into_iter().collect()
    }

    /// Describes a new backup of a volume, which has begun at this time.
    pub fn record(&self, id: &VolumeId, begun_at: Timestamp) -> BackupRecord {
        let cluster = self.cluster;
        let mut record =
            BackupRecord { secrets: super::secrets::in_use(cluster, &id.project), ..Default::default() };
        for (other, volume) in cluster.volumes.iter().filter(|(other, _)| other.project == id.project) {
            if needs_backup(volume) && is_configured(cluster, other, volume) {
                record.used_volumes.insert(other.name.clone());
            } else if !volume.is_deleted {
                record.unused_volumes.insert(other.name.clone());
            }
        }

        let due = cluster.volumes.get(id).and_then(|volume| super::scheduled(cluster, id, volume));
        record.is_scheduled = due.is_some_and(|due| due <= begun_at);
        let schedule = schedule_of(cluster, id).filter(|schedule| schedule.keep <= BACKUPS_KEPT_MAX);
        record.keep = schedule.as_ref().map_or(BACKUPS_KEPT, |it| it.keep_of(record.is_scheduled));
        let until = schedule.and_then(|schedule| self.kept_until(id, &schedule, &record, begun_at));
        record.kept_until = until.unwrap_or_else(|| unrecorded_expiry(begun_at));
        record
    }

    /// Returns the time at which a new backup expires if its schedule stays as it is.
    fn kept_until(
        &self,
        id: &VolumeId,
        schedule: &VolumeSchedule<'_>,
        record: &BackupRecord,
        at: Timestamp,
    ) -> Option<Timestamp> {
        let zone = time_zone(schedule.time_zone)?;
        let times: Schedule = schedule.expression.parse().ok()?;
        let mut until = (0..record.keep).try_fold(at, |time, _| times.next_after(time, zone.clone()))?;
        if !record.is_scheduled {
            return Some(until);
        }

        let previous = self.counted(id).into_iter().rfind(|it| is_scheduled(it) && self.set(it).is_some());
        for (period, count) in schedule.tiers.periods() {
            if previous.is_none_or(|it| period.number(it.at, &zone) != period.number(at, &zone)) {
                // Half a period less, so that it doesn't matter whether the next backups begin a little earlier or later.
                until = until.max(at.after(period.length() * count - period.length() / 2));
            }
        }
        Some(until)
    }

    /// Lists the backups of a volume's present data for which it was due, the oldest first.
    fn counted(&self, id: &VolumeId) -> Vec<&'a Snapshot> {
        let Some(volume) = self.cluster.volumes.get(id).filter(|volume| !volume.is_missing()) else {
            return vec![];
        };
        self.of_name(id)
            .filter(|it| self.is_own(it) && belongs(it, volume.data_id()) && !is_companion(it))
            .collect()
    }

    /// Lists the backups that neither the volume's present settings keep, nor their own.
    fn beyond_keep(&self, id: &VolumeId, now: Timestamp) -> Vec<&'a Snapshot> {
        let Some(schedule) = schedule_of(self.cluster, id) else { return vec![] };
        let all = self.counted(id);
        let scheduled: Vec<&Snapshot> = all.iter().copied().filter(|it| is_scheduled(it)).collect();
        let mut in_tiers = BTreeSet::new();
        for (period, count) in schedule.tiers.periods() {
            let firsts = self.firsts(&scheduled, period, schedule.time_zone).into_iter().rev();
            in_tiers.extend(firsts.zip(0..count).map(|(snapshot, _)| snapshot.id.as_str()));
        }

        let mut beyond = vec![];
        let mut newer_scheduled = 0;
        let mut newer_requested = 0;
        for snapshot in all.into_iter().rev() {
            let newer = if is_scheduled(snapshot) { &mut newer_scheduled } else { &mut newer_requested };
            let keeps_itself = match record_of(snapshot) {
                Some(own) => now < own.kept_until && (own.is_scheduled || *newer < own.keep),
                None => now < unrecorded_expiry(snapshot.at),
            };
            let is_recent = *newer < schedule.keep_of(is_scheduled(snapshot));
            if !keeps_itself && !is_recent && !in_tiers.contains(snapshot.id.as_str()) {
                beyond.push(snapshot);
            }
            *newer += u32::from(self.set(snapshot).is_some());
        }
        beyond
    }

    /// Lists the backups that the store's floor keeps.
    fn floor(&self, id: &VolumeId, now: Timestamp) -> Vec<&'a str> {
        let Some(schedule) = self.cluster.backup_store.as_ref().map(|store| &store.schedule) else {
            return vec![];
        };
        let kept_for: Duration = DAY * schedule.protected_days.unwrap_or_default();
        let own: Vec<&Snapshot> = self.of_name(id).filter(|it| self.is_own(it)).collect();
        let firsts = self.firsts(&own, Period::Day, schedule.time_zone.as_deref()).into_iter();
        firsts.filter(|it| now.since(it.at) < kept_for).map(|it| it.id.as_str()).collect()
    }

    /// Lists the backups of a volume that the state names.
    fn named(&self, id: &VolumeId) -> Vec<&'a str> {
        let cluster = self.cluster;
        let deploys = cluster.deploys.values().filter(|deploy| deploy.project == id.project);
        let mut named: Vec<&str> =
            deploys.filter_map(|it| it.backups.get(&id.name)).map(String::as_str).collect();
        let rehearsal = cluster.rehearsals.get(&id.project).filter(|it| it.target.is_some());
        named.extend(rehearsal.into_iter().flat_map(|it| &it.volumes).map(|volume| volume.backup.as_str()));
        let shrinks = cluster.backup_watches.get(id).into_iter().flat_map(|watch| &watch.shrinks);
        named.extend(shrinks.map(|shrink| shrink.good.id.as_str()));

        // A backup is reported only after the old ones have expired.
        if let Some(previous) = cluster.previous_backup(id)
            && self.of_name(id).any(|it| {
                it.at > previous.begun_at && it.id != previous.id && has_shrunk(previous.bytes, it.bytes)
            })
        {
            named.push(&previous.id);
        }
        named
    }

    /// Returns the first restorable snapshot of each period. Data that has replaced other data begins a new period.
    fn firsts(&self, all: &[&'a Snapshot], period: Period, zone: Option<&str>) -> Vec<&'a Snapshot> {
        let Some(zone) = time_zone(zone) else { return all.to_vec() };
        let mut seen = BTreeSet::new();
        let complete = all.iter().copied().filter(|snapshot| self.set(snapshot).is_some());
        complete
            .filter(|it| seen.insert((period.number(it.at, &zone), it.volume().and_then(|it| it.created_at))))
            .collect()
    }

    /// Returns true for the newest snapshot of a volume, also of one that was deleted or has left its service.
    fn is_last_copy(&self, snapshot: &Snapshot) -> bool {
        let Some(volume) = snapshot.volume() else { return false };
        let is_same = |other: &&Snapshot| {
            self.is_own(other) && other.volume().is_some_and(|other| other.created_at == volume.created_at)
        };
        self.of_name(&volume.id).rfind(is_same).is_some_and(|newest| newest.id == snapshot.id)
    }
}

impl VolumeSchedule<'_> {
    /// Returns the number of most recent backups of one kind. Tiers say nothing about requested backups, which then have the default.
    fn keep_of(&self, is_scheduled: bool) -> u32 {
        self.keep.max(if is_scheduled || self.tiers.is_empty() { 1 } else { BACKUPS_KEPT })
    }
}

/// The expiry of a backup that was saved without a schedule, or by a version that recorded none.
fn unrecorded_expiry(at: Timestamp) -> Timestamp {
    at.after(DAY * PROTECTED_DAYS)
}

pub(super) fn record_of(snapshot: &Snapshot) -> Option<&BackupRecord> {
    snapshot.volume()?.record.as_ref()
}

fn is_scheduled(snapshot: &Snapshot) -> bool {
    record_of(snapshot).is_none_or(|record| record.is_scheduled)
}

fn is_companion(snapshot: &Snapshot) -> bool {
    snapshot.volume().is_some_and(|volume| volume.is_companion)
}
