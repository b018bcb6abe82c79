//! Shows the API what the volume actors of this node are doing.
//!
//! An entry is visible while the work holds its value, so a crash or a cancellation leaves nothing behind.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use mill_api::backups::{BackupPhase, RunningBackup};
use mill_model::{Bytes, Timestamp, TransferId, VolumeId};

/// Failures in a row after which a volume counts as stuck. The first ones are often a restart of another node.
const STUCK_AFTER_FAILURES: u32 = 4;

#[derive(Debug, Default)]
pub struct VolumeProgress {
    transfers: Mutex<BTreeMap<TransferId, Weak<AtomicU64>>>,
    backups: Mutex<BTreeMap<VolumeId, Weak<BackupProgress>>>,
    troubles: Mutex<BTreeMap<VolumeId, Weak<[VolumeTrouble]>>>,
}

/// Work on a volume that has failed and is retried.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeTrouble {
    pub transfer: Option<TransferId>,
    /// True if the node's disk has refused to create the volume.
    pub(crate) prevents_creation: bool,
    /// Names the work, such as "move from node-2".
    pub(crate) activity: String,
    pub error: String,
    pub failures: u32,
}

#[derive(Debug)]
pub(crate) struct BackupProgress {
    begun_at: Timestamp,
    phase: Mutex<BackupPhase>,
    pub(crate) bytes: Arc<AtomicU64>,
}

impl VolumeProgress {
    /// Returns the counter for the bytes of a transfer. `None` if other work still has one.
    pub fn begin_transfer(&self, id: TransferId) -> Option<Arc<AtomicU64>> {
        let mut all = live_entries(&self.transfers);
        if all.contains_key(&id) {
            return None;
        }
        let counter = Arc::default();
        all.insert(id, Arc::downgrade(&counter));
        Some(counter)
    }

    /// Returns the bytes that a transfer has brought to this node. `None` if nothing works on it.
    pub fn transfer_bytes(&self, id: TransferId) -> Option<Bytes> {
        let counter = lock(&self.transfers).get(&id)?.upgrade()?;
        Some(Bytes(counter.load(Ordering::Relaxed)))
    }

    pub fn backup(&self, volume: &VolumeId) -> Option<RunningBackup> {
        let progress = lock(&self.backups).get(volume)?.upgrade()?;
        let phase = *lock(&progress.phase);
        Some(RunningBackup {
            phase,
            begun_at: progress.begun_at,
            bytes: Bytes(progress.bytes.load(Ordering::Relaxed)),
        })
    }

    pub fn transfer_trouble(&self, id: TransferId) -> Option<VolumeTrouble> {
        self.troubles().into_iter().map(|(_, trouble)| trouble).find(|trouble| trouble.transfer == Some(id))
    }

    pub(crate) fn creation_error(&self, volume: &VolumeId) -> Option<String> {
        let troubles = lock(&self.troubles).get(volume)?.upgrade()?;
        troubles.iter().find(|trouble| trouble.prevents_creation).map(|trouble| trouble.error.clone())
    }

    /// Returns the work that keeps failing.
    pub fn stuck(&self) -> BTreeMap<VolumeId, VolumeTrouble> {
        self.troubles().into_iter().filter(|(_, trouble)| trouble.failures >= STUCK_AFTER_FAILURES).collect()
    }

    pub(crate) fn begin_backup<'a>(
        &self,
        volumes: impl Iterator<Item = &'a VolumeId>,
        begun_at: Timestamp,
    ) -> Arc<BackupProgress> {
        let progress = Arc::new(BackupProgress {
            begun_at,
            phase: Mutex::new(BackupPhase::Connecting),
            bytes: Arc::default(),
        });
        live_entries(&self.backups).extend(volumes.map(|id| (id.clone(), Arc::downgrade(&progress))));
        progress
    }

    pub(crate) fn show_troubles(&self, volume: &VolumeId, troubles: &Arc<[VolumeTrouble]>) {
        live_entries(&self.troubles).insert(volume.clone(), Arc::downgrade(troubles));
    }

    fn troubles(&self) -> Vec<(VolumeId, VolumeTrouble)> {
        let mut found = vec![];
        for (id, troubles) in lock(&self.troubles).iter() {
            let troubles = troubles.upgrade().unwrap_or_default();
            found.extend(troubles.iter().map(|trouble| (id.clone(), trouble.clone())));
        }
        found
    }
}

impl BackupProgress {
    pub(crate) fn enter(&self, phase: BackupPhase) {
        *lock(&self.phase) = phase;
    }
}

fn live_entries<K: Ord, V: ?Sized>(
    map: &Mutex<BTreeMap<K, Weak<V>>>,
) -> MutexGuard<'_, BTreeMap<K, Weak<V>>> {
    let mut entries = lock(map);
    entries.retain(|_, value| value.strong_count() > 0);
    entries
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
