//! Checks the permission for the source of a bind mount, and opens it without following a link that was swapped in since.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use mill_model::spec::{MountAccess, NodeMount, PRIVATE_PATHS, paths_overlap};
use rustix::fd::AsFd;
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, mkdirat, openat2};
use rustix::io::Errno;

/// A bind mount, with the node's settings that may permit it.
#[derive(Debug, Clone)]
pub struct BindSource {
    pub mount: NodeMount,
    /// The node's `allow-mounts`.
    pub roots: Vec<String>,
    /// Paths that restricted mounts must not expose.
    pub private_paths: Vec<PathBuf>,
}

impl BindSource {
    /// Returns the source with its links resolved, if it is permitted. It needn't exist.
    pub fn resolve(&self) -> io::Result<PathBuf> {
        let source = Path::new(&self.mount.source);
        for ancestor in source.ancestors() {
            let existing = match fs::canonicalize(ancestor) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                resolved => resolved?,
            };
            let real =
                existing.iter().chain(source.iter().skip(ancestor.iter().count())).collect::<PathBuf>();
            return check_access(&self.mount, &real, &self.roots, &self.private_paths).map(|()| real);
        }
        Err(io::ErrorKind::NotFound.into())
    }
}

pub fn open_directory(parent: impl AsFd, path: impl AsRef<Path>) -> io::Result<File> {
    let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok(openat2(parent, path.as_ref(), flags, Mode::empty(), ResolveFlags::NO_SYMLINKS)?.into())
}

/// Opens the parent of a resolved path, and creates what is missing of it. Returns it with the path's last name.
pub fn open_parent(real: &Path) -> io::Result<(File, OsString)> {
    let (parent, name) = real.parent().zip(real.file_name()).ok_or(Errno::INVAL)?;
    let mut directory = open_directory(CWD, "/")?;
    for part in parent.iter().skip(1) {
        create_directory(&directory, part)?;
        directory = open_directory(&directory, part)?;
    }
    Ok((directory, name.to_owned()))
}

/// Succeeds if the name exists.
pub fn create_directory(parent: &File, name: impl AsRef<Path>) -> io::Result<()> {
    match mkdirat(parent, name.as_ref(), Mode::empty()) {
        // The daemon's umask would keep the project's owner out.
        Ok(()) => Ok(rustix::fs::fchmod(open_directory(parent, name)?, Mode::from_raw_mode(0o755))?),
        Err(Errno::EXIST) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}

/// Checks the permission for a mount whose source resolves to `real`.
pub fn check_access(mount: &NodeMount, real: &Path, roots: &[String], private: &[PathBuf]) -> io::Result<()> {
    let refuse = |reason: &str| Err(io::Error::other(format!("it is {}, {reason}", real.display())));
    // A root may itself be a link: /etc/localtime.
    let mut roots = roots.iter().filter_map(|root| Some((root, fs::canonicalize(root).ok()?)));
    match &mount.access {
        MountAccess::Granted { resolved } if real == Path::new(resolved) => Ok(()),
        // A client can't know that `/lib` is a link on this node, as it is in all current distributions.
        MountAccess::Granted { resolved }
            if resolved == "/lib/modules" && real == Path::new("/usr/lib/modules") =>
        {
            Ok(())
        }
        MountAccess::Granted { resolved } => refuse(&format!("but the grant is for {resolved}")),
        MountAccess::Allowed if roots.any(|(_, root)| real.starts_with(root)) => Ok(()),
        MountAccess::Allowed => refuse("which the node's `allow-mounts` doesn't have"),
        MountAccess::Restricted => {
            // The deploy has compared the path with other projects' mounts as it is written.
            let is_direct = roots.any(|(written, root)| {
                Path::new(&mount.source).strip_prefix(written).is_ok_and(|rest| root.join(rest) == real)
            });
            let private = PRIVATE_PATHS.iter().map(Path::new).chain(private.iter().map(PathBuf::as_path));
            let is_private =
                private.filter_map(|path| fs::canonicalize(path).ok()).any(|path| paths_overlap(path, real));
            if is_direct && !is_private {
                return Ok(());
            }
            refuse("which a project-scoped token can't mount; an admin can grant it with `--allow-mount`")
        }
    }
}
