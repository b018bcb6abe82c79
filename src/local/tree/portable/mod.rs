//! Reads and writes trees with the standard library, for clients on macOS and Windows.
//!
//! It keeps files, directories, symbolic links, modes and times. It leaves out pipes and extended attributes, and reads hard
//! links as separate files.
//!
//! # Why
//! An archive comes from a container, so it may try to write through a link that it has created. That is refused. Unlike on a
//! node, no container can change the tree meanwhile, so checking each path is enough.

mod walk;
mod writer;

#[cfg(unix)]
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf, is_separator};

use super::{Ownership, at};
pub use walk::Walk;
pub use writer::TreeWriter;

/// Walks the source of a copy. A link is copied as a link, unless the path ends with a separator.
pub fn local_source(path: &Path) -> io::Result<Walk> {
    let path = std::env::current_dir()?.join(path);
    let metadata = path.symlink_metadata().map_err(at(&path))?;
    let name = path.file_name().map_or_else(|| "root".into(), PathBuf::from);
    Ok(Walk::new(path, name, metadata))
}

/// Returns a writer for the destination of a copy, and the name that the top entry gets, as cp(1) has it: a directory that
/// exists gets the copy inside, or only its contents. A path that ends with a separator must be one.
pub fn local_destination(
    path: &Path,
    takes_contents: bool,
    ownership: Ownership,
) -> io::Result<(TreeWriter, Option<PathBuf>)> {
    let path = std::env::current_dir()?.join(path);
    if path.is_dir() {
        return Ok((TreeWriter::new(path, ownership), takes_contents.then(PathBuf::new)));
    }
    let names_directory = path.to_string_lossy().ends_with(is_separator);
    match path.parent().zip(path.file_name()) {
        Some((parent, name)) if !names_directory && parent.is_dir() => {
            Ok((TreeWriter::new(parent.to_owned(), ownership), Some(name.into())))
        }
        _ => Err(at(&path)(io::Error::new(io::ErrorKind::NotFound, "there is no such directory"))),
    }
}
