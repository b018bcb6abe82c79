//! Visits a tree in the order of its paths, each directory before its entries.

use std::fs::{self, File, Metadata};
use std::io;
use std::path::{Path, PathBuf};

use crate::metadata;
use crate::tree::{Attributes, Entry, Kind, OpenEntry, at, relative};

/// An iterator over a tree. Entries that vanish meanwhile are left out.
#[derive(Debug)]
pub struct Walk {
    /// The next one is the last.
    pending: Vec<PendingEntry>,
    /// Permissions that every entry gets besides its own.
    added_mode: u32,
    is_at_root: bool,
}

#[derive(Debug)]
struct PendingEntry {
    source: PathBuf,
    name: PathBuf,
    metadata: Metadata,
}

impl Walk {
    /// Walks local data for a volume. `path` itself may be a link.
    pub fn of_data(path: &Path, name: PathBuf) -> io::Result<Self> {
        // Files from Windows have no owner, so Docker Desktop lets every user of a container write them.
        let added_mode = if cfg!(windows) { 0o777 } else { 0 };
        Ok(Self { added_mode, ..Self::new(path.to_owned(), name, fs::metadata(path)?) })
    }

    pub(super) fn new(source: PathBuf, name: PathBuf, metadata: Metadata) -> Self {
        Self { pending: vec![PendingEntry { source, name, metadata }], added_mode: 0, is_at_root: true }
    }

    fn visit(&mut self, pending: &PendingEntry) -> io::Result<OpenEntry> {
        let PendingEntry { source, name, metadata } = pending;
        let mut file = None;
        let kind = if metadata.is_dir() {
            self.enter(source, name)?;
            Kind::Directory
        } else if metadata.is_symlink() {
            Kind::Symlink { target: fs::read_link(source)? }
        } else if metadata.is_file() {
            Kind::File { size: file.insert(File::open(source)?).metadata()?.len() }
        } else {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "it is a device, a socket or a pipe"));
        };
        let (uid, gid) = metadata::owner(metadata);
        let (seconds, nanoseconds) = metadata::modified(metadata);
        let attributes = Attributes {
            mode: metadata::mode(metadata) & 0o7777 | self.added_mode,
            uid,
            gid,
            modified: (seconds.cast_signed(), nanoseconds.into()),
            extended: vec![],
        };
        Ok(OpenEntry {
            entry: Entry { path: name.clone(), kind, attributes },
            metadata: metadata.clone(),
            file,
        })
    }

    fn enter(&mut self, directory: &Path, name: &Path) -> io::Result<()> {
        // The receiver has this limit on the depth.
        relative(name)?;
        let mut children = vec![];
        for child in fs::read_dir(directory)? {
            let child = child?;
            let metadata = match child.metadata() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                metadata => metadata?,
            };
            if metadata.is_dir() || metadata.is_file() || metadata.is_symlink() {
                children.push(PendingEntry {
                    source: child.path(),
                    name: name.join(child.file_name()),
                    metadata,
                });
            }
        }
        children.sort_unstable_by(|one, other| other.name.cmp(&one.name));
        self.pending.extend(children);
        Ok(())
    }
}

impl Iterator for Walk {
    type Item = io::Result<OpenEntry>;

    fn next(&mut self) -> Option<io::Result<OpenEntry>> {
        loop {
            let pending = self.pending.pop()?;
            let is_root = std::mem::take(&mut self.is_at_root);
            match self.visit(&pending) {
                Err(error) if error.kind() == io::ErrorKind::NotFound && !is_root => {}
                found => return Some(found.map_err(at(&pending.name))),
            }
        }
    }
}
