//! Shares the download progress of a blob with pulls that wait for another pull to get it.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use tokio::sync::watch;

/// Download progress of a blob.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(super) struct BlobStatus {
    pub(super) bytes: u64,
    /// Error of the last attempt, as long as no data has arrived since.
    pub(super) trouble: Option<String>,
}

/// Progress of the blobs that a pull downloads or waits for. Others are forgotten.
#[derive(Debug, Default)]
pub(super) struct BlobProgress {
    names: Mutex<HashMap<String, Weak<watch::Sender<BlobStatus>>>>,
}

impl BlobProgress {
    /// Returns the channel on which the progress of this blob is sent and received.
    pub(super) fn of(&self, name: &str) -> Arc<watch::Sender<BlobStatus>> {
        let mut names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
        names.retain(|_, arrived| arrived.strong_count() > 0);
        if let Some(arrived) = names.get(name).and_then(Weak::upgrade) {
            return arrived;
        }
        let arrived = Arc::new(watch::Sender::default());
        names.insert(name.to_owned(), Arc::downgrade(&arrived));
        arrived
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_waits_for_a_blob_hears_of_the_one_who_gets_it() {
        let arrivals = BlobProgress::default();
        let (getter, waiter) = (arrivals.of("a"), arrivals.of("a"));
        let other = arrivals.of("b").subscribe();
        getter.send_replace(BlobStatus { bytes: 7, trouble: None });
        assert_eq!(waiter.borrow().bytes, 7);
        assert_eq!(other.borrow().bytes, 0);
        drop((getter, waiter));
        assert_eq!(arrivals.of("a").borrow().bytes, 0, "the next one begins anew");
    }
}
