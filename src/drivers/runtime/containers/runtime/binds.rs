//! Prepares the mounts that a container's options name: paths of the node, parts of volumes, and files that came with the deploy.
//!
//! # Why
//! A container that may write below an allowed path can put a link to `/` there, even while another one starts. So a path is
//! resolved and held against the settings, and what the runtime has mounted is compared with that before the program runs.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use mill_drivers_system::bind_source::check_access;
use mill_local::tree::linux as tree;
use mill_model::spec::{ConfigFile, NodeMount};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, fstat, openat2};
use rustix::io::Errno;

use crate::containers::{Launch, Mount, MountOwner, StartError, rootfs};

/// A path of the node that may be mounted.
pub(super) struct NodePath {
    pub(super) mount: Mount,
    inode: (u64, u64),
}

impl NodePath {
    /// Returns an error if the container of this process has something else at its path.
    pub(super) fn confirm(&self, pid: u32) -> Result<(), StartError> {
        let failed = failed(self.mount.source.display().to_string());
        match rootfs::inode_within(pid, &self.mount.path) {
            Ok(inode) if inode == self.inode => Ok(()),
            Ok(_) => Err(failed(io::Error::other("it was replaced while the container was made"))),
            Err(error) => Err(failed(error)),
        }
    }
}

pub(super) fn node_paths(launch: &Launch) -> Result<Vec<NodePath>, StartError> {
    let resolve = |mount: &NodeMount| {
        node_path(mount, &launch.mount_roots, &launch.private_paths).map_err(failed(mount.source.clone()))
    };
    let parts = launch.mounts.iter().filter_map(|volume| {
        let subpath = launch.subpaths.get(&volume.path)?;
        Some(volume_part(volume, subpath).map_err(|source| StartError::Subpath {
            subpath: subpath.clone(),
            path: volume.path.clone(),
            source: Arc::new(source),
        }))
    });
    launch.options.mounts.iter().map(resolve).chain(parts).collect()
}

/// Finds a part of a volume through no link. A missing directory is created, with the owner of its parent.
fn volume_part(volume: &Mount, subpath: &str) -> io::Result<NodePath> {
    let mut found = File::open(&volume.source)?;
    for name in subpath.split('/') {
        let parent = found.metadata()?;
        if rustix::fs::mkdirat(&found, name, Mode::RWXU).is_ok() {
            let created = tree::open(&found, name, OFlags::DIRECTORY)?;
            fchown(&created, Some(parent.uid()), Some(parent.gid()))?;
            created.set_permissions(Permissions::from_mode(0o755))?;
        }
        found =
            tree::open(&found, name, OFlags::PATH).map_err(|error| match Errno::from_io_error(&error) {
                Some(Errno::LOOP) => io::Error::other(format!("`{name}` is a symbolic link")),
                _ => error,
            })?;
    }
    let stat = fstat(found)?;
    let mount = bind(volume.source.join(subpath), &volume.path, volume.read_only);
    Ok(NodePath { mount, inode: (stat.st_dev, stat.st_ino) })
}

/// Writes the files that have no image below `folder`, and returns their mounts.
pub(super) fn config_files(folder: &Path, files: &[ConfigFile]) -> io::Result<Vec<Mount>> {
    let mut mounts = vec![];
    for (index, file) in files.iter().enumerate().filter(|(_, file)| file.image.is_none()) {
        let source = folder.join(index.to_string());
        directory(if file.single().is_some() { folder } else { &source })?;
        for entry in &file.entries {
            let path = if entry.name.is_empty() { source.clone() } else { source.join(&entry.name) };
            path.parent().map_or(Ok(()), directory)?;
            fs::write(&path, &entry.content.0)?;
            fs::set_permissions(&path, Permissions::from_mode(if entry.executable { 0o755 } else { 0o644 }))?;
        }
        mounts.push(bind(source, &file.path, true));
    }
    Ok(mounts)
}

/// Creates the mount points that other mounts need in these directories. An upload has no empty directories, and the runtime
/// can't create one in a read-only mount.
pub(super) fn add_mount_points<'a>(
    uploads: &[Mount],
    targets: impl Iterator<Item = &'a String>,
) -> io::Result<()> {
    for target in targets {
        for upload in uploads {
            if let Ok(rest) = Path::new(target).strip_prefix(&upload.path)
                && rest.components().all(|part| matches!(part, Component::Normal(_)))
                && upload.source.is_dir()
            {
                directory(&upload.source.join(rest))?;
            }
        }
    }
    Ok(())
}

fn node_path(mount: &NodeMount, roots: &[String], private: &[PathBuf]) -> io::Result<NodePath> {
    let source = fs::canonicalize(&mount.source)?;
    check_access(mount, &source, roots, private)?;
    let stat = fstat(openat2(
        CWD,
        &source,
        OFlags::PATH | OFlags::CLOEXEC,
        Mode::empty(),
        ResolveFlags::NO_SYMLINKS,
    )?)?;
    Ok(NodePath { mount: bind(source, &mount.path, mount.read_only), inode: (stat.st_dev, stat.st_ino) })
}

/// Makes a directory and those above it for every user to read, whatever the daemon's umask is.
fn directory(path: &Path) -> io::Result<()> {
    if path.exists() {
        return Ok(());
    }
    path.parent().map_or(Ok(()), directory)?;
    fs::create_dir(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o755))
}

pub(super) fn bind(source: PathBuf, path: &str, read_only: bool) -> Mount {
    Mount { source, path: path.to_owned(), read_only, owner: MountOwner::Unchanged, copies_image: false }
}

fn failed(path: String) -> impl FnOnce(io::Error) -> StartError {
    move |source| StartError::NodePath { path, source: Arc::new(source) }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use mill_model::spec::MountAccess;

    use super::*;

    #[test]
    fn link_below_an_allowed_path_does_not_lead_out_of_it() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name).display().to_string();
        for directory in ["srv/data", "srv2"] {
            fs::create_dir_all(at(directory)).unwrap();
        }
        symlink("data", at("srv/inner")).unwrap();
        symlink("../srv2", at("srv/outer")).unwrap();
        for (source, is_allowed) in
            [("srv", true), ("srv/inner", true), ("srv/outer", false), ("srv2", false), ("srv/no", false)]
        {
            let mount = NodeMount::new(at(source), "/data", false);
            assert_eq!(node_path(&mount, &[at("srv")], &[]).is_ok(), is_allowed, "{source}");
        }

        fs::create_dir_all(at("srv/mill/volumes")).unwrap();
        let granted = |path| MountAccess::Granted { resolved: at(path) };
        for (source, access, is_allowed) in [
            ("srv2", granted("srv2"), true),
            ("srv/outer", granted("srv/outer"), false),
            ("srv/data", MountAccess::Restricted, true),
            ("srv/inner", MountAccess::Restricted, false),
            ("srv", MountAccess::Restricted, false),
            ("srv/mill/volumes", MountAccess::Restricted, false),
        ] {
            let mount = NodeMount { access, ..NodeMount::new(at(source), "/data", true) };
            assert_eq!(
                node_path(&mount, &[at("srv")], &[at("srv/mill").into()]).is_ok(),
                is_allowed,
                "{mount:?}"
            );
        }
    }

    #[test]
    fn subpath_is_created_and_never_leads_through_a_link() {
        let folder = tempfile::tempdir().unwrap();
        let volume = bind(folder.path().to_owned(), "/data", false);
        fs::write(folder.path().join("app.db"), "").unwrap();
        symlink("/etc", folder.path().join("link")).unwrap();
        for (subpath, is_allowed) in
            [("app.db", true), ("new/deep", true), ("link", false), ("link/ssl", false), ("app.db/x", false)]
        {
            assert_eq!(volume_part(&volume, subpath).is_ok(), is_allowed, "{subpath}");
        }
        assert!(folder.path().join("new/deep").is_dir());
    }

    #[test]
    fn mount_of_another_file_than_the_resolved_one_is_refused() {
        let resolved = |source: &str| {
            let mount = NodeMount::new(source, "/etc", false);
            node_path(&mount, &["/".to_owned()], &[]).unwrap().confirm(std::process::id())
        };
        assert!(resolved("/etc").is_ok() && resolved("/usr").is_err());
    }
}
