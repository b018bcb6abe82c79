//! Gives the directory of a bind mount the data of a restore, an import or a revert.
//!
//! The volume's own place is empty, except during these steps. `VOLUME.export` records which of them is due:
//!
//! 1. The directory's present files are copied to the volume's place, and get the stamp of the data that is replaced.
//! 2. The incoming copy takes that place as for any volume. So the old files are kept for a revert, or set aside.
//! 3. The directory is made equal to the volume's place, which is then emptied.
//!
//! # Why
//! The directory is the user's. It may be a mount point or on another file system, and Mill must leave no files beside it. So its
//! content is replaced, not the directory. Each start of a container ends what a crash has left of the steps.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use mill_drivers_storage::tree::sync::synchronize;
use mill_drivers_storage::volumes::{VolumeError, system};
use mill_drivers_system::bind_source::{BindSource, create_directory, open_directory, open_parent};
use mill_drivers_system::files;
use mill_model::Timestamp;
use mill_model::spec::paths_overlap;
use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::{copies, foreign, stamp};

/// Contents of the marker in the first step and at the end. In between it has the new stamp.
const SAVING: &str = "saving";
const EXPORTED: &str = "exported";

/// No volume has this stamp, so files that have it are always set aside.
const FOREIGN: Option<Timestamp> = Some(Timestamp(0));

/// Ends a pending replacement. Without one it doesn't touch the directory.
pub(super) fn install(
    point: &Path,
    stamp: Option<Timestamp>,
    source: &BindSource,
) -> Result<(), VolumeError> {
    let project = point.parent().unwrap_or(point);
    fs::create_dir_all(project).map_err(system("create", project))?;
    let mut step = read_marker(point)?;
    // After a crash, the node's state may not show the replacement that it had begun.
    let stamp = stamp.max(step.as_ref().and_then(|step| step.parse().ok()).map(Timestamp));
    let saved = stamp.unwrap_or_default().0.to_string();
    if copies::is_incoming(point, stamp)? && step.as_ref() != Some(&saved) {
        if step.as_deref() != Some(SAVING) {
            foreign::claim(point, FOREIGN)?;
            write_marker(point, SAVING)?;
        }
        save(point, source).map_err(system("keep the files of", source.mount.source.as_ref()))?;
        stamp::write(point, copies::replaced_stamp(point, stamp).unwrap_or(FOREIGN))?;
        write_marker(point, &saved)?;
        step = Some(saved.clone());
    }
    copies::claim(point, stamp)?;
    if step == Some(saved) {
        export(point, source).map_err(system("replace the files of", source.mount.source.as_ref()))?;
        write_marker(point, EXPORTED)?;
    }
    if step.is_some() {
        copies::remove_all(point)?;
        remove_marker(point)?;
    }
    // With it and the stamp, the node shows that it has the directory when it joins again.
    fs::create_dir_all(point).map_err(system("create", point))
}

/// Opens the directory for reading.
pub(super) fn open(point: &Path, source: &BindSource) -> Result<File, VolumeError> {
    let open = || open_directory(CWD, resolve(point, source)?);
    open().map_err(system("open", source.mount.source.as_ref()))
}

/// A path to an open directory that other processes can use too.
pub(super) fn path_of(directory: &File) -> PathBuf {
    format!("/proc/{}/fd/{}", std::process::id(), directory.as_raw_fd()).into()
}

/// Returns true if a replacement has begun and isn't complete.
pub(super) fn is_being_replaced(point: &Path) -> Result<bool, VolumeError> {
    Ok(read_marker(point)?.is_some())
}

/// Keeps the directory's old files if its volume is deleted before their replacement is complete. They may be nowhere else.
pub(super) fn keep_old_files(point: &Path, deleted_at: Timestamp) -> Result<(), VolumeError> {
    if !is_being_replaced(point)? {
        return Ok(());
    }
    // The time is a copy's id. The deleted data has that of the deletion, and a standby copy the one before.
    let mut at = deleted_at.0.saturating_sub(1);
    for retired in stamp::list_beside(point, "retired-") {
        at = at.saturating_sub(1);
        let kept = copies::beside(point, copies::REPLACED, Some(Timestamp(at)));
        fs::rename(&retired, kept).map_err(system("rename", &retired))?;
    }
    Ok(())
}

pub(super) fn remove_marker(point: &Path) -> Result<(), VolumeError> {
    files::remove(&marker(point)).map_err(system("remove", &marker(point)))
}

fn resolve(point: &Path, source: &BindSource) -> io::Result<PathBuf> {
    let real = source.resolve()?;
    let volumes = point.ancestors().nth(2).unwrap_or(point).canonicalize()?;
    if paths_overlap(&real, volumes) {
        return Err(io::Error::other("it overlaps the directory of Mill's volumes"));
    }
    Ok(real)
}

fn save(point: &Path, source: &BindSource) -> io::Result<()> {
    match open_directory(CWD, resolve(point, source)?) {
        Ok(directory) => fs::create_dir_all(point).and_then(|()| synchronize(&path_of(&directory), point)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

fn export(point: &Path, source: &BindSource) -> io::Result<()> {
    // The rename below has succeeded before a crash.
    if !point.try_exists()? {
        return Ok(());
    }
    let (parent, name) = open_parent(&resolve(point, source)?)?;
    // On a new machine with one disk, nothing needs to be copied.
    if renameat_with(CWD, point, &parent, &name, RenameFlags::NOREPLACE).is_ok() {
        return parent.sync_all();
    }
    create_directory(&parent, &name)?;
    let directory = open_directory(&parent, &name)?;
    synchronize(point, &path_of(&directory))
}

fn read_marker(point: &Path) -> Result<Option<String>, VolumeError> {
    match fs::read_to_string(marker(point)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some).map_err(system("read", &marker(point))),
    }
}

fn write_marker(point: &Path, step: &str) -> Result<(), VolumeError> {
    files::replace(&marker(point), &[step.as_bytes()]).map_err(system("write", &marker(point)))
}

fn marker(point: &Path) -> PathBuf {
    point.with_extension("export")
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;
    use std::process::Command;

    use mill_drivers_storage::volumes::NewCopy;
    use mill_model::spec::{MountAccess, NodeMount};
    use tempfile::TempDir;

    use super::super::replaced;
    use super::*;

    const OLD: Option<Timestamp> = Some(Timestamp(1));
    const NEW: Timestamp = Timestamp(2);

    /// A node with an incoming copy for `project/uploads`.
    struct Node {
        root: TempDir,
        point: PathBuf,
        directory: PathBuf,
        source: BindSource,
    }

    impl Node {
        fn new(has_volume: bool) -> Self {
            let root = tempfile::tempdir().unwrap();
            let (point, directory) =
                (root.path().join("volumes/shop/dir-uploads"), root.path().join("project/uploads"));
            let resolved = directory.display().to_string();
            let mount = NodeMount::new(&resolved, "/uploads", false);
            let mount = NodeMount { access: MountAccess::Granted { resolved }, ..mount };
            let copy = NewCopy { replaces: has_volume.then_some(OLD), ..NewCopy::new(NEW, None) };
            fs::write(copies::stage(&point, copy).unwrap().join("new"), "new").unwrap();
            Self {
                root,
                point,
                directory,
                source: BindSource { mount, roots: vec![], private_paths: vec![] },
            }
        }

        fn write_old_file(&self) {
            fs::create_dir_all(&self.directory).unwrap();
            fs::write(self.directory.join("old"), "old").unwrap();
        }

        fn install(&self) -> Result<(), VolumeError> {
            install(&self.point, Some(NEW), &self.source)
        }
    }

    fn names(directory: &Path) -> Vec<String> {
        fs::read_dir(directory)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect()
    }

    #[test]
    fn restore_replaces_the_files_once_and_keeps_the_old_ones() {
        let node = Node::new(true);
        node.write_old_file();
        node.install().unwrap();
        assert_eq!(names(&node.directory), ["new"]);
        assert_eq!(names(node.directory.parent().unwrap()), ["uploads"]);
        replaced::keep(&node.point, OLD, Timestamp(3)).unwrap();
        assert_eq!(names(&node.point.with_extension("replaced-3").join("data")), ["old"]);
        fs::rename(node.directory.join("new"), node.directory.join("later")).unwrap();
        node.install().unwrap();
        assert_eq!((names(&node.directory), names(&node.point)), (vec!["later".to_owned()], vec![]));
    }

    #[test]
    fn restore_on_a_new_machine_creates_the_directory_or_sets_its_files_aside() {
        for has_files in [false, true] {
            let node = Node::new(false);
            if has_files {
                node.write_old_file();
            }
            node.install().unwrap();
            assert_eq!(names(&node.directory), ["new"]);
            let aside: Vec<_> = foreign::list(&node.point).iter().flat_map(|path| names(path)).collect();
            assert_eq!(aside, Vec::from_iter(has_files.then_some("old")));
        }
    }

    #[test]
    fn interrupted_restore_continues_even_with_an_old_stamp() {
        let node = Node::new(false);
        // A file in the place of the parent lets only the last step fail.
        write_marker(&node.point, &NEW.0.to_string()).unwrap();
        fs::write(node.root.path().join("project"), "").unwrap();
        node.install().unwrap_err();
        fs::remove_file(node.root.path().join("project")).unwrap();
        install(&node.point, OLD, &node.source).unwrap();
        assert_eq!(names(&node.directory), ["new"]);
    }

    #[test]
    fn old_files_outlast_a_deletion_during_their_replacement() {
        let node = Node::new(true);
        node.write_old_file();
        let mount_point = node.directory.join("disk");
        fs::create_dir(&mount_point).unwrap();
        assert!(
            Command::new("mount")
                .args(["-t", "tmpfs", "tmpfs"])
                .arg(&mount_point)
                .status()
                .unwrap()
                .success()
        );
        let installed = node.install();
        Command::new("umount").arg(&mount_point).status().unwrap();
        installed.unwrap_err();

        keep_old_files(&node.point, Timestamp(9)).unwrap();
        copies::discard(&node.point, OLD).unwrap();
        assert!(node.point.with_extension("replaced-7").join("data/old").exists());
    }

    #[test]
    fn link_in_the_place_of_the_directory_is_neither_read_nor_written() {
        let node = Node::new(true);
        let other = node.root.path().join("other");
        fs::create_dir_all(other.join("uploads")).unwrap();
        symlink(&other, node.root.path().join("project")).unwrap();
        node.install().unwrap_err();
        open(&node.point, &node.source).unwrap_err();
        assert!(names(&other.join("uploads")).is_empty());
    }
}
