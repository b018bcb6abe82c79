//! Tells a volume's own data from foreign data of the same name, by the file `VOLUME.stamp`.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use mill_drivers_storage::volumes::{VolumeError, system};
use mill_drivers_system::files;
use mill_model::Timestamp;
use mill_model::volume::{SyncMark, SyncNumber};

/// Stands for the stamp of an early version's data, which has none.
pub(super) const UNSTAMPED: &str = "unstamped";

/// Returns true if the data at a volume's directory has this stamp. That of earlier versions has none.
pub(super) fn matches(point: &Path, stamp: Option<Timestamp>) -> Result<bool, VolumeError> {
    let path = file(point);
    match std::fs::read_to_string(&path) {
        Ok(text) => Ok(text.split_whitespace().next() == Some(&text_of(stamp))),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(stamp.is_none()),
        Err(error) => Err(system("read", &path)(error)),
    }
}

/// Gives the data at this directory a stamp, whatever it had.
pub(super) fn write(point: &Path, stamp: Option<Timestamp>) -> Result<(), VolumeError> {
    remove_sync_mark(point)?;
    match stamp {
        Some(stamp) => files::replace(&file(point), &[format!("{}\n", stamp.0).as_bytes()])
            .map_err(system("write", &file(point))),
        None => remove(point),
    }
}

/// Adds a word to the stamp of a mirrored image, or takes it away. Versions before 0.4 then don't recognize the data, so they never
/// mount it past its mirror. The data must have this stamp.
pub(super) fn set_mirrored(point: &Path, stamp: Option<Timestamp>, is_mirrored: bool) -> std::io::Result<()> {
    let path = file(point);
    let text = format!("{}{}\n", text_of(stamp), if is_mirrored { " mirrored" } else { "" });
    if !is_mirrored && stamp.is_none() {
        files::remove(&path)
    } else if std::fs::read_to_string(&path).is_ok_and(|present| present == text) {
        Ok(())
    } else {
        files::replace(&path, &[text.as_bytes()])
    }
}

pub(super) fn text_of(stamp: Option<Timestamp>) -> String {
    stamp.map_or_else(|| UNSTAMPED.to_owned(), |stamp| stamp.0.to_string())
}

pub(super) fn remove(point: &Path) -> Result<(), VolumeError> {
    remove_sync_mark(point)?;
    files::remove(&file(point)).map_err(system("remove", &file(point)))
}

/// Records that the present data has been sent to a standby copy. The file `VOLUME.synced` lasts as long as the stamp. It holds
/// the copy's stamp and the sync's serial, or nothing.
pub(super) fn mark_as_synced(point: &Path, number: Option<SyncNumber>) -> Result<(), VolumeError> {
    let text = number.map(|it| format!("{} {}\n", it.standby.0, it.serial)).unwrap_or_default();
    files::replace(&sync_mark(point), &[text.as_bytes()]).map_err(system("write", &sync_mark(point)))
}

pub(super) fn read_sync_mark(point: &Path) -> Result<SyncMark, VolumeError> {
    let text = match std::fs::read_to_string(sync_mark(point)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(SyncMark::Absent),
        text => text.map_err(system("read", &sync_mark(point)))?,
    };
    let number = text.trim().split_once(' ').and_then(|(standby, serial)| {
        Some(SyncNumber { standby: Timestamp(standby.parse().ok()?), serial: serial.parse().ok()? })
    });
    Ok(number.map_or(SyncMark::Unnumbered, SyncMark::Numbered))
}

/// Lists the paths that are the volume's with an extension that begins so.
pub(super) fn list_beside(point: &Path, extension: &str) -> Vec<PathBuf> {
    let prefix = point.with_extension(extension).display().to_string();
    let entries =
        point.parent().and_then(|project| std::fs::read_dir(project).ok()).into_iter().flatten().flatten();
    let mut found: Vec<_> = entries
        .map(|entry| entry.path())
        .filter(|path| path.to_string_lossy().starts_with(&prefix))
        .collect();
    found.sort();
    found
}

pub(super) fn has_files(directory: &Path) -> Result<bool, VolumeError> {
    match std::fs::read_dir(directory) {
        Ok(mut entries) => Ok(entries.next().is_some()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(system("read", directory)(error)),
    }
}

fn file(point: &Path) -> PathBuf {
    point.with_extension("stamp")
}

fn sync_mark(point: &Path) -> PathBuf {
    point.with_extension("synced")
}

fn remove_sync_mark(point: &Path) -> Result<(), VolumeError> {
    files::remove(&sync_mark(point)).map_err(system("remove", &sync_mark(point)))
}
