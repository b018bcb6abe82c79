//! Keeps the data that an import, a restore or a revert has replaced, as `VOLUME.replaced-TIME`.
//!
//! # Why
//! A revert copies nothing, so it also works on a nearly full disk. Its incoming copy only names the replaced one, which stays in its
//! place until the transfer is complete. So a revert that fails or is cancelled loses nothing.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mill_model::{Bytes, Timestamp, VolumeId};

use super::copies::{self, beside};
use super::image::{Image, sync_parent};
use super::{NewCopy, VolumeError, disk, stamp, system};
use crate::files;

/// Time for which replaced data is kept: a mistake may only be noticed the next morning, and the copy takes disk space.
pub const REPLACED_KEPT_FOR: Duration = Duration::from_secs(24 * 60 * 60);

const KIND: &str = "replaced";

/// The file in an incoming copy that has the time of the replaced copy with its data.
const SOURCE: &str = "source";

/// Former data of a volume.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplacedCopy {
    pub replaced_at: Timestamp,
    pub volume: VolumeId,
    /// The size that the volume had.
    pub size: Option<Bytes>,
}

impl ReplacedCopy {
    pub fn expires_at(&self) -> Timestamp {
        self.replaced_at.after(REPLACED_KEPT_FOR)
    }
}

pub(super) fn keep(point: &Path, stamp: Option<Timestamp>, at: Timestamp) -> Result<(), VolumeError> {
    copies::retire(point, stamp)?;
    let retired = beside(point, "retired", stamp);
    match fs::rename(&retired, beside(point, KIND, Some(at))) {
        Ok(()) => sync_parent(point),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(system("rename", &retired)(error)),
    }
}

/// Lists the copies below the directory of all volumes. Those of a cloud volume are on its disk.
pub(super) fn list(directory: &Path) -> Vec<ReplacedCopy> {
    let entries =
        |directory: &Path| fs::read_dir(directory).into_iter().flatten().flatten().map(|it| it.path());
    let mut found = vec![];
    for entry in entries(directory).flat_map(|project| entries(&project)) {
        let describe = |path: PathBuf| {
            let time = path.extension()?.to_str()?.strip_prefix(KIND)?.strip_prefix('-')?;
            Some(ReplacedCopy {
                replaced_at: Timestamp(time.parse().ok()?),
                volume: entry.strip_prefix(directory).ok()?.with_extension("").to_str()?.parse().ok()?,
                size: Image::at(&path.join("data")).status().and_then(|status| status.size),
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

pub(super) fn stage(point: &Path, at: Timestamp, copy: NewCopy) -> Result<(), VolumeError> {
    let directory = beside(point, KIND, Some(at));
    fs::metadata(&directory).map_err(system("find", &directory))?;
    let file = copies::stage(point, copy)?.with_file_name(SOURCE);
    files::replace(&file, &[at.0.to_string().as_bytes()]).map_err(system("write", &file))
}

/// Returns the directory that has the data of an incoming copy: a replaced copy, or its own.
pub(super) fn source_of(point: &Path, incoming: &Path) -> Result<PathBuf, VolumeError> {
    let file = incoming.join(SOURCE);
    match fs::read_to_string(&file) {
        Ok(time) => Ok(beside(point, KIND, time.parse().ok().map(Timestamp))),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(incoming.to_owned()),
        Err(error) => Err(system("read", &file)(error)),
    }
}

/// Gives a copy the time 0, which has expired. If its removal is interrupted, the rest is never offered, and is removed later.
pub(super) fn expire(point: &Path, at: Timestamp) -> Result<PathBuf, VolumeError> {
    let directory = beside(point, KIND, Some(at));
    for incoming in stamp::list_beside(point, "incoming-") {
        if source_of(point, &incoming)? == directory {
            return Err(VolumeError::Reverting);
        }
    }
    let expired = beside(point, KIND, Some(Timestamp(0)));
    copies::remove_all(&expired)?;
    files::unless_gone(fs::rename(&directory, &expired)).map_err(system("rename", &directory))?;
    Ok(expired)
}

pub(super) fn remove_all(point: &Path) -> Result<(), VolumeError> {
    stamp::list_beside(point, KIND).iter().try_for_each(|directory| copies::remove_all(directory))
}
