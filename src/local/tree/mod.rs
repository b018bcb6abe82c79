//! Reads and writes directory trees, and packs them as archives.
//!
//! Nodes and Linux clients use `linux`, which keeps all metadata. Other systems use `portable`, which is compiled and tested on
//! Linux too.

pub mod archive;
#[cfg(target_os = "linux")]
pub mod linux;
pub mod portable;

use std::fs::{File, Metadata};
use std::io;
use std::path::{Component, Path, PathBuf};

use mill_model::limits::{VOLUME_COPY_DEPTH_MAX, VOLUME_REASON_CHARS_MAX};
use mill_model::text::cut;

#[cfg(target_os = "linux")]
pub use linux::{TreeWriter, Walk, local_destination, local_source};
#[cfg(not(target_os = "linux"))]
pub use portable::{TreeWriter, Walk, local_destination, local_source};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Relative to the tree. Empty for its root.
    pub path: PathBuf,
    pub kind: Kind,
    pub attributes: Attributes,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind {
    Directory,
    File {
        size: u64,
    },
    Symlink {
        target: PathBuf,
    },
    /// A further name of a file that came before.
    HardLink {
        first: PathBuf,
    },
    Pipe,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Attributes {
    /// Permissions, with the set-ID and sticky bits.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// Seconds since 1970, and nanoseconds.
    pub modified: (i64, i64),
    /// Names and values.
    pub extended: Vec<(Vec<u8>, Vec<u8>)>,
}

#[derive(Debug)]
pub struct OpenEntry {
    pub entry: Entry,
    pub metadata: Metadata,
    /// The content of a file or a hard link, open for reading.
    pub file: Option<File>,
}

/// The owner that written entries get.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ownership {
    /// The owner in the entry, with its set-ID bits and extended attributes. The other choices drop both.
    Exact,
    Given {
        uid: u32,
        gid: u32,
    },
    /// The user of this process.
    Own,
}

/// The receiver of an archive's entries.
pub trait EntryWriter {
    /// Returns true if entries get their extended attributes.
    fn keeps_attributes(&self) -> bool;

    /// Writes an entry with its content under a temporary name, and then renames it. A failure leaves the old file intact.
    ///
    /// # Errors
    /// The entry would lie outside of the tree, or the disk fails.
    fn replace(&mut self, entry: &Entry, content: impl io::Read) -> io::Result<()>;

    /// Sets the attributes that are still due. Further entries may follow.
    ///
    /// # Errors
    /// The disk's.
    fn finish(&mut self) -> io::Result<()>;
}

/// Names the entry in an error. A long path is cut, so that the cause fits into the reason of a failed transfer or backup.
pub fn at(path: &Path) -> impl FnOnce(io::Error) -> io::Error {
    move |error| match path.as_os_str().is_empty() {
        true => error,
        false => {
            let path =
                cut(path.display().to_string().escape_debug().to_string(), VOLUME_REASON_CHARS_MAX / 2);
            io::Error::new(error.kind(), format!("{path}: {error}"))
        }
    }
}

/// A path without its leading `/` and its dots, as tar(1) takes it.
fn relative(path: &Path) -> io::Result<PathBuf> {
    let wrong = |why: String| Err(io::Error::new(io::ErrorKind::InvalidData, why));
    if path.components().any(|part| part == Component::ParentDir) {
        return wrong("a path with `..` could escape the destination directory".to_owned());
    }
    let names = path.components().filter(|part| matches!(part, Component::Normal(_)));
    match names.clone().count() > VOLUME_COPY_DEPTH_MAX + 1 {
        true => wrong(format!("directories are nested more than {VOLUME_COPY_DEPTH_MAX} deep")),
        false => Ok(names.collect()),
    }
}
