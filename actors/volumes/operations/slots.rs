//! Limits how many backups of a node copy and upload at a time.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

/// All schedules may name the same minute, and each upload takes up to 256 MB.
const SLOTS: usize = 2;

/// Time after which a backup that is still running gives its slot to the next, so that a large one blocks no other.
const SLOT_TIME: Duration = Duration::from_secs(20);

/// Interval at which the first backup in line looks for a free slot. It is short beside a backup.
const POLL_EVERY: Duration = Duration::from_millis(100);

/// The slots that are taken.
#[derive(Clone, Default)]
pub(super) struct BackupSlots(Arc<Mutex<Vec<Lease>>>);

struct Lease {
    until: Instant,
    holder: Weak<()>,
}

/// Frees its slot when it is dropped.
pub(super) struct Slot {
    _holder: Arc<()>,
}

impl BackupSlots {
    /// Callers get their slots in the order of their calls.
    pub(super) async fn acquire(&self) -> Slot {
        let mut taken = self.0.lock().await;
        loop {
            taken.retain(|lease| Instant::now() < lease.until && lease.holder.strong_count() > 0);
            if taken.len() < SLOTS {
                let holder = Arc::new(());
                taken.push(Lease { until: Instant::now() + SLOT_TIME, holder: Arc::downgrade(&holder) });
                return Slot { _holder: holder };
            }
            sleep(POLL_EVERY).await;
        }
    }
}
