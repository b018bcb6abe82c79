//! The real [`Volumes`]: each has its files at `DIRECTORY/PROJECT/VOLUME`.
//!
//! That is a plain directory, or the mount point of an [`Image`] if the volume has a size. A cloud volume lies on its
//! device instead ([`DiskPoint`]).
//!
//! # Why
//! - **The disk decides which of the two a volume is**, once it has data. A config that says otherwise never hides files.
//! - **A mount goes on when its caller stops waiting.** The check of a large volume takes longer than a start may, and the
//!   next start finds it done.

mod mirror;
mod replaced;
mod shutdown;
mod standby;
mod volume;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use futures::FutureExt as _;
use mill_drivers_storage::volumes::inspect::text_file_changed_at;
use mill_drivers_storage::volumes::{
    DeviceSnapshot, DeviceSnapshots, Disk, MountedVolume, NewCopy, SnapshotDirectory, VolumeError,
    VolumeStatus, Volumes, WriterStart, system,
};
use mill_drivers_system::bind_source::BindSource;
use mill_drivers_system::files::{self, NamedLocks};
use mill_drivers_system::{error_chain, host, mounts};
use mill_model::volume::{Inspection, reservable};
use mill_model::{Bytes, Timestamp, Timings, VolumeId};
use tracing::warn;

use self::volume::LocalVolume;
use super::device_snapshot::MapperSnapshot;
use super::disk::{self, DiskPoint};
use super::image::Image;
use super::{copies, directory, foreign, image_file, inspect, stamp};

/// Persistent volumes below one directory, which nothing else uses.
#[derive(Debug, Clone)]
pub struct LocalVolumes {
    directory: PathBuf,
    timings: Arc<Timings>,
    known: Arc<Mutex<BTreeMap<VolumeId, Arc<LocalVolume>>>>,
    /// Cloud volumes that have a mount point, each with its device once this daemon has mounted that.
    disks: Arc<Mutex<BTreeMap<VolumeId, Option<Disk>>>>,
    standby_locks: Arc<NamedLocks>,
    /// The stamps of the copies that are marked as mirrored. It may still have one that was removed.
    marks: Arc<Mutex<BTreeMap<VolumeId, Option<Timestamp>>>>,
    cgroup_parent: String,
}

impl LocalVolumes {
    /// Volumes below `directory`, such as `/var/lib/mill/volumes`, for the containers below `cgroup_parent`.
    pub fn new(directory: PathBuf, cgroup_parent: &str, timings: Arc<Timings>) -> Self {
        let disk_points = with_extension(&directory, |it| it == disk::EXTENSION);
        let disks = Arc::new(Mutex::new(disk_points.map(|(id, _)| (id, None)).collect()));
        Self {
            marks: Arc::new(Mutex::new(mirror::read_marks(&directory))),
            cgroup_parent: cgroup_parent.to_owned(),
            directory,
            timings,
            known: Arc::default(),
            disks,
            standby_locks: Arc::default(),
        }
    }

    /// Unmounts all volumes, as their machine goes down.
    pub fn unmount_all(&self) -> Result<(), VolumeError> {
        let points = mounts::within(&self.directory).map_err(system("look at", &self.directory))?;
        let is_own = |point: &&PathBuf| Image::at(point).file.exists() || is_disk_point(point);
        let images = points.iter().filter(is_own).map(|point| Image::at(point));
        images.map(|image| image.unmount()).collect::<Vec<_>>().into_iter().collect()
    }

    /// Runs work that goes on when its caller stops waiting.
    async fn detached<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, VolumeError>> + Send + 'static,
    ) -> Result<T, VolumeError> {
        files::create_private_directory(&self.directory).map_err(system("create", &self.directory))?;
        tokio::spawn(work.boxed())
            .await
            .map_err(|error| system("reach", &self.directory)(io::Error::other(error)))?
    }

    fn devices(&self) -> MutexGuard<'_, BTreeMap<VolumeId, Option<Disk>>> {
        self.disks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn forget(&self, id: &VolumeId) {
        self.known.lock().unwrap_or_else(PoisonError::into_inner).remove(id);
    }

    fn volume(&self, id: &VolumeId) -> Arc<LocalVolume> {
        let point = self.directory.join(id.project.as_str()).join(id.name.as_str());
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(
            known
                .entry(id.clone())
                .or_insert_with(|| Arc::new(LocalVolume::new(point, Arc::clone(&self.timings)))),
        )
    }
}

#[async_trait]
impl Volumes for LocalVolumes {
    async fn mount(
        &self,
        id: &VolumeId,
        stamp: Option<Timestamp>,
        size: Option<Bytes>,
    ) -> Result<MountedVolume, VolumeError> {
        if let Some(size) = size {
            self.make_room_for_image(id, stamp, size).await;
        }
        let volume = self.volume(id);
        let mount = async move {
            let turn = volume.turn.lock().await;
            if !volume.is_awaited() {
                let image = Image::at(&volume.point);
                let unmount = files::off_thread(move || image.unmount_unless_mapped());
                unmount.await.map_err(system("reach", &volume.point))?;
            }
            volume.mount(&turn, stamp, size).await
        };
        self.detached(mount).await
    }

    async fn mount_disk(&self, id: &VolumeId, disk: Disk) -> Result<(), VolumeError> {
        let (volume, all, id) = (self.volume(id), self.clone(), id.clone());
        let mount = async move {
            let _turn = volume.turn.lock().await;
            let mounted = DiskPoint::beside(&volume.point).mount(&disk, false, volume.is_awaited()).await;
            // One that can't grow is as good as it was.
            let is_usable = matches!(
                mounted,
                Ok(()) | Err(VolumeError::DeviceBusy { .. } | VolumeError::NotGrown { .. })
            );
            all.devices()
                .insert(id, is_usable.then_some(Disk { grows_to: None, may_replace: false, ..disk }));
            mounted
        };
        self.detached(mount).await
    }

    async fn unmount_disk(&self, id: &VolumeId) -> Result<(), VolumeError> {
        let volume = self.volume(id);
        let _turn = volume.turn.lock().await;
        let (point, device) =
            (DiskPoint::beside(&volume.point), self.devices().get(id).cloned().flatten().map(|it| it.device));
        if volume.is_awaited() {
            return Err(VolumeError::DeviceBusy { device: device.unwrap_or(point.0) });
        }
        point.release(device.as_deref()).await?;
        volume.off_thread(copies::remove_snapshots).await?;
        self.devices().remove(id);
        Ok(())
    }

    fn disks(&self) -> BTreeMap<VolumeId, bool> {
        self.devices().iter().map(|(id, disk)| (id.clone(), disk.is_some())).collect()
    }

    async fn mount_on_disk(
        &self,
        id: &VolumeId,
        stamp: Option<Timestamp>,
    ) -> Result<MountedVolume, VolumeError> {
        let (volume, all, id) = (self.volume(id), self.clone(), id.clone());
        let mount = async move {
            let turn = volume.turn.lock().await;
            let disk = all.devices().get(&id).cloned().flatten().ok_or(VolumeError::NotMounted)?;
            DiskPoint::beside(&volume.point).mount(&disk, true, volume.is_awaited()).await?;
            volume.mount(&turn, stamp, None).await
        };
        self.detached(mount).await
    }

    fn begin_writer_start(&self, id: &VolumeId) -> WriterStart {
        self.volume(id).writer_starts.begin()
    }

    fn writer_starts(&self, id: &VolumeId) -> Option<u64> {
        self.volume(id).writer_starts.settled()
    }

    async fn open(&self, id: &VolumeId, stamp: Option<Timestamp>) -> Result<MountedVolume, VolumeError> {
        let volume = self.volume(id);
        let open = async move {
            volume.sweep().await?;
            let turn = volume.turn.lock().await;
            match volume.off_thread(move |point| has(point, stamp)).await? {
                true => volume.mount(&turn, stamp, None).await,
                false => Err(VolumeError::NoData),
            }
        };
        self.detached(open).await
    }

    async fn install_directory(
        &self,
        id: &VolumeId,
        stamp: Option<Timestamp>,
        source: BindSource,
    ) -> Result<(), VolumeError> {
        let volume = self.volume(id);
        let install = async move {
            let _turn = volume.turn.lock().await;
            volume.off_thread(move |point| directory::install(point, stamp, &source)).await
        };
        self.detached(install).await
    }

    async fn open_directory(
        &self,
        id: &VolumeId,
        stamp: Option<Timestamp>,
        source: BindSource,
    ) -> Result<MountedVolume, VolumeError> {
        let volume = self.volume(id);
        volume.sweep().await?;
        self.install_directory(id, stamp, source.clone()).await?;
        let opened = volume.off_thread(move |point| directory::open(point, &source)).await?;
        Ok(MountedVolume::of_directory(directory::path_of(&opened), opened))
    }

    async fn stage(&self, id: &VolumeId, copy: NewCopy) -> Result<PathBuf, VolumeError> {
        let volume = self.volume(id);
        if let Some(size) = copy.size
            && !copy.is_cloud
            && !volume.off_thread(move |point| copies::is_incoming(point, Some(copy.stamp))).await?
        {
            self.make_room(size).await;
        }
        let id = id.clone();
        let stage = async move {
            let turn = volume.turn.lock().await;
            if copy.is_cloud && !volume.is_on_disk() {
                return Err(VolumeError::NotMounted);
            }
            let data = volume.off_thread(move |point| copies::stage(point, copy)).await?;
            let image = Image::at(&data);
            let Some(size) = copy.size.filter(|_| !volume.is_on_disk()) else { return Ok(data) };
            let mut created = if image.exists()? { Ok(()) } else { image.create(size, copy.is_dense).await };
            if let (Err(VolumeError::NoRoom { .. }), Some(stamp)) = (&created, copy.replaces) {
                volume.give_back_free_space(&turn, stamp).await;
                created = image.create(size, copy.is_dense).await.map_err(|error| match error {
                    VolumeError::NoRoom { size, room } => {
                        VolumeError::NoRoomForCopy { volume: id, needed: size, room }
                    }
                    other => other,
                });
            }
            created?;
            image.mount(None, false, &volume.timings).await?;
            Ok(data)
        };
        self.detached(stage).await
    }

    async fn check_room_for_copy(
        &self,
        id: &VolumeId,
        size: Option<Bytes>,
        data: Bytes,
    ) -> Result<(), VolumeError> {
        let volume = self.volume(id);
        let needed = size.filter(|_| !volume.is_on_disk()).unwrap_or(data);
        if !volume.is_on_disk() {
            self.make_room(needed).await;
        }
        let measure = move |point: &Path| {
            let disk = point.parent().and_then(host::disk);
            let spare = if size.is_some() { Image::at(point).spare_bytes() } else { 0 };
            Ok(disk.map(|disk| Bytes(reservable(disk.free, disk.size).0 + spare)))
        };
        match volume.off_thread(measure).await? {
            Some(room) if room < needed => {
                Err(VolumeError::NoRoomForCopy { volume: id.clone(), needed, room })
            }
            _ => Ok(()),
        }
    }

    async fn discard(&self, id: &VolumeId, stamp: Option<Timestamp>) -> Result<(), VolumeError> {
        let volume = self.volume(id);
        let turn = volume.turn.lock().await;
        volume.off_thread(move |point| copies::retire(point, stamp)).await?;
        // The new copy may be mounted while the old one is removed.
        drop(turn);
        volume
            .off_thread(move |point| {
                copies::discard(point, stamp)
                    .and_then(|()| if point.exists() { Ok(()) } else { copies::remove_snapshots(point) })
            })
            .await
    }

    async fn discard_incoming(&self, id: &VolumeId, stamp: Timestamp) -> Result<(), VolumeError> {
        let volume = self.volume(id);
        // A cancelled transfer may still be creating the copy.
        let turn = volume.turn.lock().await;
        if let Err(error) = volume.release_staged_image(&turn, stamp).await {
            warn!(volume = %id, error = error_chain(&error), "replaced data keeps its reserved space");
        }
        drop(turn);
        volume
            .off_thread(move |point| copies::remove_all(&copies::beside(point, "incoming", Some(stamp))))
            .await
    }

    async fn snapshot_directory(&self, id: &VolumeId, data: &Path) -> Result<SnapshotDirectory, VolumeError> {
        let volume = self.volume(id);
        let (own, data) = (volume.point.clone(), data.to_owned());
        // A cloud volume may have more room than its node.
        let make = move |place: &Path| {
            copies::remove_snapshots(place)?;
            copies::snapshot_directory(&own, &data).or_else(|error| {
                if own == place { Err(error) } else { copies::snapshot_directory(place, &data) }
            })
        };
        let made = volume.off_thread(make.clone()).await;
        let Err(VolumeError::NoRoomForSnapshot { used, .. }) = made else { return made };
        self.make_room(used).await;
        volume.off_thread(make).await
    }

    async fn status(&self, id: &VolumeId) -> Option<VolumeStatus> {
        let volume = self.volume(id);
        if volume.is_on_disk() {
            let point = DiskPoint::beside(&volume.point);
            return files::off_thread(move || point.status()).await.ok()?;
        }
        let look = |point: &Path| {
            let status = Image::at(point).status().or_else(|| point.is_dir().then(VolumeStatus::default));
            Ok(status.map(|status| VolumeStatus { set_aside: foreign::list(point), ..status }))
        };
        let mut status = volume.off_thread(look).await.ok()??;
        if status.size.is_none() {
            let point = volume.point.clone();
            status.used = volume.used.get(move || Some(Bytes(files::tree_bytes(&point)))).await;
        }
        Some(status)
    }

    async fn keep_room(&self, id: &VolumeId) -> Result<(), VolumeError> {
        let volume = self.volume(id);
        let Some(_turn) = volume.turn.try_lock().ok().filter(|_| !volume.is_on_disk()) else { return Ok(()) };
        if volume.off_thread(super::replaced::is_reverting).await? {
            return Ok(());
        }
        volume.off_thread(|point| image_file::fill_holes(&image_file::path(point))).await
    }

    async fn has(&self, id: &VolumeId, stamp: Option<Timestamp>) -> Result<bool, VolumeError> {
        self.volume(id).off_thread(move |point| has(point, stamp)).await
    }

    async fn text_file_changed_at(&self, path: PathBuf) -> Option<Timestamp> {
        tokio::task::spawn_blocking(move || text_file_changed_at(&path)).await.ok().flatten()
    }

    async fn path_of_any_data(&self, id: &VolumeId) -> Option<PathBuf> {
        self.volume(id).off_thread(inspect::any_data).await.ok()?
    }

    async fn inspect(
        &self,
        id: &VolumeId,
        stamp: Option<Timestamp>,
        directory: Option<PathBuf>,
    ) -> Result<Inspection, VolumeError> {
        let volume = self.volume(id);
        let _turn = volume.turn.lock().await;
        volume.off_thread(move |point| inspect::volume(point, stamp, directory.as_deref())).await
    }

    async fn remove(&self, id: &VolumeId, stamp: Option<Timestamp>) -> Result<(), VolumeError> {
        let volume = self.volume(id);
        let _turn = volume.turn.lock().await;
        let remove = move |point: &Path| {
            if !point.parent().is_some_and(Path::exists) {
                return Ok(());
            }
            copies::claim(point, stamp)?;
            let image = Image::at(point);
            image.release()?;
            files::remove(&image.file).map_err(system("remove", &image.file))?;
            files::unless_gone(mounts::remove_dir_all(point)).map_err(system("remove", point))?;
            copies::remove_snapshots(point)?;
            copies::discard(point, stamp)?;
            super::replaced::remove_all(point)?;
            directory::remove_marker(point)?;
            stamp::remove(point)
        };
        volume.off_thread(remove).await?;
        self.forget(id);
        Ok(())
    }
}

#[async_trait]
impl DeviceSnapshots for LocalVolumes {
    async fn prepare_snapshot(&self, id: &VolumeId) -> Result<Option<Box<dyn DeviceSnapshot>>, VolumeError> {
        let volume = self.volume(id);
        let _turn = volume.turn.lock().await;
        volume
            .off_thread(|point| {
                let snapshot =
                    MapperSnapshot::prepare(point).map_err(system("prepare a snapshot of", point))?;
                Ok(snapshot.map(|snapshot| Box::new(snapshot) as Box<dyn DeviceSnapshot>))
            })
            .await
    }
}

fn has(point: &Path, stamp: Option<Timestamp>) -> Result<bool, VolumeError> {
    let exists = Image::at(point).exists()? || stamp.is_some() && point.is_dir();
    Ok(exists && stamp::matches(point, stamp)? || copies::is_incoming(point, stamp)?)
}

fn is_disk_point(path: &Path) -> bool {
    path.extension().is_some_and(|kind| kind == disk::EXTENSION)
}

/// Lists the paths that are a volume's with such an extension.
fn with_extension(
    directory: &Path,
    is_wanted: fn(&str) -> bool,
) -> impl Iterator<Item = (VolumeId, PathBuf)> {
    let entries =
        |directory: &Path| std::fs::read_dir(directory).into_iter().flatten().flatten().map(|it| it.path());
    entries(directory).flat_map(move |project| entries(&project)).filter_map(move |path| {
        path.extension()?.to_str().filter(|extension| is_wanted(extension))?;
        Some((path.strip_prefix(directory).ok()?.with_extension("").to_str()?.parse().ok()?, path))
    })
}
