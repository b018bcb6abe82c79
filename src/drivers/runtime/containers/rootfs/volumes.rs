//! Gives an empty volume its owner, and the files that the image has at its path.
//!
//! # Why
//! A volume with half of the files wouldn't be empty, and would never get the rest. So they are gathered in a directory of the
//! volume, which is renamed once it is complete, and only then moved to their places. The next start removes the first
//! directory, or empties the second.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;

use mill_local::tree::linux as tree;
use rustix::fs::{AtFlags, Mode, OFlags, RenameFlags};
use rustix::io::Errno;

use super::files::Files;
use super::{Identity, Ownership};
use crate::containers::{Mount, MountOwner, StartError};

const INCOMPLETE: &str = ".mill-copying";
const COMPLETE: &str = ".mill-copied";

/// Prepares a volume for a container. One with files stays as it is.
pub(super) fn prepare(
    image: &Files,
    mount: &Mount,
    program: &Identity,
    is_wanted: &dyn Fn() -> bool,
) -> Result<(), StartError> {
    let prepare = || {
        let volume = File::open(&mount.source)?;
        recover(&volume, &mount.source)?;
        if tree::names(&volume)?.next().is_some() {
            return Ok(());
        }
        let original = image.directory(&mount.path)?;
        if let Some(ownership) = ownership(mount, &volume, original.as_ref(), program)? {
            ownership.set(&mount.source)?;
        }
        match original {
            Some(original) if mount.copies_image && tree::names(&original)?.next().is_some() => {
                let filled = fill(&original, &volume, is_wanted);
                filled.and(recover(&volume, &mount.source))
            }
            _ => Ok(()),
        }
    };
    prepare().map_err(|source| StartError::Volume { path: mount.path.clone(), source: Arc::new(source) })
}

/// Makes an empty volume a copy of `original`. One with files stays as it is.
pub(super) fn seed(original: &File, path: &Path, is_wanted: &dyn Fn() -> bool) -> io::Result<()> {
    let volume = File::open(path)?;
    recover(&volume, path)?;
    if tree::names(&volume)?.next().is_some() {
        return Ok(());
    }
    let its = original.metadata()?;
    Ownership { uid: its.uid(), gid: its.gid(), mode: Some(its.mode() & 0o7777) }.set(path)?;
    fill(original, &volume, is_wanted).and(recover(&volume, path))
}

/// Returns the owner and mode that an empty volume gets. `None` if it keeps its own.
fn ownership(
    mount: &Mount,
    volume: &File,
    original: Option<&File>,
    program: &Identity,
) -> io::Result<Option<Ownership>> {
    let programs = |mode| Some(Ownership { uid: program.uid, gid: program.gid, mode });
    Ok(match (mount.owner, original.map(File::metadata).transpose()?) {
        (MountOwner::Unchanged, _) => None,
        (MountOwner::Program, _) => programs(None),
        (_, Some(its)) => Some(Ownership { uid: its.uid(), gid: its.gid(), mode: Some(its.mode() & 0o1777) }),
        (MountOwner::ImageOrFirstProgram, None) if mount.read_only || volume.metadata()?.uid() != 0 => None,
        // Root has no need of it, and leaves the mode that another image gave it.
        (MountOwner::ImageOrFirstProgram, None) if program.uid == 0 => None,
        (_, None) => programs(Some(0o755)),
    })
}

fn fill(original: &File, volume: &File, is_wanted: &dyn Fn() -> bool) -> io::Result<()> {
    rustix::fs::mkdirat(volume, INCOMPLETE, Mode::RWXU)?;
    tree::copy(original, &tree::open(volume, INCOMPLETE, OFlags::DIRECTORY)?, is_wanted)?;
    rustix::fs::syncfs(volume)?;
    Ok(rustix::fs::renameat(volume, INCOMPLETE, volume, COMPLETE)?)
}

/// Removes an incomplete copy, and moves the files of a complete one to their places.
fn recover(volume: &File, path: &Path) -> io::Result<()> {
    // It follows no link, neither at this name nor below it.
    if tree::open(volume, INCOMPLETE, OFlags::DIRECTORY).is_ok() {
        std::fs::remove_dir_all(path.join(INCOMPLETE))?;
    }
    let Ok(complete) = tree::open(volume, COMPLETE, OFlags::DIRECTORY) else { return Ok(()) };
    let mut has_rest = false;
    for name in tree::names(&complete)?.collect::<io::Result<Vec<_>>>()? {
        match rustix::fs::renameat_with(&complete, &name, volume, &name, RenameFlags::NOREPLACE) {
            // A sharer has written this name meanwhile.
            Err(Errno::EXIST) => has_rest = true,
            moved => moved?,
        }
    }
    match has_rest {
        true => std::fs::remove_dir_all(path.join(COMPLETE)),
        false => Ok(rustix::fs::unlinkat(volume, COMPLETE, AtFlags::REMOVEDIR)?),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::fs;
    use std::os::unix::fs::{PermissionsExt as _, chown, symlink};

    use super::*;

    /// An image with files at `/data`, and an empty volume.
    fn scene() -> (tempfile::TempDir, Files, Mount) {
        assert!(rustix::process::geteuid().is_root(), "this test gives files away: it needs root");
        let dir = tempfile::tempdir().unwrap();
        let (data, source) = (dir.path().join("image/data"), dir.path().join("volume"));
        fs::create_dir_all(data.join("sub")).unwrap();
        fs::create_dir(&source).unwrap();
        fs::write(data.join("sub/tool"), "text").unwrap();
        for (path, owner, mode) in [("", 70, 0o750), ("sub", 71, 0o2775), ("sub/tool", 72, 0o4755)] {
            chown(data.join(path), Some(owner), Some(owner)).unwrap();
            fs::set_permissions(data.join(path), fs::Permissions::from_mode(mode)).unwrap();
        }
        fs::hard_link(data.join("sub/tool"), data.join("again")).unwrap();
        symlink("/etc", data.join("link")).unwrap();
        let image = Files::below(&dir.path().join("image")).unwrap();
        let owner = MountOwner::ImageOrFirstProgram;
        (dir, image, Mount { source, path: "/data".into(), read_only: false, owner, copies_image: true })
    }

    fn user(uid: u32) -> Identity {
        Identity { uid, gid: uid, groups: vec![], home: String::new() }
    }

    fn names(mount: &Mount) -> Vec<String> {
        let entries = fs::read_dir(&mount.source).unwrap().flatten();
        let mut names: Vec<_> = entries.map(|entry| entry.file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn empty_volume_gets_the_images_files_once() {
        let (dir, image, mount) = scene();
        let original = dir.path().join("image/data");
        // `cap_net_bind_service=ep`, as setcap(8) writes it.
        let (name, capability) =
            ("security.capability", [0x0200_0001_u32, 1 << 10, 0, 0, 0].map(u32::to_le_bytes));
        let flags = rustix::fs::XattrFlags::empty();
        rustix::fs::setxattr(original.join("again"), name, capability.as_flattened(), flags).unwrap();
        prepare(&image, &Mount { copies_image: false, ..mount.clone() }, &user(5), &|| true).unwrap();
        assert_eq!(names(&mount), [""; 0]);
        prepare(&image, &mount, &user(5), &|| true).unwrap();
        assert_eq!(names(&mount), ["again", "link", "sub"]);
        let facts = |root: &Path| {
            let of = |path| fs::symlink_metadata(root.join(path)).unwrap();
            let all = ["", "sub", "sub/tool", "link"].map(of).map(|it| (it.uid(), it.mode(), it.nlink()));
            (all, of("again").modified().unwrap(), fs::read(root.join("again")).unwrap())
        };
        assert_eq!(facts(&mount.source), facts(&original));
        assert_eq!(rustix::fs::getxattr(mount.source.join("again"), name, &mut [0; 32][..]), Ok(20));
        fs::remove_file(mount.source.join("again")).unwrap();
        prepare(&image, &mount, &user(5), &|| true).unwrap();
        assert_eq!(names(&mount), ["link", "sub"]);
    }

    #[test]
    fn copy_that_is_interrupted_anywhere_leaves_nothing_and_is_made_again() {
        let (_dir, image, mount) = scene();
        for steps in 0..5 {
            let left = Cell::new(steps);
            prepare(&image, &mount, &user(5), &|| left.replace(left.get() - 1) > 0).unwrap_err();
            assert_eq!(names(&mount), [""; 0], "after {steps} steps");
        }
        // As after a crash while it is copied, and while it is moved.
        fs::create_dir_all(mount.source.join(INCOMPLETE).join("half")).unwrap();
        prepare(&image, &mount, &user(5), &|| true).unwrap();
        fs::create_dir_all(mount.source.join(COMPLETE).join("again")).unwrap();
        fs::rename(mount.source.join("sub"), mount.source.join(COMPLETE).join("sub")).unwrap();
        prepare(&image, &mount, &user(5), &|| true).unwrap();
        assert_eq!(names(&mount), ["again", "link", "sub"]);
        assert!(mount.source.join("again").is_file());
    }

    #[test]
    fn links_in_a_volume_lead_nowhere() {
        let (dir, image, mount) = scene();
        let outside = dir.path().join("image");
        for name in [INCOMPLETE, COMPLETE] {
            symlink(&outside, mount.source.join(name)).unwrap();
        }
        prepare(&image, &mount, &user(5), &|| true).unwrap();
        assert!(outside.join("data/again").exists());
    }

    #[test]
    fn shared_volume_belongs_to_its_first_writer_if_no_image_has_its_path() {
        let (_dir, image, mount) = scene();
        let owners = [(4, true), (0, false), (5, false), (6, false)].map(|(uid, read_only)| {
            prepare(&image, &Mount { path: "/none".into(), read_only, ..mount.clone() }, &user(uid), &|| {
                true
            })
            .unwrap();
            fs::metadata(&mount.source).unwrap().uid()
        });
        assert_eq!(owners, [0, 0, 5, 5]);
    }
}
