//! Keeps the data that an import, a restore or a revert has replaced, as `VOLUME.replaced-TIME`. So are deleted volumes,
//! dropped standby copies and a mirror's copies of replaced data, but those are *reclaimable*: they go early when their space is needed.
//!
//! # Why
//! A revert copies nothing, so it also works on a nearly full disk. Its incoming copy only names the replaced one, which stays in its
//! place until the transfer is complete. So a revert that fails or is cancelled loses nothing.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use mill_drivers_storage::volumes::{NewCopy, ReplacedCopy, StandbyCopy, VolumeError, system};
use mill_drivers_system::files;
use mill_model::volume::FormerRole;
use mill_model::{Bytes, Timestamp};

use super::copies::{self, REPLACED, SOURCE, beside, source_of};
use super::image::Image;
use super::image_file::sync_parent;
use super::{disk, stamp};

/// The file that marks a copy as reclaimable. It has the number of bytes that the copy takes.
const RECLAIMABLE: &str = "reclaimable";

pub(super) fn keep(point: &Path, stamp: Option<Timestamp>, at: Timestamp) -> Result<(), VolumeError> {
    copies::retire(point, stamp)?;
    let retired = beside(point, "retired", stamp);
    match fs::rename(&retired, beside(point, REPLACED, Some(at))) {
        Ok(()) => sync_parent(point),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(system("rename", &retired)(error)),
    }
}

pub(super) fn keep_deleted(point: &Path, stamp: Option<Timestamp>, at: Timestamp) -> Result<(), VolumeError> {
    keep(point, stamp, newest_time(point, at))?;
    stamp::list_beside(point, REPLACED).iter().try_for_each(|directory| mark_as_reclaimable(directory))
}

pub(super) fn keep_standby(point: &Path, stamp: Timestamp, at: Timestamp) -> Result<(), VolumeError> {
    let incoming = beside(point, "incoming", Some(stamp));
    Image::at(&incoming.join("data")).release()?;
    mark_as_reclaimable(&incoming)?;
    let kept = beside(point, REPLACED, Some(newest_time(point, at)));
    fs::rename(&incoming, kept).map_err(system("rename", &incoming))?;
    sync_parent(point)
}

/// The marks come before the name, so that no crash leaves a copy that passes for the primary's.
pub(super) fn keep_reclaimable(
    point: &Path,
    stamp: Option<Timestamp>,
    at: Timestamp,
    source: FormerRole,
) -> Result<(), VolumeError> {
    copies::retire(point, stamp)?;
    let retired = beside(point, "retired", stamp);
    if !retired.try_exists().map_err(system("look at", &retired))? {
        return Ok(());
    }
    let synced = retired.join(StandbyCopy::SYNCED_FILE);
    if source == FormerRole::Mirror {
        files::replace(&synced, &[]).map_err(system("write", &synced))?;
    }
    mark_as_reclaimable(&retired)?;
    keep(point, stamp, at)
}

/// Lists the copies below the directory of all volumes. Those of a cloud volume are on its disk.
pub(super) fn list(directory: &Path) -> Vec<ReplacedCopy> {
    let entries =
        |directory: &Path| fs::read_dir(directory).into_iter().flatten().flatten().map(|it| it.path());
    let mut found = vec![];
    for entry in entries(directory).flat_map(|project| entries(&project)) {
        let describe = |path: PathBuf| {
            Some(ReplacedCopy {
                replaced_at: time_of(&path)?,
                volume: entry.strip_prefix(directory).ok()?.with_extension("").to_str()?.parse().ok()?,
                size: Image::at(&path.join("data")).status().and_then(|status| status.size),
                reclaimable: fs::read_to_string(path.join(RECLAIMABLE))
                    .ok()
                    .and_then(|text| text.parse().ok())
                    .map(Bytes),
                is_standby: path.join(StandbyCopy::SYNCED_FILE).exists(),
            })
        };
        if entry.extension().is_some_and(|kind| kind == disk::EXTENSION) {
            found.extend(entries(&entry).filter_map(describe));
        } else {
            found.extend(describe(entry.clone()));
        }
    }
    found.sort();
    found
}

/// Returns the directory of the data.
pub(super) fn stage(point: &Path, at: Timestamp, copy: NewCopy) -> Result<PathBuf, VolumeError> {
    let directory = beside(point, REPLACED, Some(at));
    fs::metadata(&directory).map_err(system("find", &directory))?;
    let file = copies::stage(point, copy)?.with_file_name(SOURCE);
    files::replace(&file, &[at.0.to_string().as_bytes()]).map_err(system("write", &file))?;
    Ok(directory.join("data"))
}

pub(super) fn is_reverting(point: &Path) -> Result<bool, VolumeError> {
    for incoming in stamp::list_beside(point, "incoming-") {
        if source_of(point, &incoming)? != incoming {
            return Ok(true);
        }
    }
    Ok(false)
}

pub(super) fn image(point: &Path, at: Timestamp) -> Image {
    Image::at(&beside(point, REPLACED, Some(at)).join("data"))
}

/// Gives a copy the time 0, which has expired. If its removal is interrupted, the rest is never offered, and is removed later.
pub(super) fn expire(point: &Path, at: Timestamp) -> Result<PathBuf, VolumeError> {
    let directory = beside(point, REPLACED, Some(at));
    for incoming in stamp::list_beside(point, "incoming-") {
        if source_of(point, &incoming)? == directory {
            return Err(VolumeError::Reverting);
        }
    }
    let expired = beside(point, REPLACED, Some(Timestamp(0)));
    copies::remove_all(&expired)?;
    files::unless_gone(fs::rename(&directory, &expired)).map_err(system("rename", &directory))?;
    Ok(expired)
}

pub(super) fn remove_all(point: &Path) -> Result<(), VolumeError> {
    stamp::list_beside(point, REPLACED).iter().try_for_each(|directory| copies::remove_all(directory))
}

fn mark_as_reclaimable(directory: &Path) -> Result<(), VolumeError> {
    let file = directory.join(RECLAIMABLE);
    if file.exists() {
        return Ok(());
    }
    files::replace(&file, &[files::tree_bytes(directory).to_string().as_bytes()])
        .map_err(system("write", &file))
}

/// Returns `at`, or a later time if a copy has that or a later one. They come from the clocks of several nodes.
fn newest_time(point: &Path, at: Timestamp) -> Timestamp {
    let times = stamp::list_beside(point, REPLACED).into_iter().filter_map(|directory| time_of(&directory));
    times.map(|time| Timestamp(time.0.saturating_add(1))).fold(at, Timestamp::max)
}

fn time_of(directory: &Path) -> Option<Timestamp> {
    directory.extension()?.to_str()?.strip_prefix(REPLACED)?.strip_prefix('-')?.parse().ok().map(Timestamp)
}
