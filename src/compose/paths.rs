//! Computes with paths without asking the disk.
//!
//! On Windows, a path with a drive is local, and one that begins with `/` is a node's or a container's. As text, all of them have
//! `/` between their names, so that a project is the same from every system.

use std::path::{Component, MAIN_SEPARATOR, Path, PathBuf};

/// Returns `path` as an absolute one without `.` and `..`. A relative one begins in `directory`.
pub(crate) fn absolute(path: impl AsRef<Path>, directory: &Path) -> PathBuf {
    let path = path.as_ref();
    // On Windows, `join` would put the directory's drive before `/srv`.
    let whole = if path.has_root() { path.to_owned() } else { directory.join(path) };
    let mut clean = PathBuf::new();
    for component in whole.components() {
        match component {
            Component::ParentDir => _ = clean.pop(),
            Component::CurDir => {}
            other => clean.push(other),
        }
    }
    clean
}

/// Returns the way from `directory` to `path`. Both are absolute.
pub(crate) fn relative(path: &Path, directory: &Path) -> PathBuf {
    let shared = path.components().zip(directory.components()).take_while(|(a, b)| a == b).count();
    // No way leads to another drive.
    if shared == 0 {
        return path.to_owned();
    }
    let up = directory.components().skip(shared).map(|_| Component::ParentDir);
    let way: PathBuf = up.chain(path.components().skip(shared)).collect();
    if way.as_os_str().is_empty() { PathBuf::from(".") } else { way }
}

pub(crate) fn to_text(path: &Path) -> String {
    path.to_string_lossy().replace(MAIN_SEPARATOR, "/")
}

/// The directory that holds a file.
pub(crate) fn parent(path: &Path) -> PathBuf {
    path.parent().unwrap_or(path).to_owned()
}

/// Returns true for the address of a repository or registry.
pub(crate) fn is_remote(path: &str) -> bool {
    path.contains("://") || path.starts_with("git@") || path.starts_with("github.com/")
}
