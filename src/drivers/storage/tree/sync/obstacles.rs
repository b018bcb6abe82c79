//! Finds what would stop [`super::synchronize`] halfway, when the target has neither its old files nor the new ones.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use mill_drivers_system::files::{disk_bytes, has_reflinks, tree_bytes};
use mill_drivers_system::host;
use mill_model::text::space;
use mill_model::volume::reservable;
use rustix::fs::{AtFlags, CWD, OFlags, StatxAttributes, StatxFlags};

use crate::tree::{Kind, Walk, open};

/// Checks that `target` can get the files of `new`, after its present files were copied to the disk of `new`.
pub fn check_replacement(new: &Path, target: &Path) -> io::Result<()> {
    let existing = target.ancestors().find(|path| path.exists()).unwrap_or(target);
    let is_same_disk = new.metadata()?.dev() == existing.metadata()?.dev();
    if existing != target {
        return if is_same_disk { Ok(()) } else { check_room(existing, tree_bytes(new)) };
    }

    check_mounts(new, target)?;
    if !is_same_disk {
        check_room(new, tree_bytes(target))?;
        check_room(target, growth(new, target)?)
    } else if has_reflinks(new.parent().unwrap_or(new)) {
        Ok(())
    } else {
        check_room(target, tree_bytes(target) + growth(new, target)?)
    }
}

/// Refuses a mount point that `new` lacks. It would be emptied, and then couldn't be removed.
fn check_mounts(new: &Path, target: &Path) -> io::Result<()> {
    let new = File::open(new)?;
    for found in Walk::new(File::open(target)?, PathBuf::new()) {
        let found = found?;
        let kept = open(&new, &found.entry.path, OFlags::PATH).and_then(|file| file.metadata());
        let path = target.join(&found.entry.path);
        if !kept.is_ok_and(|it| it.file_type() == found.metadata.file_type()) && is_mount_point(&path) {
            return Err(io::Error::other(format!(
                "{} is a mount point, and the new data doesn't have it. Unmount it first",
                path.display()
            )));
        }
    }
    Ok(())
}

fn is_mount_point(path: &Path) -> bool {
    let found = rustix::fs::statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty());
    found.is_ok_and(|it| it.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

/// Returns the bytes by which files are new or larger. Files that go away don't count, because they may be removed last.
fn growth(new: &Path, target: &Path) -> io::Result<u64> {
    let target = File::open(target)?;
    let mut bytes = 0;
    for found in Walk::new(File::open(new)?, PathBuf::new()) {
        let found = found?;
        if matches!(found.entry.kind, Kind::File { .. }) {
            let old = open(&target, &found.entry.path, OFlags::PATH).and_then(|file| file.metadata());
            bytes += disk_bytes(&found.metadata).saturating_sub(old.map_or(0, |it| disk_bytes(&it)));
        }
    }
    Ok(bytes)
}

fn check_room(path: &Path, needed: u64) -> io::Result<()> {
    match host::disk(path).map(|disk| reservable(disk.free, disk.size).0) {
        Some(room) if room < needed => Err(io::Error::other(format!(
            "the disk of {} has {} to spare, and replacing the directory's files needs {}. Free some space there",
            path.display(),
            space(room),
            space(needed)
        ))),
        _ => Ok(()),
    }
}
