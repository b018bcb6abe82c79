//! Sets foreign data aside: files in a volume's place that have another stamp.
//!
//! They come from another cluster, or from a volume that was deleted or reset while this machine was away. They are never removed, but
//! renamed to `VOLUME.aside-N` or `VOLUME.aside-N.img`.

use std::path::{Path, PathBuf};

use mill_drivers_storage::volumes::{VolumeError, system};
use mill_model::Timestamp;
use tracing::warn;

use super::image::Image;
use super::image_file::sync_parent;
use super::{mirror, stamp};

const ASIDE: &str = "aside-";

/// Sets foreign data aside. From then on the data at this directory has the stamp.
pub(super) fn claim(point: &Path, stamp: Option<Timestamp>) -> Result<(), VolumeError> {
    if stamp::matches(point, stamp)? {
        return Ok(());
    }
    replace(point, stamp)
}

/// Sets any data at this directory aside, and gives the empty place a stamp.
pub(super) fn replace(point: &Path, stamp: Option<Timestamp>) -> Result<(), VolumeError> {
    let image = Image::at(point);
    if image.exists()? {
        image.release()?;
        set_aside(point, &image.file, ".img")?;
    }
    mirror::forget(point).map_err(system("release", point))?;
    if stamp::has_files(point)? {
        set_aside(point, point, "")?;
    }
    stamp::write(point, stamp)
}

/// Lists the foreign data that was found in a volume's place.
pub(super) fn list(point: &Path) -> Vec<PathBuf> {
    stamp::list_beside(point, ASIDE)
}

fn set_aside(point: &Path, data: &Path, ending: &str) -> Result<(), VolumeError> {
    let mut number = 1;
    let aside = loop {
        let aside = point.with_extension(format!("{ASIDE}{number}{ending}"));
        if !aside.try_exists().map_err(system("look at", &aside))? {
            break aside;
        }
        number += 1;
    };
    std::fs::rename(data, &aside).map_err(system("set aside", data))?;
    warn!(path = %aside.display(), "data of another volume had this one's name, and was set aside");
    sync_parent(&aside)
}
