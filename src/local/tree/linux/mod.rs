//! Reads and writes trees on Linux: files, directories, links and pipes, with owners, modes, times and attributes.
//!
//! # Why
//! - **A container may change a tree meanwhile**, and put a link where a directory was. So each step names one entry of an
//!   open directory and follows no link. `cp`, `rsync` and the `tar` crate give no such promise.
//! - **Devices and sockets are left out.** They have no content, and a container's devices shouldn't appear on a node's disk.

mod walk;
mod writer;

#[cfg(test)]
mod tests;

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{Dir, Mode, OFlags, ResolveFlags};
use rustix::io::Errno;

use super::{Kind, OpenEntry, Ownership, at};
pub use walk::Walk;
pub use writer::{PAGE_BYTES, TreeWriter};

/// Extended attributes that belong to a file. Others are those of an overlay, or labels of the node's security module.
const ATTRIBUTES: [&[u8]; 3] = [b"user.", b"security.capability", b"system.posix_acl_"];

/// Longest list or value of extended attributes (xattr(7)).
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;

/// Longest path that a system call takes, with its terminating zero (`PATH_MAX`).
const PATH_BYTES_MAX: usize = 4096;

/// Copies the entries of `from` into the directory `to`. Fails as soon as the copy isn't wanted any more.
pub fn copy(from: &File, to: &File, is_wanted: &dyn Fn() -> bool) -> io::Result<()> {
    let check = || if is_wanted() { Ok(()) } else { Err(io::Error::from(Errno::CANCELED)) };
    let mut writer = TreeWriter::new(to.try_clone()?, Ownership::Exact).keeping_root();
    for found in Walk::new(from.try_clone()?, PathBuf::new()) {
        check()?;
        let OpenEntry { entry, file, .. } = found?;
        writer.create(&entry)?;
        if let (Kind::File { .. }, Some(file)) = (&entry.kind, file) {
            writer.fill(file)?;
        }
    }
    writer.finish()?;
    check()
}

/// Opens a path of a container as its programs would find it, without reading it.
fn find_in(root: &File, path: &Path, follows_link: bool) -> io::Result<File> {
    let flags =
        OFlags::PATH | OFlags::CLOEXEC | if follows_link { OFlags::empty() } else { OFlags::NOFOLLOW };
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    // The kernel gives up if anything on the machine is renamed or mounted while it follows `..` (openat2(2)).
    let mut attempts = (0..100).map(|_| rustix::fs::openat2(root, path, flags, Mode::empty(), resolve));
    Ok(attempts.find(|found| !matches!(found, Err(Errno::AGAIN))).unwrap_or(Err(Errno::AGAIN))?.into())
}

/// Returns the directory into which a copy for `path` is unpacked, and the name that its top entry gets there, as cp(1) has it:
/// a directory that exists gets the copy inside, or only its contents. A path that ends with `/` must be one.
pub fn destination(root: &File, path: &Path, takes_contents: bool) -> io::Result<(File, Option<PathBuf>)> {
    let directory = |path: &Path| File::open(path_of(&find_in(root, &path.join("."), true)?));
    match (directory(path), path.parent().zip(path.file_name())) {
        (Ok(directory), _) => Ok((directory, takes_contents.then(PathBuf::new))),
        (Err(_), Some((parent, name))) if !path.as_os_str().as_bytes().ends_with(b"/") => {
            Ok((directory(parent).map_err(at(parent))?, Some(name.into())))
        }
        (Err(error), _) => Err(at(path)(error)),
    }
}

/// Walks the source of such a copy. A link is copied as a link, unless the path ends with `/`.
pub fn source(root: &File, path: &Path) -> io::Result<Walk> {
    let name = path.file_name().unwrap_or(OsStr::new("root"));
    Ok(Walk::new(find_in(root, path, false).map_err(at(path))?, name.into()))
}

/// Finds the source of a copy on this machine, as [`source`] does in a container.
pub fn local_source(path: &Path) -> io::Result<Walk> {
    source(&File::open("/")?, &std::env::current_dir()?.join(path))
}

/// Finds the destination of a copy on this machine, as [`destination`] does in a container.
pub fn local_destination(
    path: &Path,
    takes_contents: bool,
    ownership: Ownership,
) -> io::Result<(TreeWriter, Option<PathBuf>)> {
    let (directory, name) =
        destination(&File::open("/")?, &std::env::current_dir()?.join(path), takes_contents)?;
    Ok((TreeWriter::new(directory, ownership).keeping_root(), name))
}

/// Lists a directory, without `.` and `..`.
pub fn names(directory: &File) -> io::Result<impl Iterator<Item = io::Result<OsString>> + use<>> {
    let names = Dir::read_from(directory)?
        .map(|entry| Ok(OsStr::from_bytes(entry?.file_name().to_bytes()).to_owned()));
    Ok(names
        .filter(|name: &io::Result<OsString>| !name.as_ref().is_ok_and(|name| name == "." || name == "..")))
}

/// Opens a path below a directory, through no link. The path may be longer than the kernel's limit, as those of a [`Walk`] can be.
pub fn open(directory: &File, path: impl AsRef<Path>, flags: OFlags) -> io::Result<File> {
    let mut names = path.as_ref().iter();
    let mut parent = None;
    while names.as_path().as_os_str().len() >= PATH_BYTES_MAX
        && let Some(name) = names.next()
    {
        let next = open_short(
            parent.as_ref().unwrap_or(directory),
            name.as_ref(),
            OFlags::PATH | OFlags::DIRECTORY,
        )?;
        parent = Some(next);
    }
    match &parent {
        Some(parent) => open_short(parent, names.as_path(), flags),
        None => open_short(directory, path.as_ref(), flags),
    }
}

fn open_short(directory: &File, path: &Path, flags: OFlags) -> io::Result<File> {
    let mode = if flags.contains(OFlags::CREATE) { Mode::RUSR | Mode::WUSR } else { Mode::empty() };
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
    let path = Some(path).filter(|path| !path.as_os_str().is_empty()).unwrap_or(Path::new("."));
    Ok(rustix::fs::openat2(directory, path, flags | OFlags::CLOEXEC, mode, resolve)?.into())
}

/// A path that leads to an open file, whatever its name is by now.
pub fn path_of(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// The names of a file's own extended attributes.
fn attribute_names(file: &File) -> io::Result<Vec<Vec<u8>>> {
    // Most files have none. A buffer of no bytes wouldn't tell: rustix cuts the length that the kernel returns to it.
    if matches!(rustix::fs::flistxattr(file, &mut [0_u8; 1][..]), Ok(0) | Err(Errno::OPNOTSUPP)) {
        return Ok(vec![]);
    }
    let mut list = vec![0; ATTRIBUTE_BYTES_MAX];
    let length = rustix::fs::flistxattr(file, &mut list[..])?;
    Ok(list[..length]
        .split(|byte| *byte == 0)
        .filter(|name| is_own_attribute(name))
        .map(<[u8]>::to_vec)
        .collect())
}

fn is_own_attribute(name: &[u8]) -> bool {
    ATTRIBUTES.iter().any(|prefix| name.starts_with(prefix))
}

/// Reads at most `most` bytes of a regular file in a container, whose `/` is `root`.
///
/// # Errors
/// There is no such file.
pub fn read_part(root: &File, path: &Path, offset: u64, most: usize) -> io::Result<Vec<u8>> {
    let found = find_in(root, path, false).map_err(at(path))?;
    let metadata = found.metadata()?;
    if !metadata.is_file() {
        return Err(at(path)(io::Error::other("it isn't a regular file")));
    }
    let left = usize::try_from(metadata.len().saturating_sub(offset)).unwrap_or(most);
    let mut bytes = vec![0; left.min(most)];
    File::open(path_of(&found))?.read_exact_at(&mut bytes, offset)?;
    Ok(bytes)
}
