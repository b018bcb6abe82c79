//! A look into a container's files before it starts: who is `postgres`, is there a program to run, and do links lead
//! the runtime astray ([`targets`])?
//!
//! `mill-init` would say the latter too, but not which shell a script lacks, and only once all of a container is made.
//! Users it doesn't resolve by name.
//!
//! The image's files are hostile: names are resolved by `openat2(RESOLVE_IN_ROOT)`, so no link leads out of them.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use containerd_client::types::Mount;
use mill_init::Kind;
use rustix::io::Errno;

use super::runtime::start_error;
use super::{Launch, MountOwner, StartError};
use crate::images::ImageConfig;
use files::Files;

pub use users::Identity;

pub(super) mod etc;
mod files;
mod program;
mod targets;
mod users;
mod view;

#[derive(Debug, Clone)]
pub(super) struct RootfsQuery {
    /// `user`, `user:group`, by name or number; empty: root.
    pub(super) user: String,
    /// Further groups, by name or number.
    pub(super) groups: Vec<String>,
    /// The program to run.
    pub(super) program: String,
    pub(super) path: String,
    /// Directory against which a relative program name is resolved.
    pub(super) workdir: String,
    /// True if other files are mounted over the image's. A program that isn't found may then be in one of these
    /// mounts.
    pub(super) has_mounts: bool,
    /// Owners of the launch's files, as `user`; `None`: the program's user.
    pub(super) owners: Vec<Option<String>>,
    /// Mount targets of files, in addition to the system's own.
    pub(super) targets: Vec<String>,
    /// Directories whose owners are asked for, and who that is.
    pub(super) directories: Vec<(String, MountOwner)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RootfsResult {
    /// User and groups that the program runs as.
    pub(super) identity: Identity,
    /// The owners that were asked for, in their order.
    pub(super) owners: Vec<Identity>,
    /// Owners and modes of the directories that were asked for, in their order.
    pub(super) directories: Vec<Ownership>,
    /// The directories that lead to the image's `/etc`, the outermost first.
    pub(super) etc: Vec<(PathBuf, Ownership)>,
}

/// Owner and mode of a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Ownership {
    pub(super) uid: u32,
    pub(super) gid: u32,
    /// `None`: the one that it has.
    pub(super) mode: Option<u32>,
}

impl Ownership {
    /// Gives an empty directory of the node this owner and mode. One with files has its own already.
    pub(super) fn give_to(self, directory: &Path) -> Result<(), StartError> {
        let lost = |doing| move |source| StartError::Rootfs { doing, source: Arc::new(source) };
        let mut entries = std::fs::read_dir(directory).map_err(lost("look into a volume"))?;
        if entries.next().is_some() {
            return Ok(());
        }
        self.set(directory).map_err(lost("give a volume its owner"))
    }

    fn set(self, directory: &Path) -> io::Result<()> {
        std::os::unix::fs::chown(directory, Some(self.uid), Some(self.gid))?;
        match self.mode {
            Some(mode) => std::fs::set_permissions(directory, Permissions::from_mode(mode)),
            None => Ok(()),
        }
    }
}

impl RootfsQuery {
    pub(super) fn of(launch: &Launch, image: &ImageConfig) -> Result<Self, StartError> {
        let program = super::oci::arguments(launch, image)?.into_iter().next().unwrap_or_default();
        let path = super::oci::environment(launch, image).remove("PATH").unwrap_or_default();
        Ok(Self {
            user: super::oci::user(launch, image),
            groups: launch.options.groups.clone(),
            program,
            path,
            workdir: super::oci::workdir(launch, image),
            has_mounts: !(launch.mounts.is_empty()
                && launch.options.mounts.is_empty()
                && launch.options.files.is_empty()
                && launch.cdi_devices.is_empty()),
            owners: launch.files.iter().map(|file| file.owner.clone()).collect(),
            targets: super::oci::targets(launch),
            directories: launch
                .mounts
                .iter()
                .filter(|mount| mount.owner != MountOwner::Unchanged)
                .map(|mount| (mount.path.clone(), mount.owner))
                .collect(),
        })
    }
}

/// Looks into the files of a snapshot that was prepared and isn't in use yet.
pub(super) async fn look(mounts: Vec<Mount>, question: RootfsQuery) -> Result<RootfsResult, StartError> {
    view::with(mounts, move |files| answer(files, &question)).await
}

/// Returns the device and the inode at a path within the root of a process.
pub(super) fn inode_within(pid: u32, path: &str) -> io::Result<(u64, u64)> {
    let stat = Files::below(Path::new(&format!("/proc/{pid}/root")))?.stat(path)?;
    Ok((stat.st_dev, stat.st_ino))
}

fn answer(files: &Files, question: &RootfsQuery) -> Result<RootfsResult, StartError> {
    targets::check(files, &question.targets)?;
    let mut identity = users::resolve(files, &question.user)?;
    for group in &question.groups {
        identity.groups.push(users::group(files, group)?);
    }
    let owner = |name: &Option<String>| match name {
        Some(name) => users::resolve(files, name),
        None => Ok(identity.clone()),
    };
    let owners = question.owners.iter().map(owner).collect::<Result<_, _>>()?;
    let programs = |mode| Ownership { uid: identity.uid, gid: identity.gid, mode };
    let directories = question.directories.iter().map(|(path, owner)| match owner {
        MountOwner::Image => ownership(files, Path::new(path), programs(Some(0o755))),
        MountOwner::Program | MountOwner::Unchanged => Ok(programs(None)),
    });
    let directories = directories.collect::<Result<_, _>>()?;
    let etc = etc::directories(files)?;
    let found = RootfsResult { identity, owners, directories, etc };
    match program::check(files, question) {
        Ok(()) => Ok(found),
        Err(failed) if failed.kind == Kind::NotFound && question.has_mounts => Ok(found),
        Err(failed) => Err(start_error(&question.program, failed)),
    }
}

/// The ownership of a directory in the image; `missing` if the image lacks it.
fn ownership(files: &Files, path: &Path, missing: Ownership) -> Result<Ownership, StartError> {
    match files.stat(path) {
        Ok(stat) => Ok(Ownership { uid: stat.st_uid, gid: stat.st_gid, mode: Some(stat.st_mode & 0o1777) }),
        Err(Errno::NOENT | Errno::NOTDIR) => Ok(missing),
        Err(errno) => Err(failed("look at its directories")(errno)),
    }
}

fn failed(doing: &'static str) -> impl FnOnce(Errno) -> StartError {
    move |errno| StartError::Rootfs { doing, source: Arc::new(io::Error::from(errno)) }
}

#[cfg(test)]
mod tests;
