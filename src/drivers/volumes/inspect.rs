//! Finds the data that a node has in a volume's place.

use std::path::{Path, PathBuf};

use mill_drivers_storage::volumes::{VolumeError, inspect};
use mill_model::Timestamp;
use mill_model::volume::{Fingerprint, Inspection};

use super::image::Image;
use super::{copies, directory, stamp};

/// Inspects the data with this stamp, which is at `source` for a bind mount.
pub(super) fn volume(
    point: &Path,
    stamp: Option<Timestamp>,
    source: Option<&Path>,
) -> Result<Inspection, VolumeError> {
    // The copy of a transfer gets its fingerprint when it is in place.
    if copies::is_incoming(point, stamp)? || directory::is_being_replaced(point)? {
        return Ok(Inspection::Empty(Fingerprint::default()));
    }
    let image = Image::at(point);
    match source {
        Some(source) => inspect::path(source),
        None if !stamp::matches(point, stamp)? => Ok(Inspection::Absent),
        // Every volume from before stamps is an image.
        None if stamp.is_none() || image.exists()? => inspect::path(&image.file),
        None => inspect::path(point),
    }
}

/// Returns the image or the directory that has files at a volume's place.
pub(super) fn any_data(point: &Path) -> Result<Option<PathBuf>, VolumeError> {
    let image = Image::at(point);
    if image.exists()? {
        return Ok(Some(image.file));
    }
    Ok(stamp::has_files(point)?.then(|| point.to_owned()))
}
