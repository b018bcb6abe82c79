//! Puts what a container writes outside of its mounts on a file system of limited size, or where its next run finds it.
//!
//! containerd prepares an overlay whose upper layer lies in its own directory, on the node's disk. The size of that
//! layer could be limited by project quotas, which few machines have switched on. So the upper layer is moved to a file
//! system in a file, like an ephemeral volume, which works on every machine.

use std::fs::{self, DirBuilder, Metadata};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use containerd_client::types::Mount;

use super::text;

/// Name of the directory that all runs of an alloc share if it keeps its writes.
pub(super) const KEPT: &str = "kept";

/// Returns the upper directory of the layer that is kept in `place`.
pub(in crate::containers) fn kept_files(place: &Path) -> PathBuf {
    place.join(KEPT).join("fs")
}

/// Moves the upper layer of a prepared snapshot to the directory `name` in `place`, and removes those of earlier runs.
pub(super) fn relocate(mut mounts: Vec<Mount>, place: &Path, name: &str) -> io::Result<Vec<Mount>> {
    for entry in fs::read_dir(place)? {
        let entry = entry?;
        // `lost+found` stays, since fsck needs it.
        if !["lost+found", KEPT, mill_drivers_system::data_directory::IMAGE_VOLUMES]
            .iter()
            .any(|kept| entry.file_name() == *kept)
        {
            fs::remove_dir_all(entry.path())?;
        }
    }
    let place = place.join(name);
    for mount in &mut mounts {
        if mount.r#type == "bind" {
            // An image without files has no lower layer.
            mount.source = text(&directory(&place.join("fs"), &fs::metadata(&mount.source)?)?);
        }
        for option in &mut mount.options {
            let moved = match option.split_once('=') {
                Some((key @ "upperdir", path)) => (key, directory(&place.join("fs"), &fs::metadata(path)?)?),
                Some((key @ "workdir", path)) => (key, directory(&place.join("work"), &fs::metadata(path)?)?),
                _ => continue,
            };
            *option = format!("{}={}", moved.0, text(&moved.1));
        }
    }
    Ok(mounts)
}

/// Makes a directory with the owner and the permissions of the one that it replaces: those of the container's `/`.
fn directory(path: &Path, like: &Metadata) -> io::Result<PathBuf> {
    DirBuilder::new().recursive(true).mode(0o755).create(path)?;
    std::os::unix::fs::chown(path, Some(like.uid()), Some(like.gid()))?;
    fs::set_permissions(path, like.permissions())?;
    Ok(path.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overlay_gets_a_fresh_upper_layer_with_the_owner_of_the_old_one() {
        let dir = tempfile::tempdir().unwrap();
        let (old, place) = (dir.path().join("snapshots/7"), dir.path().join("place"));
        for folder in
            [&old.join("fs"), &old.join("work"), &place.join("web-2222.1/fs/tmp"), &place.join("lost+found")]
        {
            fs::create_dir_all(folder).unwrap();
        }
        std::os::unix::fs::chown(old.join("fs"), Some(7), Some(8)).unwrap();
        let option = |key: &str, path: &Path| format!("{key}={}", path.display());
        let mount = Mount {
            r#type: "overlay".to_owned(),
            source: "overlay".to_owned(),
            options: vec![
                "index=off".to_owned(),
                option("workdir", &old.join("work")),
                option("upperdir", &old.join("fs")),
                "lowerdir=/a:/b".to_owned(),
            ],
            ..Mount::default()
        };
        let moved = relocate(vec![mount.clone()], &place, "web-2222.2").unwrap().remove(0);
        let new = place.join("web-2222.2");
        assert_eq!(
            moved.options[1..3],
            [option("workdir", &new.join("work")), option("upperdir", &new.join("fs"))]
        );
        assert_eq!((&moved.options[0], &moved.options[3]), (&mount.options[0], &mount.options[3]));
        let owner = fs::metadata(new.join("fs")).unwrap();
        assert_eq!((owner.uid(), owner.gid()), (7, 8));
        assert!(!place.join("web-2222.1").exists() && place.join("lost+found").exists());
    }
}
