//! Standby copies: a second node has the data of a volume as it was a short while ago.
//!
//! The volume's node sends the changes to a journal on the standby node, and then commits the sync. A failover or a move is a
//! [`Transfer`] that makes the copy the volume.
//!
//! # Why
//! - **One entry commits a sync for all its volumes.** The standby node applies only committed journals. So a database on several
//!   volumes finds them at one instant, whatever was interrupted.
//! - **Each connection, commit and transfer uses up a serial number.** A node that has seen a serial knows that no earlier sync can be
//!   committed later, and may drop its journal.
//! - **Only a person begins a failover.** The old node may still be writing, and the latest writes are lost.

use std::time::Duration;

use mill_model::volume::{SyncMark, SyncNumber};
use mill_model::{NodeId, Timestamp, TransferId, VolumeId};

use crate::cluster::Cluster;
use crate::level::RESTORED_MACHINES;
use crate::transfer::{Transfer, TransferKind, TransferState};
use crate::volume::Volume;

/// Added to two intervals before a copy counts as stale. It covers a restart of either node.
const STALE_MARGIN: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Standby {
    /// The time of its creation, and the stamp of its data. Volumes that are synced together have the same.
    pub stamp: Timestamp,
    pub node: NodeId,
    pub every: Duration,
    /// The number that the next sync must have.
    pub serial: u64,
    /// `None` until the first sync is complete.
    pub synced: Option<CommittedSync>,
    /// The cause of the latest failure since the last sync.
    pub failure: Option<String>,
    /// The last time at which the volume's node had the data that this is a copy of. `None` if it has found that data missing.
    pub source_checked_at: Option<Timestamp>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommittedSync {
    pub serial: u64,
    /// The instant that the data is from.
    pub at: Timestamp,
    /// The stamp that the volume had then.
    pub source: Option<Timestamp>,
    /// The move in whose present pause it was made, after all users had ended.
    pub final_for: Option<TransferId>,
}

/// A change of the standby copies of volumes that are on one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StandbyStep {
    /// Has them synced together to this node. Copies elsewhere are removed.
    Assign {
        node: NodeId,
        every: Duration,
    },
    Remove,
    /// Precedes a new connection, and follows a check of the volumes.
    Connect,
    Commit {
        stamp: Timestamp,
        serial: u64,
        /// Time since the data's instant. The clock of the volume's node may be wrong.
        age: Duration,
        final_for: Option<TransferId>,
    },
    Fail(String),
    /// The check of the volumes has failed, so the copies may be the only data.
    FailCheck(String),
}

impl Standby {
    /// The time after which the copy is older than its interval explains.
    pub fn stale_at(&self) -> Timestamp {
        self.synced.map_or(self.stamp, |synced| synced.at).after(self.validity())
    }

    /// Returns true if removing the copy loses nothing: it is still empty, or the volume's node has lately had the data.
    pub fn is_replaceable(&self, now: Timestamp) -> bool {
        self.synced.is_none() || self.source_checked_at.is_some_and(|at| now <= at.after(self.validity()))
    }

    fn validity(&self) -> Duration {
        self.every.saturating_mul(2).saturating_add(STALE_MARGIN)
    }
}

impl Cluster {
    pub fn standby(&self, id: &VolumeId) -> Option<&Standby> {
        self.volumes.get(id)?.standby.as_ref()
    }

    /// Returns true if the standby copy was made from the volume's present data, which has the mark of a sync then.
    pub fn was_synced(&self, id: &VolumeId) -> bool {
        let source = self.standby(id).and_then(|standby| standby.synced).map(|synced| synced.source);
        self.volumes.get(id).is_some_and(|volume| source == Some(volume.stamp()))
    }

    /// Returns true if a restore or an import has replaced the volume's data since its standby copy was made.
    pub fn is_standby_before_restore(&self, id: &VolumeId) -> bool {
        let Some(synced) = self.standby(id).and_then(|standby| standby.synced) else { return false };
        self.transfers.values().any(|transfer| {
            transfer.has(id)
                && matches!(transfer.kind, TransferKind::Restore { .. } | TransferKind::Import)
                && matches!(transfer.state, TransferState::Done { .. })
                && Some(transfer.stamp()) > synced.source
        })
    }

    /// The number that a volume's data must have on disk. `None` if it had no sync, or some node may not record numbers.
    pub fn last_sync(&self, id: &VolumeId) -> Option<SyncNumber> {
        if self.level < RESTORED_MACHINES || !self.was_synced(id) {
            return None;
        }
        let standby = self.standby(id)?;
        Some(SyncNumber { standby: standby.stamp, serial: standby.synced?.serial })
    }

    /// Returns true if a mark that was read after this state shows data from before the last sync.
    pub fn is_outdated(&self, id: &VolumeId, mark: SyncMark) -> bool {
        self.last_sync(id).is_some_and(|last| match mark {
            SyncMark::Absent => true,
            SyncMark::Unnumbered => false,
            SyncMark::Numbered(number) => number < last,
        })
    }

    /// The volumes that are synced together with this one, in order. Empty if it has no standby copy.
    pub fn standby_group(&self, id: &VolumeId) -> Vec<(&VolumeId, &Volume, &Standby)> {
        let Some((own, stamp)) = self.volumes.get(id).and_then(|it| Some((it, it.standby.as_ref()?.stamp)))
        else {
            return vec![];
        };
        let beside =
            self.volumes.iter().filter(|(other, it)| other.project == id.project && it.node == own.node);
        beside
            .filter_map(|(id, it)| Some((id, it, it.standby.as_ref().filter(|it| it.stamp == stamp)?)))
            .collect()
    }

    /// Returns true if a transfer only waits for the standby node to make its copies the volumes.
    pub fn awaits_standby_node(&self, transfer: &Transfer) -> bool {
        let final_for = |id: VolumeId| self.standby(&id)?.synced?.final_for;
        match transfer.state {
            _ if transfer.standby.is_none() => false,
            TransferState::Paused { .. } => {
                transfer.volume_ids().all(|id| final_for(id) == Some(transfer.id))
            }
            _ => transfer.is_active() && transfer.is_failover(),
        }
    }
}
