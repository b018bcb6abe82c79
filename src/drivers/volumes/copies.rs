//! Copies of a volume that aren't the volume. Each is a directory beside it, with the files or the image as `data`:
//!
//! - `VOLUME.incoming-STAMP` is filled by a transfer, or is a standby copy ([`mill_drivers_storage::volumes::StandbyCopy`]).
//! - `VOLUME.retired-STAMP` was the volume until one.
//! - `VOLUME.replaced-TIME` is a retired copy that is kept for a day ([`super::replaced`]).
//! - `VOLUME.snapshot-…` is read by a backup.
//!
//! # Why
//! An incoming copy takes the volume's place by three steps, each of which may be repeated: the old data leaves, the stamp is
//! written, the copy is renamed. Each mount ends what a crash has left of them, so no container sees the steps.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use mill_drivers_storage::volumes::{NewCopy, SnapshotDirectory, VolumeError, system};
use mill_drivers_system::{files, host, mounts};
use mill_model::volume::reservable;
use mill_model::{Bytes, Timestamp};

use super::image::Image;
use super::image_file::sync_parent;
use super::{foreign, stamp};

/// The file in an incoming copy that has the stamp of the data that it replaces.
const REPLACES: &str = "replaces";

/// The file in an incoming copy that has the time of the replaced copy with its data.
pub(super) const SOURCE: &str = "source";

pub(super) const REPLACED: &str = "replaced";
const SNAPSHOT: &str = "snapshot-";

/// Makes the directory of an incoming copy, and returns the place of its files.
pub(super) fn stage(point: &Path, copy: NewCopy) -> Result<PathBuf, VolumeError> {
    if stamp::matches(point, Some(copy.stamp))? {
        return Err(VolumeError::InPlace);
    }
    let directory = beside(point, "incoming", Some(copy.stamp));
    let (data, replaces) = (directory.join("data"), directory.join(REPLACES));
    std::fs::create_dir_all(&data).map_err(system("create", &data))?;
    if let Some(old) = copy.replaces {
        files::replace(&replaces, &[stamp::text_of(old).as_bytes()]).map_err(system("write", &replaces))?;
    }
    data.ancestors().take(3).try_for_each(sync_parent)?;
    Ok(data)
}

pub(super) fn is_incoming(point: &Path, stamp: Option<Timestamp>) -> Result<bool, VolumeError> {
    let directory = beside(point, "incoming", stamp);
    directory.try_exists().map_err(system("look at", &directory))
}

/// Returns the stamp of the data that an incoming copy replaces. `None` if the node had no data of the volume.
#[expect(clippy::option_option, reason = "data of early versions has no stamp")]
pub(super) fn replaced_stamp(point: &Path, stamp: Option<Timestamp>) -> Option<Option<Timestamp>> {
    let text = std::fs::read_to_string(beside(point, "incoming", stamp).join(REPLACES)).ok()?;
    Some(text.parse().ok().map(Timestamp))
}

/// Returns the directory that has the data of an incoming copy: a replaced copy, or its own.
pub(super) fn source_of(point: &Path, incoming: &Path) -> Result<PathBuf, VolumeError> {
    let file = incoming.join(SOURCE);
    match std::fs::read_to_string(&file) {
        Ok(time) => Ok(beside(point, REPLACED, time.parse().ok().map(Timestamp))),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(incoming.to_owned()),
        Err(error) => Err(system("read", &file)(error)),
    }
}

/// Makes the data at a volume's directory that of this stamp: an incoming copy, if there is one.
pub(super) fn claim(point: &Path, stamp: Option<Timestamp>) -> Result<(), VolumeError> {
    if !is_incoming(point, stamp)? {
        return foreign::claim(point, stamp);
    }
    let directory = beside(point, "incoming", stamp);
    let source = source_of(point, &directory)?;
    if let Some(old) = replaced_stamp(point, stamp) {
        retire(point, old)?;
    }
    foreign::claim(point, stamp)?;
    if !Image::at(point).exists()? && !stamp::has_files(point)? {
        rename(&source.join("data"), point)?;
        sync_parent(point)?;
    }
    remove_all(&source)?;
    remove_all(&directory)
}

/// Moves the data at a volume's directory out of the way, if it has this stamp.
pub(super) fn retire(point: &Path, stamp: Option<Timestamp>) -> Result<(), VolumeError> {
    if !stamp::matches(point, stamp)? {
        return Ok(());
    }
    if Image::at(point).exists()? || stamp::has_files(point)? {
        let directory = beside(point, "retired", stamp);
        std::fs::create_dir_all(&directory).map_err(system("create", &directory))?;
        rename(point, &directory.join("data"))?;
        sync_parent(point)?;
    }
    super::mirror::forget(point).map_err(system("release", point))?;
    files::unless_gone(std::fs::remove_dir(point)).map_err(system("remove", point))?;
    stamp::remove(point)
}

/// Removes the copies with this stamp that aren't the volume.
pub(super) fn discard(point: &Path, stamp: Option<Timestamp>) -> Result<(), VolumeError> {
    ["incoming", "retired"].into_iter().try_for_each(|kind| remove_all(&beside(point, kind, stamp)))
}

/// Makes a directory beside `point` that has space for the files at `data`. Clones need none.
pub(super) fn snapshot_directory(point: &Path, data: &Path) -> Result<SnapshotDirectory, VolumeError> {
    remove_snapshots(point)?;
    let project = point.parent().unwrap_or(point);
    let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
    let is_cloned = device(project) == device(data) && files::has_reflinks(project);
    let used = if is_cloned { 0 } else { files::tree_bytes(data) };
    if let Some(room) =
        host::disk(project).map(|disk| reservable(disk.free, disk.size).0).filter(|room| *room < used)
    {
        return Err(VolumeError::NoRoomForSnapshot { used: Bytes(used), room: Bytes(room) });
    }
    let prefix = point.with_extension(SNAPSHOT);
    let made = tempfile::Builder::new().prefix(prefix.file_name().unwrap_or_default()).tempdir_in(project);
    Ok(SnapshotDirectory::new(made.map_err(system("create", &prefix))?.keep()))
}

/// Removes those that a crash has left.
pub(super) fn remove_snapshots(point: &Path) -> Result<(), VolumeError> {
    stamp::list_beside(point, SNAPSHOT).iter().try_for_each(|directory| remove_all(directory))
}

/// Renames an image if there is one, else the directory. Neither there is as good.
fn rename(from: &Path, to: &Path) -> Result<(), VolumeError> {
    let image = Image::at(from);
    if !image.exists()? {
        return files::unless_gone(std::fs::rename(from, to)).map_err(system("rename", from));
    }
    image.release()?;
    std::fs::rename(&image.file, Image::at(to).file).map_err(system("rename", &image.file))
}

pub(super) fn remove_all(directory: &Path) -> Result<(), VolumeError> {
    let image = Image::at(&directory.join("data"));
    if image.file.exists() {
        // This makes its space free on return. If it fails, the removal tries again and reports why.
        let _ = image.unmount();
    }
    mounts::remove_dir_all(directory).map_err(system("remove", directory))
}

pub(super) fn beside(point: &Path, kind: &str, stamp: Option<Timestamp>) -> PathBuf {
    point.with_extension(format!("{kind}-{}", stamp::text_of(stamp)))
}
