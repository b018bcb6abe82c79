//! Small files that are replaced whole, and what it takes to work with files beside everything else.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use rustix::io::Errno;

pub use measurement::{Measurement, tree_bytes};
pub use mill_local::files::off_thread;
pub use mill_local::files::{has_reflinks, remove, sync, unless_gone};
pub use named_locks::NamedLocks;

mod measurement;
mod named_locks;

/// Permission bits of a directory with users' data.
const PRIVATE_DIRECTORY: u32 = 0o700;

/// Writes a file for its owner alone: a crash, of the machine too, leaves the old one or the new one. One at a time for
/// each path: what is written lies beside it meanwhile, under the extension `new`.
pub fn replace(path: &Path, parts: &[&[u8]]) -> io::Result<()> {
    let is_first = !path.exists();
    let new = path.with_extension("new");
    let mut file = OpenOptions::new().create(true).write(true).truncate(true).mode(0o600).open(&new)?;
    for part in parts {
        file.write_all(part)?;
    }
    file.sync_data()?;
    fs::rename(&new, path)?;
    // The first file survives a crash only if its directory does, and the directory only if its parent is synced. The
    // process that created them may not have synced them.
    let directories = path.ancestors().skip(1).take(if is_first { 3 } else { 1 });
    directories.filter(|directory| !directory.as_os_str().is_empty()).try_for_each(sync)
}

/// Makes a directory that only its owner can enter, with its parents. One that exists is closed to others: earlier
/// versions left some to the umask.
pub fn create_private_directory(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(PRIVATE_DIRECTORY).create(path)?;
    close_to_others(path)
}

/// The same beside the daemon's socket, whose directory others may enter: they are told there who may use the daemon.
pub fn create_private_state(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    create_private_directory(path)
}

/// Takes a directory's permissions from everybody but its owner.
pub fn close_to_others(directory: &Path) -> io::Result<()> {
    let mode = fs::metadata(directory)?.permissions().mode();
    match mode & 0o077 {
        0 => Ok(()),
        _ => fs::set_permissions(directory, fs::Permissions::from_mode(PRIVATE_DIRECTORY)),
    }
}

/// Returns the disk space that a file takes, without its holes (stat(2) counts in 512 bytes).
pub fn disk_bytes(file: &fs::Metadata) -> u64 {
    file.blocks().saturating_mul(512)
}

/// Returns true if an error of reading a file is permanent: a block or its file system is bad, or the path isn't a
/// file.
pub fn is_damage(error: &io::Error) -> bool {
    let bad = [Errno::IO, Errno::UCLEAN, Errno::BADMSG, Errno::ISDIR, Errno::NOTDIR];
    Errno::from_io_error(error).is_some_and(|errno| bad.contains(&errno))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_replaced_whole_for_its_owner_alone_also_after_a_crash() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state.kdl");
        for text in ["one", "two"] {
            fs::write(dir.path().join("state.new"), "left by a crash, and longer").unwrap();
            replace(&path, &[text.as_bytes(), b"!"]).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), format!("{text}!"));
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        }
        remove(&path).unwrap();
        replace(&path, &[b"secret"]).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        remove(&path).unwrap();
        remove(&path).unwrap();
    }

    #[test]
    fn a_private_directory_is_its_owners_alone_also_if_it_was_open() {
        let dir = tempfile::tempdir().unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        let (new, open) = (dir.path().join("a/new"), dir.path().join("open"));
        fs::create_dir(&open).unwrap();
        fs::set_permissions(&open, fs::Permissions::from_mode(0o755)).unwrap();
        for path in [&new, &open] {
            create_private_directory(path).unwrap();
            assert_eq!(mode(path), 0o700, "{}", path.display());
        }
        assert_eq!(mode(&dir.path().join("a")), 0o700);
    }

    #[test]
    fn bad_blocks_are_damage_and_a_busy_machine_is_not() {
        for errno in [5, 117, 74, 21, 20] {
            assert!(is_damage(&io::Error::from_raw_os_error(errno)), "{errno}");
        }
        for errno in [4, 13, 24] {
            assert!(!is_damage(&io::Error::from_raw_os_error(errno)), "{errno}");
        }
        assert!(!is_damage(&io::ErrorKind::Interrupted.into()));
    }
}
