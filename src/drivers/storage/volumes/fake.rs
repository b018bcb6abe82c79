//! Volumes without mounts.

mod mirror;
mod replaced;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use mill_drivers_system::bind_source::BindSource;
use mill_drivers_system::files::NamedLocks;
use mill_model::names::VolumeName;
use mill_model::volume::Inspection;
use mill_model::volume::{SyncMark, SyncNumber};
use mill_model::{AllocId, Bytes, Timestamp, VolumeId};
use tempfile::TempDir;

use super::starts::{StartCounter, WriterStart};
use super::{
    DeviceSnapshot, DeviceSnapshots, Disk, EphemeralVolumes, LAYER, MountedVolume, NewCopy, ReplacedCopy,
    SnapshotDirectory, StandbyCopies, StandbyCopy, StandbySpace, VolumeError, VolumeStatus, Volumes, inspect,
    system,
};
use crate::cloud::FakeCloud;
use crate::tree::sync::{ChangeLog, synchronize};

/// Ephemeral volumes of a node in a test. Clones share state.
#[derive(Debug, Clone, Default)]
pub struct FakeScratch {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    volumes: BTreeMap<AllocId, BTreeSet<VolumeName>>,
    failures: Vec<VolumeError>,
    are_servers_silent: bool,
}

impl FakeScratch {
    /// The next call fails so; several are used up in order.
    pub fn fail_next(&self, error: VolumeError) {
        self.state().failures.push(error);
    }

    /// From now on file servers give no answer, or do again.
    pub fn silence_servers(&self, are_silent: bool) {
        self.state().are_servers_silent = are_silent;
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

#[async_trait]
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

    async fn make_for_image(
        &self,
        alloc: &AllocId,
        layer_size: Option<Bytes>,
        number: usize,
    ) -> Result<PathBuf, VolumeError> {
        Ok(self.make_layer(alloc, layer_size).await?.join(number.to_string()))
    }

    async fn mount_export(
        &self,
        alloc: &AllocId,
        volume: &VolumeName,
        _: &str,
    ) -> Result<PathBuf, VolumeError> {
        self.make(alloc, volume, None).await
    }

    async fn ping(&self, _: &str) -> Result<(), VolumeError> {
        let is_silent = self.state().are_servers_silent;
        if is_silent { std::future::pending().await } else { Ok(()) }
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

    async fn remove_one(&self, alloc: &AllocId, volume: &VolumeName) -> Result<(), VolumeError> {
        if let Some(volumes) = self.ready()?.volumes.get_mut(alloc) {
            volumes.remove(volume);
        }
        Ok(())
    }

    async fn leftovers(&self, known: &BTreeSet<AllocId>) -> Result<BTreeSet<AllocId>, VolumeError> {
        Ok(self.ready()?.volumes.keys().filter(|alloc| !known.contains(alloc)).cloned().collect())
    }
}

/// Persistent volumes of a node in a test, as temporary directories. Those with a size are nine tenths full. Clones share state.
#[derive(Debug, Clone, Default)]
pub struct FakeVolumes {
    copies: Arc<Mutex<Copies>>,
    replaced: Arc<Mutex<BTreeMap<ReplacedCopy, Arc<TempDir>>>>,
    disks: Arc<Mutex<Disks>>,
    starts: Arc<Mutex<BTreeMap<VolumeId, StartCounter>>>,
    standby_locks: Arc<NamedLocks>,
    diverged: Arc<Mutex<Vec<(VolumeId, FakeCopy)>>>,
    /// The volume whose data can't be removed.
    unremovable: Arc<Mutex<Option<VolumeId>>>,
    room: Arc<Mutex<Option<Bytes>>>,
}

#[derive(Debug, Default)]
struct Disks {
    /// The provider, and the server that this node is.
    server: Option<(FakeCloud, u64)>,
    mounted: BTreeSet<VolumeId>,
}

type Copies = BTreeMap<(VolumeId, Option<Timestamp>), FakeCopy>;

#[derive(Debug)]
struct FakeCopy {
    directory: Arc<TempDir>,
    /// The journals of a standby copy.
    journals: Option<TempDir>,
    was_mounted: bool,
    mark: SyncMark,
    size: Option<Bytes>,
}

impl FakeVolumes {
    /// The directories of all copies of a volume, the oldest first.
    pub fn directories(&self, id: &VolumeId) -> Vec<PathBuf> {
        self.copies()
            .iter()
            .filter(|((known, _), _)| known == id)
            .map(|(_, copy)| copy.directory.path().to_owned())
            .collect()
    }

    /// From now on the node has the devices of the volumes that are attached to this server.
    pub fn be_server(&self, cloud: FakeCloud, server: u64) {
        self.devices().server = Some((cloud, server));
    }

    /// From now on the data of this volume can't be removed.
    pub fn refuse_removal(&self, id: Option<VolumeId>) {
        *self.unremovable.lock().unwrap_or_else(PoisonError::into_inner) = id;
    }

    /// Sets the free space beyond the node's reserve, which is unknown at first.
    pub fn set_room(&self, room: Bytes) {
        *self.room.lock().unwrap_or_else(PoisonError::into_inner) = Some(room);
    }

    fn check_removable(&self, id: &VolumeId) -> Result<(), VolumeError> {
        if self.unremovable.lock().unwrap_or_else(PoisonError::into_inner).as_ref() == Some(id) {
            return Err(system("remove", id.to_string().as_ref())(
                std::io::ErrorKind::ReadOnlyFilesystem.into(),
            ));
        }
        Ok(())
    }

    fn starts(&self) -> MutexGuard<'_, BTreeMap<VolumeId, StartCounter>> {
        self.starts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn devices(&self) -> MutexGuard<'_, Disks> {
        self.disks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn copies(&self) -> MutexGuard<'_, Copies> {
        self.copies.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn replaced_copies(&self) -> MutexGuard<'_, BTreeMap<ReplacedCopy, Arc<TempDir>>> {
        self.replaced.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn directory(
        &self,
        id: &VolumeId,
        stamp: Option<Timestamp>,
        size: Option<Bytes>,
    ) -> Result<PathBuf, VolumeError> {
        let (mut copies, directory) = (self.copies(), temporary()?);
        let copy = copies.entry((id.clone(), stamp)).or_insert(FakeCopy {
            directory: Arc::new(directory),
            journals: None,
            was_mounted: false,
            mark: SyncMark::Absent,
            size,
        });
        copy.size = copy.size.and(copy.size.max(size));
        Ok(copy.directory.path().to_owned())
    }
}

fn temporary() -> Result<TempDir, VolumeError> {
    tempfile::tempdir().map_err(system("create", &std::env::temp_dir()))
}

/// A node in a test has no device-mapper.
#[async_trait]
impl DeviceSnapshots for FakeVolumes {
    async fn prepare_snapshot(&self, _: &VolumeId) -> Result<Option<Box<dyn DeviceSnapshot>>, VolumeError> {
        Ok(None)
    }
}

#[async_trait]
impl Volumes for FakeVolumes {
    async fn mount(
        &self,
        id: &VolumeId,
        stamp: Option<Timestamp>,
        size: Option<Bytes>,
    ) -> Result<MountedVolume, VolumeError> {
        let path = self.directory(id, stamp, size)?;
        self.copies().entry((id.clone(), stamp)).and_modify(|copy| copy.was_mounted = true);
        self.replaced_copies().retain(|_, directory| directory.path() != path);
        Ok(MountedVolume::new(path, Arc::default()))
    }

    async fn mount_disk(
        &self,
        id: &VolumeId,
        Disk { device, may_replace, .. }: Disk,
    ) -> Result<(), VolumeError> {
        let Disks { server, mounted } = &mut *self.devices();
        let has = |(cloud, server): &(FakeCloud, u64)| {
            cloud.all().iter().any(|it| it.server == Some(*server) && device == it.device)
        };
        if server.as_ref().is_some_and(has) {
            mounted.insert(id.clone());
            return Ok(());
        }
        mounted.retain(|other| other != id || !may_replace);
        Err(if mounted.contains(id) { VolumeError::DeviceGone } else { VolumeError::NoDevice { device } })
    }

    async fn unmount_disk(&self, id: &VolumeId) -> Result<(), VolumeError> {
        self.devices().mounted.remove(id);
        Ok(())
    }

    fn disks(&self) -> BTreeMap<VolumeId, bool> {
        self.devices().mounted.iter().map(|id| (id.clone(), true)).collect()
    }

    async fn mount_on_disk(
        &self,
        id: &VolumeId,
        stamp: Option<Timestamp>,
    ) -> Result<MountedVolume, VolumeError> {
        if self.disks().contains_key(id) {
            self.mount(id, stamp, None).await
        } else {
            Err(VolumeError::NotMounted)
        }
    }

    async fn open(&self, id: &VolumeId, stamp: Option<Timestamp>) -> Result<MountedVolume, VolumeError> {
        if self.has(id, stamp).await? { self.mount(id, stamp, None).await } else { Err(VolumeError::NoData) }
    }

    async fn install_directory(
        &self,
        id: &VolumeId,
        stamp: Option<Timestamp>,
        source: BindSource,
    ) -> Result<(), VolumeError> {
        let target = Path::new(&source.mount.source);
        let Some(copy) = self.copies().remove(&(id.clone(), stamp)) else { return Ok(()) };
        std::fs::create_dir_all(target)
            .and_then(|()| synchronize(copy.directory.path(), target))
            .map_err(system("replace the files of", target))
    }

    async fn open_directory(
        &self,
        id: &VolumeId,
        stamp: Option<Timestamp>,
        source: BindSource,
    ) -> Result<MountedVolume, VolumeError> {
        let path = PathBuf::from(&source.mount.source);
        self.install_directory(id, stamp, source).await?;
        Ok(MountedVolume::new(path, Arc::default()))
    }

    fn begin_writer_start(&self, id: &VolumeId) -> WriterStart {
        self.starts().entry(id.clone()).or_default().begin()
    }

    fn writer_starts(&self, id: &VolumeId) -> Option<u64> {
        self.starts().entry(id.clone()).or_default().settled()
    }

    async fn stage(&self, id: &VolumeId, copy: NewCopy) -> Result<PathBuf, VolumeError> {
        if copy.is_cloud && !self.disks().contains_key(id) {
            return Err(VolumeError::NotMounted);
        }
        self.directory(id, Some(copy.stamp), copy.size)
    }

    async fn check_room_for_copy(&self, _: &VolumeId, _: Option<Bytes>, _: Bytes) -> Result<(), VolumeError> {
        Ok(())
    }

    async fn discard(&self, id: &VolumeId, stamp: Option<Timestamp>) -> Result<(), VolumeError> {
        self.copies().remove(&(id.clone(), stamp));
        Ok(())
    }

    async fn discard_incoming(&self, id: &VolumeId, stamp: Timestamp) -> Result<(), VolumeError> {
        self.copies().retain(|(known, its), copy| (known, *its) != (id, Some(stamp)) || copy.was_mounted);
        Ok(())
    }

    async fn snapshot_directory(&self, _: &VolumeId, _: &Path) -> Result<SnapshotDirectory, VolumeError> {
        Ok(SnapshotDirectory::new(temporary()?.keep()))
    }

    async fn status(&self, id: &VolumeId) -> Option<VolumeStatus> {
        let size = self.copies().iter().rfind(|((known, _), _)| known == id)?.1.size;
        let tenths = |count| size.map(|size| Bytes(size.0 / 10 * count));
        Some(VolumeStatus {
            size,
            used: Some(tenths(9).unwrap_or_default()),
            free: tenths(1),
            ..VolumeStatus::default()
        })
    }

    async fn keep_room(&self, _: &VolumeId) -> Result<(), VolumeError> {
        Ok(())
    }

    async fn has(&self, id: &VolumeId, stamp: Option<Timestamp>) -> Result<bool, VolumeError> {
        Ok(self.copies().contains_key(&(id.clone(), stamp)))
    }

    async fn text_file_changed_at(&self, path: PathBuf) -> Option<Timestamp> {
        inspect::text_file_changed_at(&path)
    }

    async fn path_of_any_data(&self, id: &VolumeId) -> Option<PathBuf> {
        let has_files = |path: &PathBuf| path.read_dir().is_ok_and(|mut entries| entries.next().is_some());
        self.directories(id).into_iter().find(has_files)
    }

    async fn inspect(
        &self,
        id: &VolumeId,
        stamp: Option<Timestamp>,
        directory: Option<PathBuf>,
    ) -> Result<Inspection, VolumeError> {
        let copy = self.copies().get(&(id.clone(), stamp)).map(|copy| copy.directory.path().to_owned());
        copy.or(directory).map_or(Ok(Inspection::Absent), |path| inspect::path(&path))
    }

    async fn remove(&self, id: &VolumeId, stamp: Option<Timestamp>) -> Result<(), VolumeError> {
        self.check_removable(id)?;
        self.replaced_copies().retain(|copy, _| copy.volume != *id);
        self.discard(id, stamp).await
    }
}

#[async_trait]
impl StandbyCopies for FakeVolumes {
    async fn open_standby(
        &self,
        id: &VolumeId,
        copy: NewCopy,
        committed: Option<u64>,
    ) -> Result<StandbyCopy, VolumeError> {
        let lock = self.standby_locks.take(&id.to_string()).await;
        let data = self.stage(id, copy).await?;
        let mut copies = self.copies();
        let known = copies.get_mut(&(id.clone(), Some(copy.stamp))).ok_or(VolumeError::NoData)?;
        let directory = known.journals.get_or_insert(temporary()?).path();
        let mut standby = StandbyCopy::new(directory.to_owned(), data, StandbySpace::NodeDisk, lock);
        standby.settle(committed).map_err(system("update", directory))?;
        Ok(standby)
    }

    async fn discard_standby(&self, id: &VolumeId, stamp: Timestamp) -> Result<(), VolumeError> {
        let _lock = self.standby_locks.take(&id.to_string()).await;
        self.discard_incoming(id, stamp).await
    }

    async fn open_for_sync(
        &self,
        id: &VolumeId,
        stamp: Option<Timestamp>,
        was_synced: bool,
    ) -> Result<MountedVolume, VolumeError> {
        let mounted = self.open(id, stamp).await?;
        let mut copies = self.copies();
        let copy =
            copies.get_mut(&(id.clone(), stamp)).filter(|it| it.mark != SyncMark::Absent || !was_synced);
        let copy = copy.ok_or(VolumeError::Recreated)?;
        if copy.mark == SyncMark::Absent {
            copy.mark = SyncMark::Unnumbered;
        }
        Ok(mounted)
    }

    async fn sync_mark(&self, id: &VolumeId, stamp: Option<Timestamp>) -> Result<SyncMark, VolumeError> {
        Ok(self.copies().get(&(id.clone(), stamp)).map(|copy| copy.mark).unwrap_or_default())
    }

    async fn mark_sync(
        &self,
        id: &VolumeId,
        stamp: Option<Timestamp>,
        number: SyncNumber,
    ) -> Result<(), VolumeError> {
        self.copies().get_mut(&(id.clone(), stamp)).ok_or(VolumeError::NoData)?.mark =
            SyncMark::Numbered(number);
        Ok(())
    }

    fn temporary_log(&self) -> std::io::Result<ChangeLog> {
        tempfile::tempfile().map(ChangeLog::new)
    }

    async fn keep_diverged(
        &self,
        id: &VolumeId,
        stamp: Option<Timestamp>,
        _: Timestamp,
    ) -> Result<(), VolumeError> {
        let old = self.copies().remove(&(id.clone(), stamp));
        self.diverged.lock().unwrap_or_else(PoisonError::into_inner).extend(old.map(|old| (id.clone(), old)));
        Ok(())
    }

    async fn diverged(&self) -> Vec<(VolumeId, PathBuf)> {
        let all = self.diverged.lock().unwrap_or_else(PoisonError::into_inner);
        all.iter().map(|(id, copy)| (id.clone(), copy.directory.path().to_owned())).collect()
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
