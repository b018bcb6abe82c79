//! The fake of a node whose kernel has no DRBD. Mirrors are tested against a model and against the real module.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::PoisonError;

use async_trait::async_trait;
use mill_model::mirror::{CopyState, MirrorConnection, MirrorCopy, MirrorEpoch};
use mill_model::{Bytes, NodeId, Timestamp, VolumeId};

use super::FakeVolumes;
use crate::volumes::{MirroredCopies, VolumeError, system};

#[async_trait]
impl MirroredCopies for FakeVolumes {
    fn marked_copies(&self) -> BTreeMap<VolumeId, Option<Timestamp>> {
        BTreeMap::new()
    }

    async fn marked_by(&self, _: &VolumeId) -> Result<Option<NodeId>, VolumeError> {
        Ok(None)
    }

    async fn awaits_mirror(&self, _: &VolumeId, _: Option<Timestamp>) -> bool {
        false
    }

    async fn room(&self) -> Option<Bytes> {
        *self.room.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn inspect_copy(&self, _: &MirrorCopy) -> Result<CopyState, VolumeError> {
        Err(unsupported())
    }

    async fn close_copy(&self, _: &MirrorCopy, _: Option<MirrorEpoch>) -> Result<(), VolumeError> {
        Err(unsupported())
    }

    async fn resume_copy(&self, _: &VolumeId) -> Result<(), VolumeError> {
        Err(unsupported())
    }

    async fn serve_copy(&self, _: &MirrorCopy) -> Result<(), VolumeError> {
        Err(unsupported())
    }

    async fn connect_copy(&self, _: &MirrorCopy, _: MirrorConnection) -> Result<(), VolumeError> {
        Err(unsupported())
    }

    async fn receive_copy(&self, _: &MirrorCopy, _: MirrorConnection) -> Result<(), VolumeError> {
        Err(unsupported())
    }

    async fn compare_copy(&self, _: &VolumeId, _: Range<Bytes>) -> Result<(), VolumeError> {
        Err(unsupported())
    }

    async fn reserve_copy(&self, _: &MirrorCopy) -> Result<(), VolumeError> {
        Err(unsupported())
    }

    async fn resize_copy(&self, _: &MirrorCopy) -> Result<(), VolumeError> {
        Err(unsupported())
    }

    async fn expand_copy(&self, _: &VolumeId) -> Result<(), VolumeError> {
        Err(unsupported())
    }

    async fn unmount_copy(&self, _: &VolumeId) -> Result<(), VolumeError> {
        Err(unsupported())
    }

    async fn release_copy(&self, _: &VolumeId) -> Result<(), VolumeError> {
        Err(unsupported())
    }

    async fn stop_copy(&self, _: &VolumeId) -> Result<(), VolumeError> {
        Err(unsupported())
    }

    async fn dissolve_copy(&self, _: &VolumeId) -> Result<(), VolumeError> {
        Err(unsupported())
    }
}

fn unsupported() -> VolumeError {
    system("open", Path::new("/dev/drbd"))(io::ErrorKind::Unsupported.into())
}
