//! Changes the DRBD device of one image. All methods block.

use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use mill_drivers_system::files;
use mill_model::Bytes;
use mill_model::mirror::{CopyFiles, CopyState, DiskState, Link, MirrorConnection, MirrorCopy, MirrorEpoch};
use mill_model::names::hex;
use rustix::io::Errno;
use rustix::mount::UnmountFlags;
use sha2::{Digest as _, Sha256};
use tracing::warn;

use super::super::block::drbd::metadata::Content;
use super::super::block::drbd::{self, Drbd, Resource, metadata};
use super::super::block::{LoopDevice, OpenDevice};
use super::super::mapped_image::{self, MappedImage};
use super::super::{image_file, stamp};
use super::flush_bypass::FlushBypass;
use super::{Mark, users};

/// udev and device-mapper close a device some milliseconds after Mill has let go of it.
const BUSY_ATTEMPTS: usize = 40;
const BUSY_INTERVAL: Duration = Duration::from_millis(50);

/// The DRBD device of the image at a volume's directory, whether or not it exists.
#[derive(Debug)]
pub(crate) struct MirrorDevice {
    point: PathBuf,
    image: PathBuf,
    name: String,
}

impl MirrorDevice {
    pub(crate) fn at(point: &Path) -> Self {
        // The names of a project and a volume together may be too long for DRBD.
        let mut digest = Sha256::new();
        for name in point.iter().rev().take(2) {
            digest.update(name.as_encoded_bytes());
            digest.update("/");
        }
        let name = format!("{}{:.24}", drbd::PREFIX, hex(&digest.finalize()));
        Self { point: point.to_owned(), image: image_file::path(point), name }
    }

    pub(crate) fn resource(&self) -> io::Result<Option<Resource>> {
        Ok(self.find()?.map(|(_, resource)| resource))
    }

    pub(crate) fn inspect(&self, copy: &MirrorCopy) -> io::Result<CopyState> {
        let mut resource = self.resource()?;
        if let Some(resource) = &mut resource
            && (resource.minor.is_some_and(|minor| self.has_other_image(minor).unwrap_or(false))
                || self.is_truncated(resource.size))
        {
            // The secondary takes over only if DRBD knows of the failure. Until then it would get what is derived from zeros.
            if let Some(minor) = resource.minor
                && resource.state.is_primary
                && resource.state.disk != DiskState::Failed
            {
                Drbd::load()?.fail_disk(minor)?;
            }
            resource.state.disk = DiskState::Failed;
        }
        let files = self.read_files(copy, resource.as_ref());
        Ok(CopyState {
            files: files.ok(),
            waiting_io: resource.as_ref().and_then(|_| self.waiting_io()),
            device: resource.as_ref().map(|resource| resource.state),
            received: resource.as_ref().map(|resource| resource.received).unwrap_or_default(),
            remaining: resource.map(|resource| resource.out_of_sync).unwrap_or_default(),
        })
    }

    /// Ends the connection. A secondary's image is then written to disk, or else counts as failed.
    pub(crate) fn close(&self) -> io::Result<()> {
        let Some((drbd, resource)) = self.find()? else { return Ok(()) };
        if resource.has_differences {
            warn!(image = %self.image.display(), size = %resource.out_of_sync, "a mirror's copies differ");
        }
        drbd.disconnect(&resource)?;
        if let Some(minor) = resource.minor.filter(|_| !resource.state.is_primary)
            && let Err(error) = File::open(&self.image).and_then(|image| image.sync_all())
        {
            warn!(image = %self.image.display(), %error, "a mirror's copy can't be written to disk");
            drbd.fail_disk(minor)?;
        }
        Ok(())
    }

    /// Lets a primary's waiting writes continue.
    pub(crate) fn resume(&self) -> io::Result<()> {
        match self.find()? {
            Some((drbd, Resource { minor: Some(minor), state, .. })) if state.is_primary => {
                drbd.resume(minor)
            }
            _ => Ok(()),
        }
    }

    /// Makes the device primary, with the whole image. A mounted volume moves onto it.
    pub(crate) fn serve(&self, copy: &MirrorCopy) -> io::Result<()> {
        if image_file::has_too_small_blocks(&self.image) {
            return Err(io::Error::other("its file system has smaller blocks than the disk has sectors"));
        }
        let drbd = Drbd::load()?;
        if drbd.resource(&self.name)?.is_some_and(|it| it.size < self.usable_size().unwrap_or_default()) {
            self.bypass()?;
        }
        if drbd.resource(&self.name)?.is_none() {
            let content = match (copy.new_in, MappedImage::find(&self.image)?) {
                (Some(mirror), None) => Content::New(mirror),
                _ => Content::Unknown,
            };
            self.create(drbd, copy, Some(content))?;
        }

        let minor = drbd.resource(&self.name)?.and_then(|it| it.minor).ok_or(io::ErrorKind::NotFound)?;
        drbd.promote(minor)?;
        let Some(mapped) = MappedImage::find(&self.image)? else { return Ok(()) };
        if self.mapped()?.is_some() {
            return Ok(());
        }
        // A primary device that the writes don't pass must not stay, or it would be connected.
        self.open(minor).and_then(|device| mapped.move_to(&device.file)).inspect_err(|_| drop(self.remove()))
    }

    /// Opens the device for the file system of a primary.
    pub(super) fn open(&self, minor: u32) -> io::Result<OpenDevice> {
        self.flush_bypass().open(minor, &self.image)
    }

    /// Gives a secondary a device that may be overwritten. With `resumes`, the primary knows which blocks differ. A device that has
    /// only lost its connection then stays, and a clean copy keeps its metadata.
    pub(crate) fn prepare_to_receive(
        &self,
        copy: &MirrorCopy,
        has_grown: bool,
        resumes: bool,
    ) -> io::Result<()> {
        let drbd = Drbd::load()?;
        let is_intact = |it: Resource| {
            it.state.link != Link::Closed && it.is_ahead == Some(false) && it.state.disk != DiskState::Failed
        };
        if resumes && !has_grown && drbd.resource(&self.name)?.is_some_and(is_intact) {
            return Ok(());
        }
        self.remove()?;
        if resumes && self.read_files(copy, None)?.is_clean {
            let Err(error) = self.create(drbd, copy, None) else { return Ok(()) };
            warn!(image = %self.image.display(), %error, "a mirror's copy is compared in full");
        }
        self.create(drbd, copy, Some(copy.new_in.map_or(Content::Unknown, Content::Blank)))
    }

    /// Returns true if the device is connected, and both disks are complete.
    pub(crate) fn is_in_sync(&self) -> io::Result<bool> {
        Ok(self.resource()?.is_some_and(|it| {
            it.state.disk == DiskState::Complete
                && matches!(it.state.link, Link::Connected { peer_disk: DiskState::Complete, .. })
        }))
    }

    pub(crate) fn has_primary_peer(&self) -> io::Result<bool> {
        Ok(self
            .resource()?
            .is_some_and(|it| matches!(it.state.link, Link::Connected { peer_is_primary: true, .. })))
    }

    /// Removes a secondary device that was in sync a moment ago, and marks its copy as clean if that is whole and on disk.
    pub(crate) fn shut_down(&self) -> io::Result<()> {
        self.close()?;
        let is_whole = |it: Resource| {
            !it.state.is_primary && it.state.disk == DiskState::Complete && it.is_ahead == Some(false)
        };
        let Some(mark) = Mark::read(&self.point)? else { return Ok(()) };
        if !self.resource()?.is_some_and(is_whole) {
            return Ok(());
        }
        self.remove()?;
        // The next daemon would do this, which changes the image's time.
        image_file::fill_holes(&self.image).map_err(io::Error::other)?;
        files::sync(&self.image)?;
        files::sync(&self.metadata_path())?;
        Mark { clean_at: Some(self.modified_at()?), ..mark }.write(&self.point)
    }

    /// Marks the epoch first, so that no crash lets it connect twice.
    pub(crate) fn connect(&self, copy: &MirrorCopy, connection: MirrorConnection) -> io::Result<()> {
        let (drbd, resource) = self.find()?.ok_or(io::ErrorKind::NotFound)?;
        drbd.disconnect(&resource)?;
        Mark::of(copy, connection.epoch).write(&self.point)?;
        let own = SocketAddr::new(connection.own_address, copy.port);
        let peer = SocketAddr::new(connection.peer_address, copy.port);
        drbd.connect(&resource, own, peer, &secret(copy, connection))
    }

    pub(crate) fn begin_comparison(&self, slice: Range<Bytes>) -> io::Result<()> {
        let (drbd, resource) = self.find()?.ok_or(io::ErrorKind::NotFound)?;
        let minor = resource.minor.filter(|_| !resource.state.is_primary).ok_or(io::ErrorKind::NotFound)?;
        drbd.verify(minor, slice)
    }

    /// Fails if the connection is lost, which also ends a comparison.
    pub(crate) fn is_comparing(&self) -> io::Result<bool> {
        let resource = self.resource()?.filter(|it| matches!(it.state.link, Link::Connected { .. }));
        Ok(resource.ok_or(io::ErrorKind::NotConnected)?.is_verifying)
    }

    /// Gives the loop devices below a running device the image's present length.
    pub(crate) fn enlarge_backing(&self) -> io::Result<()> {
        let minor = self.resource()?.and_then(|it| it.minor).ok_or(io::ErrorKind::NotFound)?;
        metadata::enlarge(&self.metadata_path(), self.usable_size()?)?;
        backing_devices(minor)?.iter().try_for_each(|path| LoopDevice::open(path)?.update_size())
    }

    /// Enlarges a connected secondary and its peer, whose backing devices both have this size.
    ///
    /// DRBD first waits for the node's own writes. On a primary that has just lost its peer, those end only after a command that this
    /// one would hold up (`drbd_suspend_io`).
    pub(crate) fn resize(&self, size: Bytes) -> io::Result<()> {
        let wanted = whole_blocks(size);
        let mut is_asked = false;
        retry_while_busy(|| {
            let (drbd, resource) = self.find()?.ok_or(io::ErrorKind::NotFound)?;
            let minor =
                resource.minor.filter(|_| !resource.state.is_primary).ok_or(io::ErrorKind::NotFound)?;
            if resource.size >= wanted {
                return Ok(());
            }
            if resource.is_verifying {
                drbd.stop_verifying(minor);
            } else if !std::mem::replace(&mut is_asked, true) {
                drbd.resize(minor)?;
            }
            Err(io::Error::other("DRBD hasn't agreed on the new size with the primary"))
        })
    }

    /// Gives the devices above a primary its size.
    pub(crate) fn expand(&self) -> io::Result<()> {
        let minor = self.resource()?.and_then(|it| it.minor).ok_or(io::ErrorKind::NotFound)?;
        self.flush_bypass().update_size(minor, &self.image)?;
        match self.mapped()?.zip(self.flush_bypass().find()?) {
            Some((mapped, below)) => mapped.take_size_of(&below.file),
            None => Ok(()),
        }
    }

    /// Writes the cached changes through the device, and unmounts the volume.
    pub(crate) fn write_and_unmount(&self) -> io::Result<()> {
        if self.resource()?.is_none_or(|resource| resource.minor.is_none()) {
            return Ok(());
        }
        if self.mapped()?.is_some() && self.point.exists() {
            rustix::fs::syncfs(File::open(&self.point)?)?;
        }
        self.unmount()
    }

    /// Returns a number that changes when a waiting request ends. `None` if no request waits.
    pub(crate) fn waiting_io(&self) -> Option<u64> {
        self.flush_bypass().waiting_io()
    }

    /// Makes the device secondary. Fails while the volume is mounted.
    pub(crate) fn release(&self) -> io::Result<()> {
        let Some((drbd, Resource { minor: Some(minor), .. })) = self.find()? else { return Ok(()) };
        retry_while_busy(|| self.flush_bypass().remove().and_then(|()| drbd.demote(minor)))
    }

    /// Kills the volume's containers, and ends their I/O. No write that begins later can succeed.
    pub(crate) fn fail(&self, cgroup_parent: &str) -> io::Result<()> {
        let Some((drbd, minor)) = self.isolate(cgroup_parent)? else { return Ok(()) };
        drbd.fail_disk(minor)?;
        drbd.resume(minor)
    }

    /// Kills the volume's containers, and lets their writes reach this disk.
    pub(crate) fn resume_without_users(&self, cgroup_parent: &str) -> io::Result<()> {
        self.isolate(cgroup_parent)?.map_or(Ok(()), |(drbd, minor)| drbd.resume(minor))
    }

    /// Unmounts the volume without writing anything more, and removes the devices.
    pub(crate) fn stop(&self) -> io::Result<()> {
        if self.resource()?.is_some() {
            self.unmount()?;
        }
        self.remove()
    }

    /// Moves a mounted volume onto a plain loop device, and removes the DRBD device. That must not be frozen.
    pub(crate) fn bypass(&self) -> io::Result<()> {
        if self.resource()?.is_some()
            && let Some(mapped) = self.mapped()?
        {
            mapped.move_to(mapped_image::attach(&self.image)?.file())?;
        }
        self.remove()
    }

    pub(super) fn metadata_path(&self) -> PathBuf {
        self.point.with_extension("drbd")
    }

    /// Ends the connection. If the device is primary, also kills the volume's containers, and returns its minor number.
    fn isolate(&self, cgroup_parent: &str) -> io::Result<Option<(Drbd, u32)>> {
        let Some((drbd, resource)) = self.find()? else { return Ok(None) };
        drbd.disconnect(&resource)?;
        let Some(minor) = resource.minor.filter(|_| resource.state.is_primary) else { return Ok(None) };
        if let Some(mapped) = self.mapped()? {
            users::kill(cgroup_parent, &mapped.number()?)?;
        }
        Ok(Some((drbd, minor)))
    }

    fn find(&self) -> io::Result<Option<(Drbd, Resource)>> {
        let Some(drbd) = Drbd::find()? else { return Ok(None) };
        Ok(drbd.resource(&self.name)?.map(|resource| (drbd, resource)))
    }

    fn read_files(&self, copy: &MirrorCopy, resource: Option<&Resource>) -> io::Result<CopyFiles> {
        let mark = Mark::read_own(&self.point, copy)?;
        // A read of the image would wait for a disk that hangs. That of a running device is checked by its length.
        let has_data = stamp::matches(&self.point, copy.stamp).map_err(io::Error::other)?
            && self.image.try_exists()?
            && (resource.is_some() || !image_file::is_truncated(&self.image)?);
        Ok(CopyFiles {
            size: if has_data { Some(Bytes(self.image.metadata()?.len())) } else { None },
            epoch: mark.map_or_else(MirrorEpoch::default, |mark| mark.epoch),
            is_ahead: match resource.and_then(|resource| resource.is_ahead) {
                Some(is_ahead) => is_ahead,
                None => metadata::is_ahead(&self.metadata_path())?,
            },
            is_clean: has_data && mark.and_then(|mark| mark.clean_at) == Some(self.modified_at()?),
            has_too_small_blocks: has_data && image_file::has_too_small_blocks(&self.image),
        })
    }

    fn modified_at(&self) -> io::Result<i128> {
        let image = self.image.metadata()?;
        Ok(i128::from(image.mtime()) * 1_000_000_000 + i128::from(image.mtime_nsec()))
    }

    /// Returns true if the device is left from an earlier image, as after the data directory was wiped without a reboot.
    fn has_other_image(&self, minor: u32) -> io::Result<bool> {
        let image = self.image.metadata()?;
        for backing in backing_devices(minor)? {
            if LoopDevice::is_attached_to(&backing, &image)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The loop device of a truncated image reads zeros, and reports no error.
    fn is_truncated(&self, device_size: Bytes) -> bool {
        self.usable_size().is_ok_and(|size| size < device_size)
    }

    fn usable_size(&self) -> io::Result<Bytes> {
        Ok(whole_blocks(Bytes(self.image.metadata()?.len())))
    }

    /// Without `content`, the device gets the metadata of the last one.
    fn create(&self, drbd: Drbd, copy: &MirrorCopy, content: Option<Content>) -> io::Result<()> {
        // Through the page cache, a secondary would acknowledge a write that its disk later fails, and DRBD wouldn't notice.
        let no_direct_io = || io::Error::other("the node's file system doesn't support direct I/O");
        let image = File::options().read(true).write(true).custom_flags(libc::O_DIRECT).open(&self.image);
        let image =
            image.map_err(|it| if it.kind() == io::ErrorKind::InvalidInput { no_direct_io() } else { it })?;
        let data = LoopDevice::attach(&image, &self.image)?;
        if !data.is_direct()? {
            return Err(no_direct_io());
        }

        let path = self.metadata_path();
        let metadata = match content {
            Some(content) => metadata::create(&path, &image, content)?,
            None => metadata::reopen(&path)?,
        };
        let metadata = LoopDevice::attach(&metadata, &path)?;
        // No other mirror of the cluster has this number.
        let minor = copy.port.into();
        drbd.create(&self.name, minor, &data.path()?, &metadata.path()?).inspect_err(|_| drop(self.remove()))
    }

    fn remove(&self) -> io::Result<()> {
        let Some((drbd, resource)) = self.find()? else { return Ok(()) };
        drbd.disconnect(&resource)?;
        retry_while_busy(|| self.flush_bypass().remove().and_then(|()| drbd.remove(&resource)))
    }

    /// Finds the device above this one, even if the image can't be read or was deleted.
    fn mapped(&self) -> io::Result<Option<MappedImage>> {
        let Some(device) = self.flush_bypass().find()? else { return Ok(None) };
        MappedImage::find_above(&device.path)
    }

    fn flush_bypass(&self) -> FlushBypass {
        FlushBypass::of(&self.name)
    }

    fn unmount(&self) -> io::Result<()> {
        let mapped = self.mapped()?;
        // A reader, or a container that is about to end, doesn't hold it up.
        match rustix::mount::unmount(&self.point, UnmountFlags::DETACH) {
            Ok(()) | Err(Errno::INVAL | Errno::NOENT) => {}
            Err(errno) => return Err(errno.into()),
        }
        // A container that is being started must fail, and not get an empty directory. The next mount creates it again.
        let _ = std::fs::remove_dir(&self.point);
        mapped.map_or(Ok(()), MappedImage::cut_off)
    }
}

/// Leaves out a last part that no device could have.
const fn whole_blocks(size: Bytes) -> Bytes {
    Bytes(size.0 / 4096 * 4096)
}

/// Lists the loop devices of the image and of the metadata.
fn backing_devices(minor: u32) -> io::Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(format!("/sys/block/drbd{minor}/slaves"))?;
    entries.map(|entry| Ok(Path::new("/dev").join(entry?.file_name()))).collect()
}

/// The two nodes of an epoch have the same, and a node that hasn't heard of the epoch can't connect.
fn secret(copy: &MirrorCopy, connection: MirrorConnection) -> String {
    let digest = Sha256::new()
        .chain_update(connection.key.0.to_be_bytes())
        .chain_update(connection.epoch.0.to_be_bytes())
        .chain_update(copy.volume.to_string());
    // DRBD takes 63 characters.
    format!("{:.48}", hex(&digest.finalize()))
}

fn retry_while_busy(mut attempt: impl FnMut() -> io::Result<()>) -> io::Result<()> {
    for _ in 1..BUSY_ATTEMPTS {
        if attempt().is_ok() {
            return Ok(());
        }
        std::thread::sleep(BUSY_INTERVAL);
    }
    attempt()
}
