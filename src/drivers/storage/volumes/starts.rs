//! Counts the containers that are started with a writable mount of a volume. A backup learns from it whether one has started while it read the files.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The starts on one volume.
#[derive(Debug, Default)]
pub struct StartCounter {
    count: AtomicU64,
    /// Cloned for each start that isn't over.
    pending: Arc<()>,
}

/// A start that lasts until this value is dropped.
#[derive(Debug)]
pub struct WriterStart {
    _pending: Arc<()>,
}

impl StartCounter {
    pub fn begin(&self) -> WriterStart {
        let start = WriterStart { _pending: Arc::clone(&self.pending) };
        self.count.fetch_add(1, Ordering::SeqCst);
        start
    }

    /// `None` during a start.
    pub fn settled(&self) -> Option<u64> {
        let count = self.count.load(Ordering::SeqCst);
        (Arc::strong_count(&self.pending) == 1).then_some(count)
    }
}
