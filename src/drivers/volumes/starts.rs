//! Counts the containers that are started with a volume. A backup learns from it whether one has started while it read the files.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Debug, Default)]
pub(super) struct StartCounter {
    count: AtomicU64,
    /// Cloned for each start that isn't over.
    pending: Arc<()>,
}

impl StartCounter {
    /// Counts a start, which lasts until the returned value is dropped.
    pub(super) fn begin(&self) -> Arc<()> {
        let start = Arc::clone(&self.pending);
        self.count.fetch_add(1, Ordering::SeqCst);
        start
    }

    /// `None` during a start.
    pub(super) fn settled(&self) -> Option<u64> {
        let count = self.count.load(Ordering::SeqCst);
        (Arc::strong_count(&self.pending) == 1).then_some(count)
    }
}
