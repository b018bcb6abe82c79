//! Lends the node's busybox to a container that has no tools.
//!
//! # Why
//! - **A copy in the container's `/dev`.** That is a memory file system in every container, also in one with a read-only root, and
//!   nothing can be mounted into a container that runs without entering its namespace.
//! - **By descriptors.** The container may change these directories at any time, so no link in them is followed.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use mill_init::program_file::interpreter;
use rustix::fs::{AtFlags, Mode, OFlags, fchmod, mkdirat, openat, symlinkat, unlinkat};

use crate::containers::ContainerError;

/// Places of busybox on a node. The first is for a build beside a distribution's dynamically linked one, and the last
/// for the copy that an installation over SSH makes.
const PLACES: [&str; 6] = [
    "/usr/local/bin/busybox",
    "/usr/bin/busybox",
    "/bin/busybox",
    "/usr/sbin/busybox",
    "/bin/busybox.static",
    "/usr/lib/mill/busybox",
];
const PROGRAM: &str = "busybox";
/// The directory in the container that has Mill's first process.
const PARENT: [&str; 2] = ["dev", "mill"];

/// A directory of tools in a container. It is removed with this value.
pub(super) struct Tools {
    parent: OwnedFd,
    directory: OwnedFd,
    name: String,
    applets: Vec<String>,
}

impl Tools {
    /// Writes the tools into the container with this root. It blocks.
    pub(super) fn lend(root: File, id: &str) -> Result<Self, ContainerError> {
        let is_static = |bytes: &Vec<u8>| matches!(interpreter(bytes), Ok(None));
        let read =
            |place: &'static str| Some((Path::new(place), std::fs::read(place).ok().filter(is_static)?));
        let (place, program) = PLACES.into_iter().find_map(read).ok_or(ContainerError::NoTools)?;
        Self::write(root, format!("tools-{id}"), place, &program)
            .map_err(|it| ContainerError::Tools(Arc::new(it)))
    }

    fn write(root: File, name: String, place: &Path, program: &[u8]) -> io::Result<Self> {
        let listed = Command::new(place).arg("--list").output()?.stdout;
        let applets = String::from_utf8_lossy(&listed);
        let applets =
            applets.lines().filter(|it| *it != PROGRAM && !it.contains('/')).map(str::to_owned).collect();
        let parent = PARENT.into_iter().try_fold(OwnedFd::from(root), |parent, name| enter(&parent, name))?;
        let for_all = Mode::from_raw_mode(0o755);
        mkdirat(&parent, &name, for_all)?;
        let tools = Self { directory: enter(&parent, &name)?, parent, name, applets };
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let mut file = File::from(openat(&tools.directory, PROGRAM, flags, for_all)?);
        file.write_all(program)?;
        fchmod(&file, for_all)?;
        fchmod(&tools.directory, for_all)?;
        tools.applets.iter().try_for_each(|applet| symlinkat(PROGRAM, &tools.directory, applet))?;
        Ok(tools)
    }

    /// Adds the tools to the end of a program's `PATH`.
    pub(super) fn add_to(&self, env: &mut [Vec<u8>]) {
        for path in env.iter_mut().filter(|variable| variable.starts_with(b"PATH=")) {
            path.extend_from_slice(format!(":/{}/{}", PARENT.join("/"), self.name).as_bytes());
        }
    }
}

fn enter(parent: &OwnedFd, name: &str) -> io::Result<OwnedFd> {
    Ok(openat(parent, name, OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?)
}

impl Drop for Tools {
    fn drop(&mut self) {
        // Anything that stays ends with the container.
        for name in self.applets.iter().map(String::as_str).chain([PROGRAM]) {
            let _ = unlinkat(&self.directory, name, AtFlags::empty());
        }
        let _ = unlinkat(&self.parent, &self.name, AtFlags::REMOVEDIR);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tools_run_and_go_and_follow_no_link_of_the_container() {
        let dir = tempfile::tempdir().unwrap();
        let (root, outside) = (dir.path().join("root"), dir.path().join("outside"));
        let lend = || Tools::lend(File::open(&root).unwrap(), "1");
        let entries = |path: &Path| std::fs::read_dir(path).unwrap().count();
        std::fs::create_dir_all(root.join("dev/mill")).unwrap();
        let tools = lend().unwrap();
        let said = Command::new(root.join("dev/mill/tools-1/echo")).arg("hello").output().unwrap();
        assert_eq!(said.stdout, b"hello\n");
        drop(tools);
        assert_eq!(entries(&root.join("dev/mill")), 0);

        std::fs::rename(root.join("dev/mill"), &outside).unwrap();
        std::os::unix::fs::symlink(&outside, root.join("dev/mill")).unwrap();
        assert!(matches!(lend(), Err(ContainerError::Tools(_))));
        assert_eq!(entries(&outside), 0);
    }
}
