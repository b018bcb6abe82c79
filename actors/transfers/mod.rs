//! This node's part in transfers of volumes, as far as its jobs and its API share it.

mod passes;
mod sender;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use mill_drivers::volumes::NewCopy;
use mill_fsm::Cluster;
use mill_fsm::transfer::Transfer;
use mill_model::{Bytes, TransferId, VolumeId};

pub(crate) use passes::LivePasses;
pub(crate) use sender::VolumeSender;

/// The bytes that each transfer has brought to this node, while something works on it.
#[derive(Debug, Default)]
pub struct TransferProgress(Mutex<BTreeMap<TransferId, Weak<AtomicU64>>>);

impl TransferProgress {
    /// Returns the counter for work that begins. `None` if other work still has one.
    pub(crate) fn begin(&self, id: TransferId) -> Option<Arc<AtomicU64>> {
        let (mut all, counter) = (self.0.lock().unwrap_or_else(PoisonError::into_inner), Arc::default());
        all.retain(|_, counter| counter.strong_count() > 0);
        let is_free = !all.contains_key(&id);
        all.entry(id).or_insert_with(|| Arc::downgrade(&counter));
        is_free.then_some(counter)
    }

    /// `None` if nothing works on it.
    pub(crate) fn bytes(&self, id: TransferId) -> Option<Bytes> {
        let counter = self.0.lock().unwrap_or_else(PoisonError::into_inner).get(&id)?.upgrade()?;
        Some(Bytes(counter.load(Ordering::Relaxed)))
    }
}

/// The copy that a transfer makes of one of its volumes.
pub(crate) fn new_copy(cluster: &Cluster, transfer: &Transfer, id: &VolumeId) -> NewCopy {
    let present = cluster.volumes.get(id).filter(|volume| volume.node == transfer.to);
    let size = transfer.volumes.get(&id.name).copied().flatten();
    NewCopy {
        stamp: transfer.id.stamp(),
        size,
        replaces: present.map(mill_fsm::volume::Volume::stamp),
        is_dense: false,
    }
}
