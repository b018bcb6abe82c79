//! Records whether a volume's node has its data.
//!
//! A volume is created once, and no container uses it before the state says so. From then on its node only opens it. If the data
//! isn't there, the volume is *missing*: no container starts with it, and nothing copies it. Cloud volumes have their own phases.
//!
//! # Why
//! - **A disk can't record its own absence.** Without this record, a disk that isn't mounted looks like a new volume.
//! - **Reverted data looks complete.** Only the number of its last sync shows that it would overwrite a newer standby copy.
//! - **An empty directory may be the data, or a bare mount point.** It is the data only if it is the directory that had the files.
//!   A marker file can't decide that, because programs such as `initdb` refuse a directory that has one.

use mill_model::volume::{Fingerprint, Inspection};
use mill_model::{AllocStatus, Failure, NodeId, Phase, Timestamp, VolumeId};

use crate::cluster::Cluster;
use crate::volume::Volume;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    /// An earlier version has created the volume, and its node hasn't reported on it yet.
    Unrecorded,
    /// There is no data to lose yet.
    New,
    Present,
    Missing,
    /// The node has data that is older than the standby copy, as after its disk was reverted. It counts as missing.
    Outdated,
}

/// A node's finding about the data with this stamp.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PresenceReport {
    pub volume: VolumeId,
    pub node: NodeId,
    pub stamp: Option<Timestamp>,
    pub presence: Presence,
    /// `None` if the node has found no files.
    pub fingerprint: Option<Fingerprint>,
}

impl Volume {
    pub fn is_missing(&self) -> bool {
        matches!(self.presence, Presence::Missing | Presence::Outdated) && !self.is_deleted
    }
}

impl Cluster {
    /// Returns true if a volume has had data, and an inspection of its node's disk didn't find that.
    pub fn lacks_data(&self, id: &VolumeId, found: Inspection) -> bool {
        let Some(volume) = self.volumes.get(id) else { return false };
        match found {
            Inspection::HasFiles(_) => false,
            Inspection::Outdated => true,
            Inspection::Empty(fingerprint) => volume.fingerprint.is_some_and(|known| known != fingerprint),
            Inspection::Absent => match volume.presence {
                Presence::New => false,
                Presence::Present | Presence::Missing | Presence::Outdated => true,
                Presence::Unrecorded => !self.awaits_first_start(id, volume),
            },
        }
    }

    /// Returns true if the state still has the alloc for which a volume was created, and no alloc has mounted the volume.
    fn awaits_first_start(&self, id: &VolumeId, volume: &Volume) -> bool {
        let users: Vec<_> = self
            .allocs_on(volume.node)
            .filter(|alloc| alloc.workload.project == id.project && alloc.placed_at >= volume.created_at)
            .filter(|alloc| self.mounts_of(alloc).any(|mount| mount.name == id.name))
            .collect();
        volume.copied_at.is_none()
            && users.iter().any(|alloc| alloc.placed_at == volume.created_at)
            && !users.iter().any(|alloc| may_have_run(&alloc.status))
    }
}

fn may_have_run(status: &AllocStatus) -> bool {
    let has_failed_early = |failure: &Failure| {
        matches!(
            failure,
            Failure::NoSuchImage { .. } | Failure::PullFailed { .. } | Failure::SecretUnavailable { .. }
        )
    };
    status.has_started()
        || matches!(status.phase, Phase::Stopping | Phase::Lost)
        || status.last_end.as_ref().is_some_and(|end| !end.failure.as_ref().is_some_and(has_failed_early))
}
