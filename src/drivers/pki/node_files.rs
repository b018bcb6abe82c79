//! Reads the files with a node's keys. A key that another user could have read protects nothing, so it is refused.

use std::fs;
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use thiserror::Error;

use crate::identity::IdentityError;

/// Path of the cluster key in a node's directory.
pub const CLUSTER_KEY: &str = "keys/cluster.key";

/// Error of using the node's directory.
#[derive(Debug, Error)]
pub enum NodeDirectoryError {
    /// A file or directory can't be read or written.
    #[error("failed to {what} {path}")]
    Io { what: &'static str, path: PathBuf, source: io::Error },
    /// Another daemon runs in this directory.
    #[error("another mill daemon uses {path}")]
    Locked { path: PathBuf },
    /// A key that others than its owner can read.
    #[error("{path} can be read by others (mode {mode:o}): treat the key as compromised")]
    Exposed {
        /// The key's file.
        path: PathBuf,
        mode: u32,
    },
    /// Key file that another user may read and change.
    #[error("{path} belongs to user {owner}, not to the one that runs mill: treat the key as compromised")]
    Foreign {
        /// The key's file.
        path: PathBuf,
        /// Its owner's number.
        owner: u32,
    },
    /// A key or a certificate that a member has isn't there: only part of its directory was copied or restored, say.
    #[error("{path} is missing: the node can't run without it")]
    Missing { path: PathBuf },
    /// `node.kdl` isn't what Mill wrote.
    #[error("failed to read {path}")]
    Identity { path: PathBuf, source: IdentityError },
}

/// Reads a key if no other user could have read it.
///
/// # Errors
/// The file is missing, can be read by others, or belongs to another user.
pub(crate) fn read_secret(path: &Path) -> Result<String, NodeDirectoryError> {
    let mut file = fs::File::open(path).map_err(|error| unread(error, path))?;
    // Of the file that was opened, not of what has its name a moment later.
    let about = file.metadata().map_err(io_error("read", path))?;
    let mode = about.mode() & 0o777;
    if mode & 0o077 != 0 {
        return Err(NodeDirectoryError::Exposed { path: path.to_owned(), mode });
    }
    if about.uid() != rustix::process::geteuid().as_raw() {
        return Err(NodeDirectoryError::Foreign { path: path.to_owned(), owner: about.uid() });
    }
    let mut text = String::new();
    file.read_to_string(&mut text).map_err(io_error("read", path))?;
    Ok(text)
}

pub(crate) fn unread(error: io::Error, path: &Path) -> NodeDirectoryError {
    match error.kind() {
        io::ErrorKind::NotFound => NodeDirectoryError::Missing { path: path.to_owned() },
        _ => io_error("read", path)(error),
    }
}

pub(crate) fn io_error<'a>(
    what: &'static str,
    path: &'a Path,
) -> impl FnOnce(io::Error) -> NodeDirectoryError + 'a {
    move |source| NodeDirectoryError::Io { what, path: path.to_owned(), source }
}
