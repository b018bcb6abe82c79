//! Remembers which volumes are confirmed to be still this node's.
//!
//! A volume with a standby copy may have failed over while its node was off. So the containers that the daemon doesn't find
//! running wait for the leader, the standby node or an operator. A confirmation lasts as long as the daemon.

use std::collections::BTreeSet;

use mill_fsm::Cluster;
use mill_model::VolumeId;
use tokio::sync::watch;

/// Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct Confirmations {
    /// True once the node's state has caught up with a leader's.
    has_caught_up: watch::Sender<bool>,
    /// The volumes that were confirmed without a leader.
    volumes: watch::Sender<BTreeSet<VolumeId>>,
}

impl Confirmations {
    /// Returns true if a volume of this node needs a confirmation, and has none.
    pub(crate) fn is_pending(&self, cluster: &Cluster, id: &VolumeId) -> bool {
        cluster.standby(id).is_some() && !*self.has_caught_up.borrow() && !self.volumes.borrow().contains(id)
    }

    pub(crate) fn note_caught_up(&self) {
        self.has_caught_up.send_replace(true);
    }

    /// Confirms a volume, and those that would have failed over with it.
    pub fn confirm(&self, cluster: &Cluster, id: &VolumeId) {
        let group = cluster.standby_group(id).into_iter().map(|(other, ..)| other).chain([id]);
        self.volumes.send_modify(|volumes| volumes.extend(group.cloned()));
    }

    pub(crate) fn without_leader(&self) -> watch::Receiver<BTreeSet<VolumeId>> {
        self.volumes.subscribe()
    }
}
