//! Replaces and removes single files, and runs blocking work off the runtime.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use tokio::sync::oneshot;

/// Replaces a file in a user's directory. A failure leaves the old file, and no other file is touched.
pub fn write_atomically(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut builder = tempfile::Builder::new();
    builder.prefix(".mill-");
    #[cfg(unix)]
    builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(mode));
    // There a file inherits the permissions of its directory.
    #[cfg(windows)]
    let _ = mode;
    let mut draft = builder.tempfile_in(directory)?;
    draft.as_file_mut().write_all(content)?;
    draft.as_file().sync_data()?;
    draft.persist(path)?;
    sync(directory)
}

/// Flushes a directory's entries to disk.
pub fn sync(directory: &Path) -> io::Result<()> {
    // Windows can't sync a directory.
    if cfg!(windows) { Ok(()) } else { File::open(directory)?.sync_all() }
}

/// Resolves the symbolic links of a path. On Windows the result is `C:\a`, since `\\?\C:\a` equals no path that users write.
///
/// # Errors
/// The path doesn't exist.
pub fn canonicalize(path: &Path) -> io::Result<PathBuf> {
    let resolved = path.canonicalize()?;
    let plain = resolved.to_str().and_then(|text| text.strip_prefix(r"\\?\")).map(PathBuf::from);
    Ok(plain.filter(|plain| plain.is_absolute()).unwrap_or(resolved))
}

/// Removes a file. None there is as good.
pub fn remove(path: &Path) -> io::Result<()> {
    unless_gone(fs::remove_file(path))
}

/// "There is none" is as good as removed.
pub fn unless_gone(removed: io::Result<()>) -> io::Result<()> {
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Returns true if files in this directory can share blocks, as on XFS and Btrfs.
#[cfg(target_os = "linux")]
pub fn has_reflinks(directory: &Path) -> bool {
    let empty = || tempfile::tempfile_in(directory).ok();
    empty().zip(empty()).is_some_and(|(clone, source)| rustix::fs::ioctl_ficlone(clone, source).is_ok())
}

/// Runs blocking work on another thread, such as an fsync, which can take a second. A panic of the work is resumed here.
///
/// # Errors
/// `Interrupted`: the process ends before the work is done.
pub async fn off_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    let (sender, result) = oneshot::channel();
    run_blocking(Box::new(move || drop(sender.send(work())))).await?;
    result.await.map_err(|dropped| io::Error::new(io::ErrorKind::Interrupted, dropped))
}

/// The part of [`off_thread`] that isn't generic, so that tokio's task code is compiled once for all callers.
async fn run_blocking(work: Box<dyn FnOnce() + Send>) -> io::Result<()> {
    match tokio::task::spawn_blocking(work).await {
        Ok(()) => Ok(()),
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // Only a runtime that shuts down cancels such work.
            Err(cancelled) => Err(io::Error::new(io::ErrorKind::Interrupted, cancelled)),
        },
    }
}

/// Writes a whole tree to its disk, with all else on that file system.
///
/// # Errors
/// The disk's.
pub fn sync_tree(directory: &Path) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::fs::syncfs(File::open(directory)?)?;
    sync(directory)
}
