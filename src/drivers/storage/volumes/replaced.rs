//! The interface to the data that an import, a restore, a revert or a deletion has replaced. A node keeps it for a day.

use std::path::PathBuf;

use async_trait::async_trait;
use mill_model::limits::REPLACED_KEPT_FOR;
use mill_model::volume::FormerRole;
use mill_model::{Bytes, Timestamp, VolumeId};

use super::{NewCopy, VolumeError};

/// A node's former data of volumes.
#[async_trait]
pub trait ReplacedCopies {
    /// Keeps the former data with this stamp as a [`ReplacedCopy`] of the time `at`. Ignores a copy that never was the volume.
    async fn keep_replaced(
        &self,
        volume: &VolumeId,
        stamp: Option<Timestamp>,
        at: Timestamp,
    ) -> Result<(), VolumeError>;

    /// Lists the replaced copies of all volumes, the oldest first.
    async fn replaced(&self) -> Result<Vec<ReplacedCopy>, VolumeError>;

    /// As [`super::Volumes::stage`], with the data of a replaced copy. Discarding the new copy leaves the replaced one.
    ///
    /// Returns the directory of the data. It is empty for a volume with a size, whose image isn't mounted.
    async fn stage_replaced(&self, source: &ReplacedCopy, copy: NewCopy) -> Result<PathBuf, VolumeError>;

    /// Removes a replaced copy. Fails if it is staged.
    async fn remove_replaced(&self, copy: &ReplacedCopy) -> Result<(), VolumeError>;

    /// Removes a volume, and keeps its data as its newest copy, of the time `at` or later. All its copies become reclaimable.
    async fn keep_deleted(
        &self,
        volume: &VolumeId,
        stamp: Option<Timestamp>,
        at: Timestamp,
    ) -> Result<(), VolumeError>;

    /// Turns a standby copy into a reclaimable one. Discards it if it has no complete sync.
    async fn keep_standby(
        &self,
        volume: &VolumeId,
        stamp: Timestamp,
        at: Timestamp,
    ) -> Result<(), VolumeError>;

    /// Turns the data with this stamp into a reclaimable copy. That of a mirror counts as a standby copy.
    async fn keep_reclaimable(
        &self,
        volume: &VolumeId,
        stamp: Option<Timestamp>,
        at: Timestamp,
        source: FormerRole,
    ) -> Result<(), VolumeError>;

    /// Returns the copy to remove next if the disk is nearly full, and reclaiming would help.
    async fn next_to_reclaim(&self) -> Option<ReplacedCopy>;
}

/// Former data of a volume.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplacedCopy {
    pub replaced_at: Timestamp,
    pub volume: VolumeId,
    /// The size that the volume had.
    pub size: Option<Bytes>,
    /// The space that it takes, if it may be removed early.
    pub reclaimable: Option<Bytes>,
    pub is_standby: bool,
}

impl ReplacedCopy {
    pub fn expires_at(&self) -> Timestamp {
        self.replaced_at.after(REPLACED_KEPT_FOR)
    }
}
