//! Copies a directory of an image into a volume: files, directories and links, with owners, modes, times and attributes.
//!
//! # Why
//! Another container may be running with the volume, and may put a link where a directory was just made. So each step names
//! one entry of an open directory and follows no link. `cp` gives no such promise.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::{File, FileTimes};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use mill_model::limits::VOLUME_COPY_DEPTH_MAX;
use rustix::fs::{AtFlags, Dir, FileType, Gid, Mode, OFlags, ResolveFlags, Uid};
use rustix::io::Errno;

/// Extended attributes that belong to a file. Others are those of the overlay, or labels of the node's security module.
const ATTRIBUTES: [&[u8]; 3] = [b"user.", b"security.capability", b"system.posix_acl_"];

/// Longest list or value of extended attributes (xattr(7)).
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;

/// Copies the entries of `from` into the empty directory `to`. Fails as soon as the copy isn't wanted any more.
pub(super) fn tree(from: &File, to: &File, is_wanted: &dyn Fn() -> bool) -> io::Result<()> {
    let mut copy = TreeCopy { root: to, linked: BTreeMap::new(), is_wanted };
    copy.entries(from, to, Path::new(""))?;
    copy.check_wanted()
}

/// Lists a directory, without `.` and `..`.
pub(super) fn names(directory: &File) -> io::Result<impl Iterator<Item = io::Result<OsString>> + use<>> {
    let names = Dir::read_from(directory)?
        .map(|entry| Ok(OsStr::from_bytes(entry?.file_name().to_bytes()).to_owned()));
    Ok(names
        .filter(|name: &io::Result<OsString>| !name.as_ref().is_ok_and(|name| name == "." || name == "..")))
}

/// Opens a path below a directory, through no link.
pub(super) fn open(directory: &File, path: impl AsRef<Path>, flags: OFlags) -> io::Result<File> {
    let mode = if flags.contains(OFlags::CREATE) { Mode::RUSR | Mode::WUSR } else { Mode::empty() };
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
    Ok(rustix::fs::openat2(directory, path.as_ref(), flags | OFlags::CLOEXEC, mode, resolve)?.into())
}

struct TreeCopy<'a> {
    root: &'a File,
    /// The first copies of files with several names, by device and inode.
    linked: BTreeMap<(u64, u64), PathBuf>,
    is_wanted: &'a dyn Fn() -> bool,
}

impl TreeCopy<'_> {
    fn entries(&mut self, from: &File, to: &File, path: &Path) -> io::Result<()> {
        if path.components().count() > VOLUME_COPY_DEPTH_MAX {
            return Err(io::Error::other(format!(
                "directories are nested more than {VOLUME_COPY_DEPTH_MAX} deep"
            )));
        }
        for name in names(from)? {
            self.check_wanted()?;
            let name = name?;
            let stat = rustix::fs::statat(from, &name, AtFlags::SYMLINK_NOFOLLOW)?;
            match FileType::from_raw_mode(stat.st_mode) {
                FileType::Directory => {
                    rustix::fs::mkdirat(to, &name, Mode::RWXU)?;
                    let (from, to) =
                        (open(from, &name, OFlags::DIRECTORY)?, open(to, &name, OFlags::DIRECTORY)?);
                    self.entries(&from, &to, &path.join(&name))?;
                    copy_metadata(&from, &to)?;
                }
                FileType::RegularFile => self.file(&open(from, &name, OFlags::RDONLY)?, to, path, &name)?,
                FileType::Symlink => {
                    rustix::fs::symlinkat(rustix::fs::readlinkat(from, &name, Vec::new())?, to, &name)?;
                    let (owner, group) = (Uid::from_raw(stat.st_uid), Gid::from_raw(stat.st_gid));
                    rustix::fs::chownat(to, &name, Some(owner), Some(group), AtFlags::SYMLINK_NOFOLLOW)?;
                }
                // Devices, pipes and sockets have no content, and an image's devices shouldn't appear on a node's disk.
                _ => {}
            }
        }
        Ok(())
    }

    fn file(&mut self, mut from: &File, directory: &File, path: &Path, name: &OsStr) -> io::Result<()> {
        let metadata = from.metadata()?;
        let inode = (metadata.dev(), metadata.ino());
        if let Some(first) = self.linked.get(&inode) {
            let first = open(self.root, first, OFlags::PATH)?;
            return Ok(rustix::fs::linkat(first, "", directory, name, AtFlags::EMPTY_PATH)?);
        }
        let mut to = open(directory, name, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?;
        io::copy(&mut from, &mut to)?;
        if metadata.nlink() > 1 {
            self.linked.insert(inode, path.join(name));
        }
        copy_metadata(from, &to)
    }

    fn check_wanted(&self) -> io::Result<()> {
        if (self.is_wanted)() { Ok(()) } else { Err(Errno::CANCELED.into()) }
    }
}

/// The owner comes first, because a new one clears the set-user-ID bit and the capabilities.
fn copy_metadata(from: &File, to: &File) -> io::Result<()> {
    let metadata = from.metadata()?;
    std::os::unix::fs::fchown(to, Some(metadata.uid()), Some(metadata.gid()))?;
    to.set_permissions(metadata.permissions())?;
    match copy_attributes(from, to) {
        Ok(()) | Err(Errno::OPNOTSUPP) => {}
        Err(errno) => return Err(errno.into()),
    }
    to.set_times(FileTimes::new().set_modified(metadata.modified()?).set_accessed(metadata.accessed()?))
}

fn copy_attributes(from: &File, to: &File) -> Result<(), Errno> {
    let mut list = vec![0; ATTRIBUTE_BYTES_MAX];
    let length = rustix::fs::flistxattr(from, &mut list[..])?;
    let names = list[..length].split(|byte| *byte == 0);
    for name in names.filter(|name| ATTRIBUTES.iter().any(|prefix| name.starts_with(prefix))) {
        let mut value = vec![0; ATTRIBUTE_BYTES_MAX];
        let length = rustix::fs::fgetxattr(from, name, &mut value[..])?;
        rustix::fs::fsetxattr(to, name, &value[..length], rustix::fs::XattrFlags::empty())?;
    }
    Ok(())
}
