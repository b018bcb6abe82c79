//! Writes files into a container's own `/etc` before the container is created.
//!
//! # Why
//! - A program may change `/etc/hosts` and its like, as in Docker. In the container's own file system `sed -i` and `mv`
//!   work too, and what a program writes there doesn't fill the node's `/run`.
//! - The upper directory of an overlay may be changed while it isn't mounted (Linux, `overlayfs.rst`). A directory in it
//!   hides owner and mode of the image's, so it gets the same.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use containerd_client::types::Mount;
use mill_drivers_system::files::unless_gone;
use rustix::io::Errno;

use super::files::Files;
use super::{Ownership, StartError, failed, ownership, targets};

/// Owner and mode of a directory that the image lacks.
const ROOTS: Ownership = Ownership { uid: 0, gid: 0, mode: Some(0o755) };

/// The directories that lead to the image's `/etc`, which may be a link, the outermost first.
pub(super) fn directories(files: &Files) -> Result<Vec<(PathBuf, Ownership)>, StartError> {
    let place = targets::resolve(files, "/etc").map_err(failed("find its /etc"))?;
    let mut directories: Vec<&Path> = place.ancestors().filter(|path| *path != Path::new("/")).collect();
    directories.reverse();
    directories.into_iter().map(|path| Ok((path.to_owned(), ownership(files, path, ROOTS)?))).collect()
}

/// Writes files, given by name and text, into the `/etc` of a snapshot that was prepared and isn't in use yet.
pub(in crate::containers) fn write(
    snapshot: &[Mount],
    directories: &[(PathBuf, Ownership)],
    files: &[(&str, String)],
) -> Result<(), StartError> {
    let upper = upper_directory(snapshot).ok_or_else(|| failed("find its own directory")(Errno::INVAL))?;
    let mut place = upper.to_owned();
    for (path, ownership) in directories {
        place = upper.join(path.strip_prefix("/").unwrap_or(path));
        if !fs::symlink_metadata(&place).is_ok_and(|found| found.is_dir()) {
            let made = remove(&place).and_then(|()| fs::create_dir(&place));
            made.and_then(|()| ownership.set(&place)).map_err(lost(&place))?;
        }
    }
    for (name, text) in files {
        let path = place.join(name);
        // Whatever the daemon's umask is.
        let written = remove(&path)
            .and_then(|()| fs::write(&path, text))
            .and_then(|()| fs::set_permissions(&path, Permissions::from_mode(0o644)));
        written.map_err(lost(&path))?;
    }
    Ok(())
}

/// Removes what an earlier run has left at a path. It may be a link to a file of the node, so it is never opened.
fn remove(path: &Path) -> io::Result<()> {
    let is_directory = fs::symlink_metadata(path).is_ok_and(|found| found.is_dir());
    unless_gone(if is_directory { fs::remove_dir_all(path) } else { fs::remove_file(path) })
}

/// The directory that takes what a container writes.
fn upper_directory(snapshot: &[Mount]) -> Option<&Path> {
    let mount = snapshot.first()?;
    match mount.r#type.as_str() {
        "overlay" => mount.options.iter().find_map(|option| option.strip_prefix("upperdir=")).map(Path::new),
        // An image without layers: the snapshotter binds the container's directory.
        _ => Some(Path::new(&mount.source)),
    }
}

fn lost(path: &Path) -> impl FnOnce(io::Error) -> StartError {
    move |source| StartError::Etc { path: path.to_owned(), source: Arc::new(source) }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt as _, symlink};

    use super::*;

    #[test]
    fn files_are_written_where_the_image_has_its_etc_and_its_directories_stay_as_they_are() {
        let dir = tempfile::tempdir().unwrap();
        let (image, upper) = (dir.path().join("image"), dir.path().join("upper"));
        fs::create_dir_all(image.join("usr/config")).unwrap();
        fs::create_dir(&upper).unwrap();
        fs::set_permissions(image.join("usr/config"), Permissions::from_mode(0o711)).unwrap();
        symlink("usr/config", image.join("etc")).unwrap();
        let directories = directories(&Files::below(&image).unwrap()).unwrap();
        let options = vec![format!("upperdir={}", upper.display()), "lowerdir=/image".to_owned()];
        let snapshot = Mount { r#type: "overlay".to_owned(), options, ..Mount::default() };
        write(&[snapshot], &directories, &[("hostname", "web-2222\n".to_owned())]).unwrap();
        assert_eq!(fs::read_to_string(upper.join("usr/config/hostname")).unwrap(), "web-2222\n");
        let mode = |path: &Path| fs::metadata(path).unwrap().mode() & 0o777;
        assert_eq!(
            (mode(&upper.join("usr/config")), mode(&upper.join("usr/config/hostname"))),
            (0o711, 0o644)
        );
        assert!(!upper.join("etc").exists(), "the image's link still leads there");
    }
}
