//! Implements [`ReplacedCopies`] for a node in a test. Its disk never fills up.

use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use mill_drivers_system::files;
use mill_model::volume::FormerRole;
use mill_model::{Bytes, Timestamp, VolumeId};

use super::{FakeCopy, FakeVolumes};
use crate::volumes::{NewCopy, ReplacedCopies, ReplacedCopy, StandbyCopies as _, StandbyCopy, VolumeError};

#[async_trait]
impl ReplacedCopies for FakeVolumes {
    async fn keep_replaced(
        &self,
        id: &VolumeId,
        stamp: Option<Timestamp>,
        at: Timestamp,
    ) -> Result<(), VolumeError> {
        let old = self.copies().remove(&(id.clone(), stamp));
        if let Some(FakeCopy { directory, size, was_mounted: true, .. }) = old {
            self.replaced_copies().insert(
                ReplacedCopy {
                    replaced_at: at,
                    volume: id.clone(),
                    size,
                    reclaimable: None,
                    is_standby: false,
                },
                directory,
            );
        }
        Ok(())
    }

    async fn replaced(&self) -> Result<Vec<ReplacedCopy>, VolumeError> {
        Ok(self.replaced_copies().keys().cloned().collect())
    }

    async fn stage_replaced(&self, source: &ReplacedCopy, copy: NewCopy) -> Result<PathBuf, VolumeError> {
        let directory = self.replaced_copies().get(source).cloned().ok_or(VolumeError::NoData)?;
        let data = directory.path().to_owned();
        let staged = FakeCopy {
            directory,
            journals: None,
            was_mounted: false,
            mark: super::SyncMark::Absent,
            size: source.size,
        };
        self.copies().insert((source.volume.clone(), Some(copy.stamp)), staged);
        Ok(data)
    }

    async fn remove_replaced(&self, copy: &ReplacedCopy) -> Result<(), VolumeError> {
        self.replaced_copies().remove(copy);
        Ok(())
    }

    async fn keep_deleted(
        &self,
        id: &VolumeId,
        stamp: Option<Timestamp>,
        at: Timestamp,
    ) -> Result<(), VolumeError> {
        self.check_removable(id)?;
        let old = self.copies().remove(&(id.clone(), stamp));
        if let Some(old) = old {
            self.replaced_copies().insert(reclaimable(id, &old, at), old.directory);
        }
        Ok(())
    }

    async fn keep_standby(&self, id: &VolumeId, stamp: Timestamp, at: Timestamp) -> Result<(), VolumeError> {
        if let Some(old) = self.copies().get(&(id.clone(), Some(stamp)))
            && !old.was_mounted
            && old
                .journals
                .as_ref()
                .is_some_and(|journals| journals.path().join(StandbyCopy::SYNCED_FILE).exists())
        {
            let copy = ReplacedCopy { is_standby: true, ..reclaimable(id, old, at) };
            self.replaced_copies().insert(copy, Arc::clone(&old.directory));
        }
        self.discard_standby(id, stamp).await
    }

    async fn keep_reclaimable(
        &self,
        id: &VolumeId,
        stamp: Option<Timestamp>,
        at: Timestamp,
        source: FormerRole,
    ) -> Result<(), VolumeError> {
        let old = self.copies().remove(&(id.clone(), stamp));
        if let Some(old) = old {
            let copy = ReplacedCopy { is_standby: source == FormerRole::Mirror, ..reclaimable(id, &old, at) };
            self.replaced_copies().insert(copy, old.directory);
        }
        Ok(())
    }

    async fn next_to_reclaim(&self) -> Option<ReplacedCopy> {
        None
    }
}

fn reclaimable(id: &VolumeId, old: &FakeCopy, at: Timestamp) -> ReplacedCopy {
    ReplacedCopy {
        replaced_at: at,
        volume: id.clone(),
        size: old.size,
        reclaimable: Some(Bytes(files::tree_bytes(old.directory.path()))),
        is_standby: false,
    }
}
