//! Describes the snapshots in a backup store.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::names::VolumeName;
use crate::volume::ReplicaPath;
use crate::{Bytes, Digest, Pin, Timestamp, VolumeId, Workload};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// 64 hexadecimal digits.
    pub id: String,
    /// The name under which its cluster saves.
    pub series: String,
    pub subject: Subject,
    pub at: Timestamp,
    /// Sum of the sizes of its files.
    pub bytes: Bytes,
    /// `None` in snapshots before version 0.4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub written_by: Option<StatePosition>,
}

/// A point in the history of a cluster's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatePosition {
    /// The time at which the leader began its term.
    pub epoch: Timestamp,
    /// The time of the state's last change.
    pub time: Timestamp,
}

/// The data that a snapshot holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Subject {
    /// The cluster state, with the digests of the pushed images that its projects run.
    State {
        images: BTreeSet<Digest>,
    },
    Volume(SavedVolume),
    /// The blobs of a pushed image.
    Image {
        repository: Workload,
        digest: Digest,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedVolume {
    pub id: VolumeId,
    pub size: Option<Bytes>,
    /// The creation of the volume in which the data began. It distinguishes volumes that had the same name. `None` in snapshots of version 0.1.
    pub created_at: Option<Timestamp>,
    /// The project's other volumes that were saved at the same instant. Their snapshots and this one form a *set*.
    pub with: BTreeSet<VolumeName>,
    /// True if it was saved only because another volume of the set was due.
    pub is_companion: bool,
    /// `None` for a named volume, and in snapshots before version 0.4.
    #[serde(default)]
    pub replica: Option<ReplicaPath>,
    /// `None` in snapshots before version 0.5.
    #[serde(default)]
    pub record: Option<BackupRecord>,
}

/// The settings and the project's state with which a volume was saved.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRecord {
    /// False if a user or a deploy has requested it.
    pub is_scheduled: bool,
    /// The number of such backups that its volume kept.
    pub keep: u32,
    /// The time at which its schedule would let it expire. A lower `keep` doesn't shorten that.
    pub kept_until: Timestamp,
    /// The versions that the project ran with, and the latest of its own secrets.
    pub secrets: BTreeSet<Pin>,
    /// The volumes that the project's config mounted.
    pub used_volumes: BTreeSet<VolumeName>,
    /// The project's other volumes.
    pub unused_volumes: BTreeSet<VolumeName>,
}

impl Snapshot {
    pub const fn volume(&self) -> Option<&SavedVolume> {
        match &self.subject {
            Subject::Volume(volume) => Some(volume),
            Subject::State { .. } | Subject::Image { .. } => None,
        }
    }

    pub const fn is_state(&self) -> bool {
        matches!(self.subject, Subject::State { .. })
    }
}

/// Finds a snapshot by the beginning of its id. `None` if none or several have it.
pub fn find<'a>(all: &'a [Snapshot], id: &str) -> Option<&'a Snapshot> {
    let mut found = all.iter().filter(|snapshot| !id.is_empty() && snapshot.id.starts_with(id));
    found.next().filter(|_| found.next().is_none())
}
