//! Checks that links in an image don't mislead the runtime when it mounts the container's files.
//!
//! # Why
//! runc resolves the target of a mount within the container's root. It then creates the links in `/dev` (`fd`,
//! `ptmx`, `stdin`, …) by their plain path, before it enters that root. Tried with runc 1.1.5:
//!
//! - If an image's `/dev` is a link to `/x`, these links are created in the node's `/x`.
//! - A volume whose target leads to `/dev` gets them too, with the device nodes, and keeps them on the node's disk.
//! - runc itself refuses an image whose `/proc` or `/sys` is a link, and keeps a link in any other target within the
//!   root. A link at `/etc/resolv.conf` is common and works.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};

use rustix::io::Errno;

use super::files::Files;
use super::{StartError, failed};
use crate::containers::TargetError;

/// Directories that the runtime fills itself.
const SYSTEM: [&str; 3] = ["/dev", "/proc", "/sys"];

/// Links on the way to one target: as many as runc follows (`filepath-securejoin`).
const LINKS_MAX: usize = 255;

/// Checks the system's directories, and the targets of all other mounts.
pub(super) fn check(files: &Files, targets: &[String]) -> Result<(), StartError> {
    for path in SYSTEM {
        if let Some(target) = files.link(Path::new(path)).map_err(failed("look at its directories"))? {
            let target = target.to_string_lossy().into_owned();
            return Err(TargetError::Link { path: path.to_owned(), target }.into());
        }
    }
    for path in targets {
        let place = resolve(files, path).map_err(failed("find where its files are mounted"))?;
        let is_system = SYSTEM.iter().any(|system| place.starts_with(system));
        // A path that leads nowhere else is as the config wants it.
        if is_system && place != Path::new(path) {
            let place = place.to_string_lossy().into_owned();
            return Err(TargetError::System { path: path.clone(), place }.into());
        }
    }
    Ok(())
}

/// Resolves a path within the image. The runtime creates missing components as plain directories, so they lead
/// nowhere else.
pub(super) fn resolve(files: &Files, path: &str) -> Result<PathBuf, Errno> {
    let mut place = PathBuf::from("/");
    let mut rest = reversed(OsStr::new(path));
    let mut links = 0;
    while let Some(part) = rest.pop() {
        if part == ".." {
            place.pop();
            continue;
        }
        let next = place.join(&part);
        let Some(target) = files.link(&next)? else {
            place = next;
            continue;
        };
        links += 1;
        if links > LINKS_MAX {
            return Err(Errno::LOOP);
        }
        if target.as_bytes().starts_with(b"/") {
            place = PathBuf::from("/");
        }
        rest.extend(reversed(&target));
    }
    Ok(place)
}

/// Names and `..` in a path, the last one first.
fn reversed(path: &OsStr) -> Vec<OsString> {
    let parts = Path::new(path).components().rev();
    parts
        .filter(|part| matches!(part, Component::Normal(_) | Component::ParentDir))
        .map(|part| part.as_os_str().to_owned())
        .collect()
}
