//! Volumes that are names only.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use mill_model::names::VolumeName;
use mill_model::{AllocId, Bytes, Timestamp, VolumeId};

use super::{EphemeralVolumes, LAYER, MountedVolume, VolumeError, VolumeStatus, Volumes};

/// Ephemeral volumes of a node in a test. Clones share state.
#[derive(Debug, Clone, Default)]
pub struct FakeScratch {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    volumes: BTreeMap<AllocId, BTreeSet<VolumeName>>,
    failures: Vec<VolumeError>,
}

impl FakeScratch {
    /// The next call fails so; several are used up in order.
    pub fn fail_next(&self, error: VolumeError) {
        self.state().failures.push(error);
    }

    pub fn volumes(&self) -> BTreeMap<AllocId, BTreeSet<VolumeName>> {
        self.state().volumes.clone()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn ready(&self) -> Result<MutexGuard<'_, State>, VolumeError> {
        let mut state = self.state();
        match state.failures.is_empty() {
            true => Ok(state),
            false => Err(state.failures.remove(0)),
        }
    }
}

impl EphemeralVolumes for FakeScratch {
    async fn make(
        &self,
        alloc: &AllocId,
        volume: &VolumeName,
        _size: Option<Bytes>,
    ) -> Result<PathBuf, VolumeError> {
        self.ready()?.volumes.entry(alloc.clone()).or_default().insert(volume.clone());
        Ok(PathBuf::from(format!("/fake/{alloc}/{volume}")))
    }

    async fn make_layer(&self, alloc: &AllocId, _size: Option<Bytes>) -> Result<PathBuf, VolumeError> {
        self.ready()?.volumes.entry(alloc.clone()).or_default();
        Ok(PathBuf::from(format!("/fake/{alloc}/{LAYER}")))
    }

    async fn used(&self) -> Result<BTreeMap<AllocId, Bytes>, VolumeError> {
        let size =
            |volumes: &BTreeSet<VolumeName>| Bytes(u64::try_from(volumes.len()).unwrap_or_default() << 20);
        Ok(self.ready()?.volumes.iter().map(|(alloc, volumes)| (alloc.clone(), size(volumes))).collect())
    }

    async fn remove(&self, alloc: &AllocId) -> Result<(), VolumeError> {
        self.ready()?.volumes.remove(alloc);
        Ok(())
    }

    async fn leftovers(&self, known: &BTreeSet<AllocId>) -> Result<BTreeSet<AllocId>, VolumeError> {
        Ok(self.ready()?.volumes.keys().filter(|alloc| !known.contains(alloc)).cloned().collect())
    }
}

/// Persistent volumes of a node in a test. Those with a size are nine tenths full. Clones share state.
#[derive(Debug, Clone, Default)]
pub struct FakeVolumes {
    volumes: Arc<Mutex<BTreeMap<VolumeId, FakeVolume>>>,
}

#[derive(Debug, Clone, Copy)]
struct FakeVolume {
    stamp: Option<Timestamp>,
    size: Option<Bytes>,
}

impl FakeVolumes {
    fn volumes(&self) -> MutexGuard<'_, BTreeMap<VolumeId, FakeVolume>> {
        self.volumes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Volumes for FakeVolumes {
    async fn mount(
        &self,
        id: &VolumeId,
        stamp: Option<Timestamp>,
        size: Option<Bytes>,
    ) -> Result<MountedVolume, VolumeError> {
        let mut volumes = self.volumes();
        let own = volumes.get(id).filter(|known| known.stamp == stamp);
        let size = own.map_or(size, |own| own.size.and(own.size.max(size)));
        volumes.insert(id.clone(), FakeVolume { stamp, size });
        Ok(MountedVolume { path: PathBuf::from(format!("/fake/{id}")), _start: Arc::default() })
    }

    async fn status(&self, id: &VolumeId) -> Option<VolumeStatus> {
        let size = self.volumes().get(id)?.size;
        let tenths = |count| size.map(|size| Bytes(size.0 / 10 * count));
        Some(VolumeStatus { size, used: tenths(9), free: tenths(1), ..VolumeStatus::default() })
    }

    async fn keep_room(&self, _: &VolumeId) {}

    async fn has(&self, id: &VolumeId, stamp: Option<Timestamp>) -> bool {
        self.volumes().get(id).is_some_and(|known| known.stamp == stamp)
    }

    async fn remove(&self, id: &VolumeId, _: Option<Timestamp>) -> Result<(), VolumeError> {
        self.volumes().remove(id);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_fake_keeps_what_is_made_until_it_is_removed() {
        let scratch = FakeScratch::default();
        let (alloc, volume) = ("web-2222".parse::<AllocId>().unwrap(), VolumeName::new("tmp").unwrap());
        scratch.make(&alloc, &volume, None).await.unwrap();
        assert_eq!(scratch.leftovers(&BTreeSet::new()).await.unwrap(), [alloc.clone()].into());
        assert_eq!(scratch.leftovers(&[alloc.clone()].into()).await.unwrap(), BTreeSet::new());
        scratch.fail_next(VolumeError::NotInstalled { program: "mount" });
        assert!(scratch.remove(&alloc).await.is_err());
        scratch.remove(&alloc).await.unwrap();
        assert!(scratch.volumes().is_empty());
    }
}
