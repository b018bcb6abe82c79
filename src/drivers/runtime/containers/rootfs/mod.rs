//! A look into a container's files before it starts: who is `postgres`, is there a program to run, and do links lead
//! the runtime astray ([`targets`])?
//!
//! `mill-init` would say the latter too, but not which shell a script lacks, and only once all of a container is made.
//! Users it doesn't resolve by name.
//!
//! The image's files are hostile: names are resolved by `openat2(RESOLVE_IN_ROOT)`, so no link leads out of them.

use std::collections::BTreeSet;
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
use mill_drivers_system::files::NamedLocks;

pub(super) use seed::seed_volumes;
pub use seed::{SEED_DEADLINE, Seed};
pub use users::Identity;
pub(super) use users::resolve_in;
pub(super) use view::open;

pub(super) mod etc;
mod files;
mod program;
mod seed;
mod targets;
mod users;
mod view;
mod volumes;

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
    /// Directories of the node that get an owner, and perhaps the image's files, if they are empty.
    pub(super) volumes: Vec<super::Mount>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RootfsResult {
    /// User and groups that the program runs as.
    pub(super) identity: Identity,
    /// The owners that were asked for, in their order.
    pub(super) owners: Vec<Identity>,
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
            volumes: launch
                .mounts
                .iter()
                .filter(|mount| mount.owner != MountOwner::Unchanged)
                .cloned()
                .collect(),
        })
    }
}

/// Looks into the files of a snapshot that was prepared and isn't in use yet, and prepares empty volumes from them.
pub(super) async fn look(
    mounts: Vec<Mount>,
    question: RootfsQuery,
    locks: &NamedLocks,
) -> Result<RootfsResult, StartError> {
    // In one order, or two containers that share two volumes could wait for each other.
    let sources: BTreeSet<String> =
        question.volumes.iter().map(|it| it.source.display().to_string()).collect();
    let mut turns = vec![];
    for source in sources {
        turns.push(locks.take(&source).await);
    }
    // The snapshot is removed once the caller stops waiting, and a copy of it would lack files.
    let waiting = Arc::new(());
    let caller = Arc::downgrade(&waiting);
    let work = move |files: &Files| {
        let found = answer(files, &question)?;
        for volume in &question.volumes {
            volumes::prepare(files, volume, &found.identity, &|| caller.strong_count() > 0)?;
        }
        drop(turns);
        Ok(found)
    };
    view::with(mounts, None, work).await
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
    let etc = etc::directories(files)?;
    let found = RootfsResult { identity, owners, etc };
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
