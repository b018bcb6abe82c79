//! Orders the changes of mirrored copies with the other changes of their volumes.
//!
//! # Why
//! A mount holds its volume's turn while it waits for a frozen device. So whatever ends a freeze happens before the turn is taken.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use mill_drivers_storage::volumes::{MirroredCopies, VolumeError, system};
use mill_drivers_system::{error_chain, host};
use mill_model::mirror::{CopyState, MirrorConnection, MirrorCopy, MirrorEpoch};
use mill_model::volume::reservable;
use mill_model::{Bytes, NodeId, Timestamp, VolumeId};
use tokio::time::timeout;
use tracing::{info, warn};

use super::volume::LocalVolume;
use super::{LocalVolumes, with_extension};
use crate::image::Image;
use crate::image_file::{reserve, sync_parent};
use crate::loopback::is_mounted;
use crate::mapped_image::MappedImage;
use crate::mirror::{self, Mark, MirrorDevice};
use crate::{copies, foreign, stamp};

/// Time for which writing a volume's cache may make no progress. If the peer fails meanwhile, that hangs until the caller has acted on
/// the failure.
const UNMOUNT_STALLS_AFTER: Duration = Duration::from_secs(10);

/// Time for ending a connection or a device. Both write to the disk, and their caller has to report one that hangs.
const DISK_ANSWERS_WITHIN: Duration = Duration::from_secs(30);

/// Time between two looks at a running comparison. DRBD itself works in such steps.
const COMPARISON_INTERVAL: Duration = Duration::from_millis(100);

/// Reads the marks below the directory of all volumes.
pub(super) fn read_marks(directory: &Path) -> BTreeMap<VolumeId, Option<Timestamp>> {
    let mut marks = BTreeMap::new();
    for (id, path) in with_extension(directory, |it| it == mirror::mark::EXTENSION) {
        marks.extend(Mark::read(&path).ok().flatten().map(|mark| (id, mark.stamp)));
    }
    marks
}

impl LocalVolumes {
    /// Lists the marked copies that have a device. It blocks.
    pub fn running_mirrors(&self) -> Vec<VolumeId> {
        let is_running =
            |id: &VolumeId| MirrorDevice::at(&self.volume(id).point).resource().is_ok_and(|it| it.is_some());
        self.marked_copies().into_keys().filter(is_running).collect()
    }

    fn marks(&self) -> MutexGuard<'_, BTreeMap<VolumeId, Option<Timestamp>>> {
        self.marks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A change that has begun continues after the time limit, and still comes before all later ones.
    pub(super) async fn unless_disk_hangs(
        &self,
        change: impl Future<Output = Result<(), VolumeError>>,
    ) -> Result<(), VolumeError> {
        let hangs = |_| system("write to", &self.directory)(io::Error::other("the disk doesn't answer"));
        timeout(DISK_ANSWERS_WITHIN, change).await.map_err(hangs)?
    }

    /// Runs a change to its end, after the earlier changes of the same mirror. It then notes whether the copy is marked.
    async fn change_mirror<F>(
        &self,
        id: &VolumeId,
        change: impl FnOnce(Arc<LocalVolume>) -> F,
    ) -> Result<(), VolumeError>
    where
        F: Future<Output = Result<(), VolumeError>> + Send + 'static,
    {
        let volume = self.volume(id);
        let change = change(Arc::clone(&volume));
        let all = self.clone();
        let id = id.clone();
        let turn = Arc::clone(&volume.mirror_turn).lock_owned().await;
        let run = async move {
            let result = change.await;
            match volume.on_mirror("read the mark of", |_, point| Mark::read(point)).await {
                Ok(Some(mark)) => _ = all.marks().insert(id, mark.stamp),
                Ok(None) if result.is_ok() => _ = all.marks().remove(&id),
                _ => {}
            }
            drop(turn);
            result
        };
        // Unlike `detached`, this needs nothing of a disk that may have failed.
        tokio::spawn(run).await.map_err(|error| system("reach", &self.directory)(io::Error::other(error)))?
    }
}

#[async_trait]
impl MirroredCopies for LocalVolumes {
    fn marked_copies(&self) -> BTreeMap<VolumeId, Option<Timestamp>> {
        self.marks().clone()
    }

    async fn marked_by(&self, id: &VolumeId) -> Result<Option<NodeId>, VolumeError> {
        let mark = self.volume(id).on_mirror("read the mark of", |_, point| Mark::read(point)).await?;
        Ok(mark.map(|mark| mark.node))
    }

    async fn awaits_mirror(&self, id: &VolumeId, stamp: Option<Timestamp>) -> bool {
        if !self.marks().contains_key(id) {
            return false;
        }
        let check = move |device: &MirrorDevice, point: &Path| {
            let state = device.resource()?.map(|resource| resource.state);
            Ok(match Mark::read(point)? {
                Some(mark) if mark.stamp == stamp => !state.is_some_and(|it| it.is_primary && !it.is_frozen),
                _ => state.is_some(),
            })
        };
        // The mount reports an error.
        self.volume(id).on_mirror("look at", check).await.unwrap_or(false)
    }

    async fn room(&self) -> Option<Bytes> {
        let directory = self.directory.clone();
        let disk = mill_drivers_system::files::off_thread(move || host::disk(&directory)).await.ok()??;
        Some(reservable(disk.free, disk.size))
    }

    async fn inspect_copy(&self, copy: &MirrorCopy) -> Result<CopyState, VolumeError> {
        let own = copy.clone();
        self.volume(&copy.volume).on_mirror("look at", move |device, _| device.inspect(&own)).await
    }

    async fn close_copy(&self, copy: &MirrorCopy, epoch: Option<MirrorEpoch>) -> Result<(), VolumeError> {
        let close = self.change_mirror(&copy.volume, |volume| close(volume, copy.clone(), epoch));
        self.unless_disk_hangs(close).await
    }

    async fn resume_copy(&self, id: &VolumeId) -> Result<(), VolumeError> {
        self.volume(id).on_mirror("resume", |device, _| device.resume()).await
    }

    async fn serve_copy(&self, copy: &MirrorCopy) -> Result<(), VolumeError> {
        self.change_mirror(&copy.volume, |volume| serve(volume, copy.clone())).await
    }

    async fn connect_copy(&self, copy: &MirrorCopy, connection: MirrorConnection) -> Result<(), VolumeError> {
        let own = copy.clone();
        let connect = move |device: &MirrorDevice, point: &Path| {
            if has_connected(point, &own, connection)? { Ok(()) } else { device.connect(&own, connection) }
        };
        self.change_mirror(&copy.volume, async |volume| volume.on_mirror("connect", connect).await).await
    }

    async fn receive_copy(&self, copy: &MirrorCopy, connection: MirrorConnection) -> Result<(), VolumeError> {
        mill_drivers_system::files::create_private_directory(&self.directory)
            .map_err(system("create", &self.directory))?;
        self.make_room_for_image(&copy.volume, copy.stamp, copy.size).await;
        self.change_mirror(&copy.volume, |volume| receive(volume, copy.clone(), connection)).await
    }

    async fn compare_copy(&self, id: &VolumeId, slice: Range<Bytes>) -> Result<(), VolumeError> {
        let volume = self.volume(id);
        volume.on_mirror("compare", |device, _| device.begin_comparison(slice)).await?;
        while volume.on_mirror("compare", |device, _| device.is_comparing()).await? {
            tokio::time::sleep(COMPARISON_INTERVAL).await;
        }
        Ok(())
    }

    async fn reserve_copy(&self, copy: &MirrorCopy) -> Result<(), VolumeError> {
        let volume = self.volume(&copy.volume);
        let length = Image::at(&volume.point).length()?;
        self.make_room(Bytes(copy.size.0.saturating_sub(length.0))).await;

        let size = copy.size;
        let reserve = async move {
            let _turn = volume.turn.lock().await;
            volume.off_thread(move |point| Image::at(point).lengthen(size)).await?;
            volume.on_mirror("enlarge", |device, _| device.enlarge_backing()).await
        };
        self.detached(reserve).await
    }

    async fn resize_copy(&self, copy: &MirrorCopy) -> Result<(), VolumeError> {
        self.reserve_copy(copy).await?;
        let size = copy.size;
        self.volume(&copy.volume).on_mirror("enlarge", move |device, _| device.resize(size)).await
    }

    async fn expand_copy(&self, id: &VolumeId) -> Result<(), VolumeError> {
        let volume = self.volume(id);
        let expand = async move {
            let _turn = volume.turn.lock().await;
            volume.on_mirror("enlarge", |device, _| device.expand()).await?;
            grow_file_system(&volume).await
        };
        self.detached(expand).await
    }

    async fn unmount_copy(&self, id: &VolumeId) -> Result<(), VolumeError> {
        let volume = self.volume(id);
        let own = Arc::clone(&volume);
        let mut unmount = tokio::spawn(async move {
            let _turn = own.turn.lock().await;
            own.on_mirror("unmount", |device, _| device.write_and_unmount()).await
        });

        let progress = || volume.on_mirror("look at", |device, _| Ok(device.waiting_io()));
        let mut before = progress().await?;
        loop {
            if let Ok(ended) = timeout(UNMOUNT_STALLS_AFTER, &mut unmount).await {
                return ended.map_err(|error| system("unmount", &volume.point)(io::Error::other(error)))?;
            }
            let now = progress().await?;
            if std::mem::replace(&mut before, now) == now {
                return Err(system("unmount", &volume.point)(io::ErrorKind::TimedOut.into()));
            }
        }
    }

    async fn release_copy(&self, id: &VolumeId) -> Result<(), VolumeError> {
        let volume = self.volume(id);
        self.unless_disk_hangs(volume.on_mirror("hand over", |device, _| device.release())).await
    }

    async fn stop_copy(&self, id: &VolumeId) -> Result<(), VolumeError> {
        let parent = self.cgroup_parent.clone();
        let stop = async move |volume: Arc<LocalVolume>| {
            volume.on_mirror("stop", move |device, _| device.fail(&parent)).await?;
            let _turn = volume.turn.lock().await;
            volume.on_mirror("stop", |device, _| device.stop()).await
        };
        self.unless_disk_hangs(self.change_mirror(id, stop)).await
    }

    async fn dissolve_copy(&self, id: &VolumeId) -> Result<(), VolumeError> {
        let dissolve = async |volume: Arc<LocalVolume>| {
            volume.on_mirror("resume", |device, _| device.close().and_then(|()| device.resume())).await?;
            let _turn = volume.turn.lock().await;
            let remove =
                |device: &MirrorDevice, point: &Path| device.bypass().and_then(|()| mirror::forget(point));
            volume.on_mirror("remove the mirror of", remove).await?;
            // The image may have been lengthened for a growth that didn't finish. At worst, that space stays unused.
            let _ = volume.off_thread(|point| Image::at(point).mark_if_longer()).await;
            Ok(())
        };
        self.change_mirror(id, dissolve).await
    }
}

impl LocalVolume {
    pub(super) async fn on_mirror<T: Send + 'static>(
        &self,
        doing: &'static str,
        work: impl FnOnce(&MirrorDevice, &Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, VolumeError> {
        let point = self.point.clone();
        let run = move || work(&MirrorDevice::at(&point), &point);
        mill_drivers_system::files::off_thread(run).await.flatten().map_err(system(doing, &self.point))
    }
}

async fn close(
    volume: Arc<LocalVolume>,
    copy: MirrorCopy,
    epoch: Option<MirrorEpoch>,
) -> Result<(), VolumeError> {
    volume.on_mirror("disconnect", |device, _| device.close()).await?;
    let Some(epoch) = epoch else { return Ok(()) };

    // A mount installs a transfer's copy, but its containers wait for this mirror.
    let stamp = copy.stamp;
    if volume.off_thread(move |point| copies::is_incoming(point, stamp)).await.unwrap_or(false) {
        let _turn = volume.turn.lock().await;
        volume.off_thread(move |point| copies::claim(point, stamp)).await?;
    }

    let mark = move |device: &MirrorDevice, point: &Path| {
        let has_data = device.inspect(&copy)?.files.is_some_and(|files| files.size.is_some());
        if has_data { Mark::of(&copy, epoch).write(point) } else { Ok(()) }
    };
    volume.on_mirror("disconnect", mark).await
}

async fn serve(volume: Arc<LocalVolume>, copy: MirrorCopy) -> Result<(), VolumeError> {
    let _turn = volume.turn.lock().await;
    let image = Image::at(&volume.point);
    let is_awaited = volume.is_awaited();
    if copy.new_in.is_some() && !is_awaited {
        // Its allocated blocks can be listed only while nothing writes. If it stays mounted, all of it is compared.
        let _ = volume.off_thread(|point| Image::at(point).unmount()).await;
    }
    let is_found = move |device: &MirrorDevice, point: &Path| {
        if !is_awaited {
            Image::at(point).unmount_unless_mapped();
        }
        Ok(device.resource()?.is_some() || MappedImage::find(&Image::at(point).file)?.is_some())
    };
    if !volume.on_mirror("look at", is_found).await? && image.is_attached(&volume.timings).await? {
        return Err(VolumeError::NotMapped);
    }

    let size = copy.size;
    if let Err(error) = volume.off_thread(move |point| Image::at(point).begin_growth(size)).await {
        warn!(volume = %copy.volume, error = error_chain(&error), "a mirrored volume keeps its size");
    }
    let id = copy.volume.clone();
    volume.on_mirror("mirror", move |device, _| device.serve(&copy)).await?;
    if let Err(error) = grow_file_system(&volume).await {
        warn!(volume = %id, error = error_chain(&error), "a mirrored volume keeps its size");
    }
    Ok(())
}

/// Enlarges a mounted file system that is smaller than its device. Another one gets the mark for its next mount.
async fn grow_file_system(volume: &LocalVolume) -> Result<(), VolumeError> {
    volume.off_thread(|point| Image::at(point).mark_if_longer()).await?;
    let image = Image::at(&volume.point);
    if image.grows()
        && is_mounted(&volume.point)?
        && let Err(error) = image.grow_mounted().await
    {
        info!(image = %image.file.display(), error = error_chain(&error), "a volume can't grow while it is mounted");
    }
    Ok(())
}

async fn receive(
    volume: Arc<LocalVolume>,
    copy: MirrorCopy,
    connection: MirrorConnection,
) -> Result<(), VolumeError> {
    let _turn = volume.turn.lock().await;
    let receive = move |point: &Path| {
        if has_connected(point, &copy, connection).map_err(system("read the mark of", point))? {
            return Ok(());
        }
        let existed = Image::at(point).exists()?;
        let has_grown = create_image(point, &copy)?;
        // Only a file that was just created is known to have zeros.
        let copy = MirrorCopy { new_in: copy.new_in.filter(|_| !existed), ..copy };
        let device = MirrorDevice::at(point);
        let connected = device
            .prepare_to_receive(&copy, has_grown, connection.resumes)
            .and_then(|()| device.connect(&copy, connection));
        connected.map_err(system("mirror", point))
    };
    volume.off_thread(receive).await
}

/// Gives the secondary an image of at least the copy's size. Returns true if its length has changed.
fn create_image(point: &Path, copy: &MirrorCopy) -> Result<bool, VolumeError> {
    let project = point.parent().unwrap_or(point);
    std::fs::create_dir_all(project).map_err(system("create", project))?;
    // Only this node's own copy may be overwritten. The mark comes first, so that a crash leaves no image without one.
    let mark = Mark::read_own(point, copy).map_err(system("read the mark of", point))?;
    if mark.is_none() || !stamp::matches(point, copy.stamp)? {
        foreign::replace(point, copy.stamp)?;
        Mark::of(copy, MirrorEpoch::default()).write(point).map_err(system("mark", point))?;
    }

    // A copy that exists is of use also without it.
    if let Err(error) = mirror::spare_directory::reserve(point) {
        warn!(volume = %copy.volume, %error, "no mount point can be reserved for a mirror");
    }

    let image = Image::at(point);
    if image.exists()? && image.length()? >= copy.size {
        return Ok(false);
    }
    if !image.exists()? {
        image.create_empty()?;
    }
    reserve(&image.file, copy.size)?;
    sync_parent(&image.file)?;
    Ok(true)
}

fn has_connected(point: &Path, copy: &MirrorCopy, connection: MirrorConnection) -> io::Result<bool> {
    Ok(Mark::read_own(point, copy)?.is_some_and(|mark| mark.epoch >= connection.epoch))
}
