//! Keeps an empty directory beside a mirror's image, which becomes its mount point.
//!
//! A new directory needs a block, so a node whose disk has filled up couldn't take over.

use std::path::{Path, PathBuf};
use std::{fs, io};

use mill_drivers_system::files;

pub(crate) fn reserve(point: &Path) -> io::Result<()> {
    fs::create_dir_all(path(point))
}

/// Creates a mount point, from the spare directory if there is one.
pub(crate) fn create_mount_point(point: &Path) -> io::Result<()> {
    fs::rename(path(point), point).or_else(|_| fs::create_dir(point))
}

pub(super) fn remove(point: &Path) -> io::Result<()> {
    files::unless_gone(fs::remove_dir(path(point)))
}

fn path(point: &Path) -> PathBuf {
    point.with_extension("spare")
}
