//! Visits a tree in the order of its paths, each directory before its entries.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use mill_model::limits::VOLUME_COPY_DEPTH_MAX;
use rustix::fs::OFlags;
use rustix::io::Errno;

use super::{ATTRIBUTE_BYTES_MAX, attribute_names, names, open, path_of};
use crate::tree::{Attributes, Entry, Kind, OpenEntry, at};

/// File systems that show the kernel instead of files (statfs(2)): proc, sysfs, both cgroups, devpts and mqueue.
const KERNEL_VIEWS: [i128; 6] = [0x9fa0, 0x6265_6572, 0x0027_e0eb, 0x6367_7270, 0x1cd1, 0x1980_0202];

/// An iterator over a tree. Entries that vanish meanwhile are left out.
#[derive(Debug)]
pub struct Walk {
    root: Option<(File, PathBuf)>,
    levels: Vec<Level>,
    /// The first paths of files with several names, by device and inode.
    linked: BTreeMap<(u64, u64), PathBuf>,
}

#[derive(Debug)]
struct Level {
    directory: File,
    path: PathBuf,
    device: u64,
    names: std::vec::IntoIter<OsString>,
}

impl Walk {
    /// Walks `root`, which may be of any kind, and calls it `name`.
    pub const fn new(root: File, name: PathBuf) -> Self {
        Self { root: Some((root, name)), levels: vec![], linked: BTreeMap::new() }
    }

    /// Walks local data for a volume. `path` itself may be a link.
    pub fn of_data(path: &Path, name: PathBuf) -> io::Result<Self> {
        Ok(Self::new(File::open(path)?, name))
    }

    /// `handle` wasn't opened for reading: it might have been a device, or a pipe that blocks.
    fn visit(&mut self, handle: &File, path: &Path) -> io::Result<Option<OpenEntry>> {
        let metadata = handle.metadata()?;
        let is_mounted = self.levels.last().is_none_or(|level| level.device != metadata.dev());
        if is_mounted && KERNEL_VIEWS.contains(&rustix::fs::fstatfs(handle)?.f_type.into()) {
            return Ok(None);
        }
        let (kind, mut file, mut extended) = (metadata.file_type(), None, vec![]);
        let kind = if kind.is_dir() {
            let directory = File::open(path_of(handle))?;
            extended = read_attributes(&directory)?;
            self.enter(directory, path, metadata.dev())?;
            Kind::Directory
        } else if kind.is_file() {
            extended = read_attributes(file.insert(File::open(path_of(handle))?))?;
            let first = (metadata.nlink() > 1).then(|| {
                self.linked.entry((metadata.dev(), metadata.ino())).or_insert_with(|| path.to_owned())
            });
            match first.filter(|first| *first != path) {
                Some(first) => Kind::HardLink { first: first.clone() },
                None => Kind::File { size: metadata.len() },
            }
        } else if kind.is_symlink() {
            let target = rustix::fs::readlinkat(handle, "", Vec::new())?;
            Kind::Symlink { target: OsString::from_vec(target.into_bytes()).into() }
        } else if kind.is_fifo() {
            Kind::Pipe
        } else {
            return Ok(None);
        };
        let modified = (metadata.mtime(), metadata.mtime_nsec());
        let attributes = Attributes {
            mode: metadata.mode() & 0o7777,
            uid: metadata.uid(),
            gid: metadata.gid(),
            modified,
            extended,
        };
        Ok(Some(OpenEntry { entry: Entry { path: path.to_owned(), kind, attributes }, metadata, file }))
    }

    fn enter(&mut self, directory: File, path: &Path, device: u64) -> io::Result<()> {
        if self.levels.len() > VOLUME_COPY_DEPTH_MAX {
            return Err(io::Error::other(format!(
                "directories are nested more than {VOLUME_COPY_DEPTH_MAX} deep"
            )));
        }
        let mut all = names(&directory)?.collect::<io::Result<Vec<_>>>()?;
        all.sort_unstable();
        self.levels.push(Level { directory, path: path.to_owned(), device, names: all.into_iter() });
        Ok(())
    }
}

impl Iterator for Walk {
    type Item = io::Result<OpenEntry>;

    fn next(&mut self) -> Option<io::Result<OpenEntry>> {
        if let Some((root, name)) = self.root.take() {
            let no_file = || {
                io::Error::new(
                    io::ErrorKind::InvalidInput,
                    "it is a device, a socket or a kernel pseudo-file",
                )
            };
            return Some(
                self.visit(&root, &name).and_then(|found| found.ok_or_else(no_file)).map_err(at(&name)),
            );
        }
        loop {
            let level = self.levels.last_mut()?;
            let Some(name) = level.names.next() else {
                self.levels.pop();
                continue;
            };
            let path = level.path.join(&name);
            match open(&level.directory, &name, OFlags::PATH | OFlags::NOFOLLOW)
                .and_then(|it| self.visit(&it, &path))
            {
                Ok(Some(found)) => return Some(Ok(found)),
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Some(Err(at(&path)(error))),
                Ok(None) | Err(_) => {}
            }
        }
    }
}

fn read_attributes(file: &File) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
    let mut all = vec![];
    for name in attribute_names(file)? {
        let mut value = vec![0; ATTRIBUTE_BYTES_MAX];
        match rustix::fs::fgetxattr(file, name.as_slice(), &mut value[..]) {
            Ok(length) => all.push((name, value[..length].to_vec())),
            Err(Errno::NODATA) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
    all.sort_unstable();
    Ok(all)
}
