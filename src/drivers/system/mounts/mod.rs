//! Reads the mounts of this machine from `/proc/self/mountinfo` (proc_pid_mountinfo(5)).
//!
//! The kernel reports mount points without symbolic links, as bytes that need not be valid text. So a path is
//! resolved before it is compared with them, and unusual file names cause no errors here.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use rustix::mount::{UnmountFlags, unmount};

use crate::files::unless_gone;

/// File in which the kernel lists the mounts.
pub const TABLE: &str = "/proc/self/mountinfo";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mount {
    /// Mounted part of the file system: `/` for all of it.
    pub root: PathBuf,
    pub point: PathBuf,
    /// Kind of its file system: `ext4`, `cgroup2`.
    pub kind: String,
    /// Options of its file system: `rw,memory`.
    pub options: String,
}

impl Mount {
    /// Returns the path in an option such as `upperdir=PATH`.
    pub fn option_path(&self, key: &str) -> Option<PathBuf> {
        let value = |option: &str| Some(path(option.strip_prefix(key)?.strip_prefix('=')?.as_bytes()));
        self.options.split(',').find_map(value)
    }
}

/// All that is mounted, in the order in which it was.
///
/// # Errors
/// The table can't be read.
pub fn all() -> io::Result<Vec<Mount>> {
    Ok(read(&std::fs::read(TABLE)?))
}

/// Points of what is mounted at a path or below it, the innermost first.
///
/// # Errors
/// The table can't be read.
pub fn within(path: &Path) -> io::Result<Vec<PathBuf>> {
    let path = resolved(path);
    let mut points: Vec<PathBuf> = all()?.into_iter().map(|mount| mount.point).collect();
    points.retain(|point| point.starts_with(&path));
    points.reverse();
    Ok(points)
}

/// Removes a directory with all in it, but nothing of what is mounted in it: that is only taken out of sight. Nothing
/// happens if there is none.
///
/// # Errors
/// It can't be removed, or it can't be said what is mounted in it.
pub fn remove_dir_all(path: &Path) -> io::Result<()> {
    if !path.exists() {
        return Ok(());
    }
    for point in within(path)? {
        match unmount(&point, UnmountFlags::DETACH) {
            // Another process has unmounted it already.
            Ok(()) | Err(Errno::INVAL | Errno::NOENT) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
    unless_gone(std::fs::remove_dir_all(path))
}

/// A path as the kernel would tell of it: as much of it as is there without symbolic links, and the rest as it is.
pub fn resolved(path: &Path) -> PathBuf {
    let there = path.ancestors().find_map(|part| Some((part, part.canonicalize().ok()?)));
    match there {
        Some((part, whole)) => match path.strip_prefix(part) {
            Ok(rest) if !rest.as_os_str().is_empty() => whole.join(rest),
            _ => whole,
        },
        None => path.to_owned(),
    }
}

/// The same file in a directory without symbolic links: what stands at its own name is replaced, not followed.
pub fn resolved_place(path: &Path) -> PathBuf {
    match (path.parent(), path.file_name()) {
        (Some(directory), Some(name)) => resolved(directory).join(name),
        _ => path.to_owned(),
    }
}

/// The table's lines; one that isn't as promised is left out.
pub fn read(table: &[u8]) -> Vec<Mount> {
    table.split(|byte| *byte == b'\n').filter_map(line).collect()
}

/// `36 35 98:0 / /sys/fs/cgroup/memory rw,relatime shared:9 - cgroup cgroup rw,memory`
fn line(line: &[u8]) -> Option<Mount> {
    let mut words = line.split(|byte| *byte == b' ').skip(3);
    let (root, point) = (path(words.next()?), path(words.next()?));
    let mut words = words.skip_while(|word| *word != b"-").skip(1);
    let text = |word: &[u8]| String::from_utf8_lossy(word).into_owned();
    let kind = text(words.next()?);
    Some(Mount { root, point, kind, options: text(words.nth(1)?) })
}

/// A space and the like are written as `\040`.
fn path(word: &[u8]) -> PathBuf {
    let mut parts = word.split(|byte| *byte == b'\\');
    let mut bytes = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let code = part.get(..3).and_then(|digits| u8::from_str_radix(str::from_utf8(digits).ok()?, 8).ok());
        bytes.extend(code);
        bytes.extend_from_slice(if code.is_some() { part.get(3..).unwrap_or_default() } else { part });
    }
    PathBuf::from(OsString::from_vec(bytes))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use rustix::mount::{MountFlags, mount, mount_bind};

    use super::*;

    #[test]
    fn a_table_is_read_with_spaces_and_with_bytes_that_are_no_text() {
        let table =
            b"36 35 98:0 / /a\\040b/c\\134d rw,relatime shared:9 master:1 - ext4 /dev/x\\040y rw,discard\n\
            nonsense\n\
            37 35 98:0 /part /\xff\xfe rw - tmpfs tmpfs rw\n";
        let found = read(table);
        let first = Mount {
            root: "/".into(),
            point: r"/a b/c\d".into(),
            kind: "ext4".to_owned(),
            options: "rw,discard".to_owned(),
        };
        assert_eq!(found[0], first);
        assert_eq!(found[1].point, PathBuf::from(OsString::from_vec(b"/\xff\xfe".to_vec())));
        assert_eq!((found.len(), found[1].root.as_path()), (2, Path::new("/part")));
        let options = r"rw,lowerdir=/l,upperdir=/a\040b/fs,workdir=/w".to_owned();
        let overlay = Mount { options, ..found[1].clone() };
        assert_eq!(overlay.option_path("upperdir"), Some("/a b/fs".into()));
        assert_eq!(overlay.option_path("upper"), None);
    }

    #[test]
    fn a_mount_is_found_by_a_path_with_links_in_it_and_by_no_other() {
        assert!(rustix::process::geteuid().is_root(), "this test mounts: it needs root");
        let dir = tempfile::tempdir().unwrap();
        let (real, link) = (dir.path().join("real"), dir.path().join("link"));
        let point = real.join(PathBuf::from(OsString::from_vec(b"in \xff".to_vec())));
        std::fs::create_dir_all(&point).unwrap();
        std::fs::create_dir(dir.path().join("real2")).unwrap();
        symlink(&real, &link).unwrap();
        mount("tmpfs", &point, "tmpfs", MountFlags::empty(), None).unwrap();
        let found =
            [within(&real), within(&link), within(&dir.path().join("real2")), within(&link.join("no"))];
        unmount(&point, UnmountFlags::empty()).unwrap();
        let found = found.map(Result::unwrap);
        let one = vec![resolved(dir.path()).join("real").join(point.file_name().unwrap())];
        assert_eq!(found, [one.clone(), one, vec![], vec![]]);
    }

    #[test]
    fn a_directory_is_removed_though_something_is_mounted_in_it_and_that_stays_as_it_is() {
        assert!(rustix::process::geteuid().is_root(), "this test mounts: it needs root");
        let dir = tempfile::tempdir().unwrap();
        let (program, state) = (dir.path().join("runc"), dir.path().join("web-2222.1"));
        let copy = state.join("runc.rLXrkl");
        std::fs::create_dir(&state).unwrap();
        std::fs::write(&program, "a program").unwrap();
        std::fs::write(&copy, "").unwrap();
        mount_bind(&program, &copy).unwrap();
        mount_bind(&program, &copy).unwrap();
        assert!(std::fs::remove_dir_all(&state).is_err(), "the kernel lets no mount point go");
        remove_dir_all(&state).unwrap();
        assert!(!state.exists());
        assert_eq!(std::fs::read_to_string(&program).unwrap(), "a program");
        remove_dir_all(&state).unwrap();
    }

    #[test]
    fn of_a_path_that_is_not_there_the_part_that_is_there_is_resolved() {
        let dir = tempfile::tempdir().unwrap();
        let real = resolved(dir.path());
        symlink(dir.path(), real.join("link")).unwrap();
        assert_eq!(resolved(&real.join("link/not/yet")), real.join("not/yet"));
        assert_eq!(resolved(&real.join("link")), real);
        assert_eq!(resolved_place(&real.join("link/link")), real.join("link"));
        assert_eq!(resolved(Path::new("/")), Path::new("/"));
    }
}
