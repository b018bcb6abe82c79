//! Encodes and decodes the backup store and the outcomes of backups.

use std::collections::BTreeSet;

use mill_model::retention::Tiers;
use mill_model::{Bytes, ProjectName, VolumeId};
use mill_protos::v1 as pb;

use super::Wire;
use super::read::{Malformed, each, required, text, texts, time};
use crate::backup::{
    BackupFailure, BackupPause, BackupStatus, BackupStore, FailedVerification, SavedBackup, StateSaved,
    StorePruned, StoreSchedule, StoreStatus, StoreVerified,
};
use crate::backup_watch::{BackupWatch, Shrink};

impl Wire for BackupStore {
    type Message = pb::BackupStore;

    fn wire(&self) -> pb::BackupStore {
        pb::BackupStore {
            location: self.location.clone(),
            series: self.series.clone(),
            sealed: self.sealed.to_vec(),
            has_old_key: self.has_old_key,
            state_backups: self.state_backups.wire(),
            former_series: self.former_series.clone(),
            status: self.status.wire(),
            schedule: (self.schedule != StoreSchedule::default()).then(|| self.schedule.wire()),
        }
    }
}

pub(super) fn store(message: pb::BackupStore) -> Result<BackupStore, Malformed> {
    let progress = message.status.unwrap_or_default();
    Ok(BackupStore {
        location: message.location,
        series: message.series,
        sealed: message.sealed.into(),
        has_old_key: message.has_old_key,
        state_backups: status(message.state_backups),
        former_series: message.former_series,
        status: StoreStatus {
            changes: progress.changes,
            saved: state_saved(progress.saved.unwrap_or_default()),
            pruned: store_pruned(progress.pruned.unwrap_or_default()),
            verified: store_verified(progress.verified.unwrap_or_default())?,
        },
        schedule: schedule(message.schedule.unwrap_or_default())?,
    })
}

impl Wire for StoreSchedule {
    type Message = pb::StoreSchedule;

    fn wire(&self) -> pb::StoreSchedule {
        pb::StoreSchedule {
            backups: self.backups.clone(),
            verification: self.verification.clone(),
            time_zone: self.time_zone.clone(),
            keep: self.keep,
            tiers: self.tiers.wire(),
            protected_days: self.protected_days,
            rehearsed: self.rehearsed.iter().map(ToString::to_string).collect(),
            set_at_ms: self.set_at.0,
        }
    }
}

pub(super) fn schedule(message: pb::StoreSchedule) -> Result<StoreSchedule, Malformed> {
    let mut rehearsed = BTreeSet::new();
    rehearsed.extend(texts::<ProjectName>(&message.rehearsed, "project name")?);
    Ok(StoreSchedule {
        rehearsed,
        backups: message.backups,
        verification: message.verification,
        time_zone: message.time_zone,
        keep: message.keep,
        tiers: read_tiers(message.tiers),
        protected_days: message.protected_days,
        set_at: time(message.set_at_ms),
    })
}

impl Wire for Tiers {
    /// `None` while it is empty: binaries below level 29 don't know the message.
    type Message = Option<pb::Tiers>;

    fn wire(&self) -> Option<pb::Tiers> {
        let Self { hourly, daily, weekly, monthly } = *self;
        (!self.is_empty()).then_some(pb::Tiers { hourly, daily, weekly, monthly })
    }
}

pub(super) fn read_tiers(message: Option<pb::Tiers>) -> Tiers {
    let pb::Tiers { hourly, daily, weekly, monthly } = message.unwrap_or_default();
    Tiers { hourly, daily, weekly, monthly }
}

pub(super) fn watch_to_message((id, watch): (&VolumeId, &BackupWatch)) -> pb::BackupWatch {
    let shrink = |it: &Shrink| pb::BackupShrink { good: Some(it.good.wire()), bytes: it.bytes.0 };
    pb::BackupWatch {
        volume: id.to_string(),
        last: Some(watch.last.wire()),
        interval_days: watch.interval_days,
        shrinks: watch.shrinks.iter().map(shrink).collect(),
    }
}

pub(super) fn watch(message: pb::BackupWatch) -> Result<(VolumeId, BackupWatch), Malformed> {
    let shrink = |it: pb::BackupShrink| {
        Ok(Shrink { good: saved(required(it.good, "backup")?), bytes: Bytes(it.bytes) })
    };
    let watch = BackupWatch {
        last: saved(required(message.last, "backup")?),
        interval_days: message.interval_days,
        shrinks: each(message.shrinks, shrink)?,
    };
    Ok((text(&message.volume, "volume")?, watch))
}

impl Wire for StoreStatus {
    /// `None` while it is empty: binaries below level 19 don't know the message.
    type Message = Option<pb::StoreStatus>;

    fn wire(&self) -> Option<pb::StoreStatus> {
        (*self != Self::default()).then(|| pb::StoreStatus {
            changes: self.changes,
            saved: Some(self.saved.wire()),
            pruned: Some(self.pruned.wire()),
            verified: Some(self.verified.wire()),
        })
    }
}

impl Wire for StateSaved {
    type Message = pb::StateSaved;

    fn wire(&self) -> pb::StateSaved {
        let Self { changes, damage, image_failure } = self.clone();
        pb::StateSaved { changes, damage, image_failure }
    }
}

pub(super) fn state_saved(message: pb::StateSaved) -> StateSaved {
    let pb::StateSaved { changes, damage, image_failure } = message;
    StateSaved { changes, damage, image_failure }
}

impl Wire for StorePruned {
    type Message = pb::StorePruned;

    fn wire(&self) -> pb::StorePruned {
        pb::StorePruned { at_ms: self.at.0, failure: self.failure.clone() }
    }
}

pub(super) fn store_pruned(message: pb::StorePruned) -> StorePruned {
    StorePruned { at: time(message.at_ms), failure: message.failure }
}

impl Wire for StoreVerified {
    type Message = pb::StoreVerified;

    fn wire(&self) -> pb::StoreVerified {
        let failure = |FailedVerification { volume, backup, reason }| pb::FailedVerification {
            volume: volume.map(|id| id.to_string()),
            backup,
            reason,
        };
        pb::StoreVerified {
            at_ms: self.at.0,
            retried_at_ms: self.retried_at.0,
            failures: self.failures.iter().cloned().map(failure).collect(),
        }
    }
}

pub(super) fn store_verified(message: pb::StoreVerified) -> Result<StoreVerified, Malformed> {
    let failure = |pb::FailedVerification { volume, backup, reason }| {
        Ok(FailedVerification { volume: volume.map(|id| text(&id, "volume")).transpose()?, backup, reason })
    };
    Ok(StoreVerified {
        at: time(message.at_ms),
        retried_at: time(message.retried_at_ms),
        failures: each(message.failures, failure)?,
    })
}

impl Wire for BackupStatus {
    /// `None` as long as there was no backup: binaries below level 15 don't know the message.
    type Message = Option<pb::BackupStatus>;

    fn wire(&self) -> Option<pb::BackupStatus> {
        (*self != Self::default()).then(|| pb::BackupStatus {
            requested_at_ms: self.requested_at.map(|at| at.0),
            last: self.last.as_ref().map(Wire::wire),
            failure: self.failure.as_ref().map(Wire::wire),
            cancelled_at_ms: self.cancelled_at.map(|at| at.0),
        })
    }
}

pub(super) fn status(message: Option<pb::BackupStatus>) -> BackupStatus {
    let message = message.unwrap_or_default();
    BackupStatus {
        requested_at: message.requested_at_ms.map(time),
        last: message.last.map(saved),
        failure: message.failure.map(failure),
        cancelled_at: message.cancelled_at_ms.map(time),
    }
}

impl Wire for SavedBackup {
    type Message = pb::SavedBackup;

    fn wire(&self) -> pb::SavedBackup {
        let pause = self
            .pause
            .map(|it| pb::BackupPause { duration_ms: it.milliseconds, copied_files: it.copied_files });
        pb::SavedBackup {
            id: self.id.clone(),
            begun_at_ms: self.begun_at.0,
            bytes: self.bytes.0,
            pause,
            interval_days: self.interval_days,
        }
    }
}

pub(super) fn saved(message: pb::SavedBackup) -> SavedBackup {
    let pause =
        message.pause.map(|it| BackupPause { milliseconds: it.duration_ms, copied_files: it.copied_files });
    SavedBackup {
        id: message.id,
        begun_at: time(message.begun_at_ms),
        bytes: Bytes(message.bytes),
        pause,
        interval_days: message.interval_days,
    }
}

impl Wire for BackupFailure {
    type Message = pb::BackupFailure;

    fn wire(&self) -> pb::BackupFailure {
        pb::BackupFailure {
            begun_at_ms: self.begun_at.0,
            ended_at_ms: self.ended_at.0,
            reason: self.reason.clone(),
        }
    }
}

pub(super) fn failure(message: pb::BackupFailure) -> BackupFailure {
    BackupFailure {
        begun_at: time(message.begun_at_ms),
        ended_at: time(message.ended_at_ms),
        reason: message.reason,
    }
}
