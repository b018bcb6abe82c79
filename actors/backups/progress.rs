//! Shows the progress of this node's volume backups to its API.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use mill_api::backups::{BackupPhase, RunningBackup};
use mill_model::{Bytes, Timestamp, VolumeId};

#[derive(Debug, Default)]
pub struct BackupProgress(Mutex<BTreeMap<VolumeId, Weak<Progress>>>);

/// A backup is shown as running while this value lives.
#[derive(Debug)]
pub(crate) struct Progress {
    begun_at: Timestamp,
    phase: Mutex<BackupPhase>,
    pub(crate) bytes: Arc<AtomicU64>,
}

impl BackupProgress {
    pub(crate) fn begin(&self, volumes: &BTreeSet<VolumeId>, begun_at: Timestamp) -> Arc<Progress> {
        let progress = Arc::new(Progress {
            begun_at,
            phase: Mutex::new(BackupPhase::Connecting),
            bytes: Arc::default(),
        });
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, progress| progress.strong_count() > 0);
        all.extend(volumes.iter().map(|id| (id.clone(), Arc::downgrade(&progress))));
        progress
    }

    pub(crate) fn of(&self, volume: &VolumeId) -> Option<RunningBackup> {
        let progress = self.0.lock().unwrap_or_else(PoisonError::into_inner).get(volume)?.upgrade()?;
        let phase = *progress.phase.lock().unwrap_or_else(PoisonError::into_inner);
        Some(RunningBackup {
            phase,
            begun_at: progress.begun_at,
            bytes: Bytes(progress.bytes.load(Ordering::Relaxed)),
        })
    }
}

impl Progress {
    pub(crate) fn enter(&self, phase: BackupPhase) {
        *self.phase.lock().unwrap_or_else(PoisonError::into_inner) = phase;
    }
}
