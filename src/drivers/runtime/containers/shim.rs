//! Shims: the processes that containerd puts between itself and each container, known by how they were called.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use mill_drivers_system::mounts::resolved;
use mill_drivers_system::process::signal_if;
use mill_model::ContainerName;
use rustix::process::Signal;

use crate::containerd::NAMESPACE;

/// File name of the shim program.
pub const PROGRAM: &str = mill_init::format::SHIM_PROGRAM;

/// The shim of one of Mill's containers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shim {
    pub pid: u32,
    pub container: ContainerName,
    /// The socket of its containerd, as that one's own settings say: `/var/run/…`, where others say `/run/…`.
    address: PathBuf,
}

impl Shim {
    /// All that run.
    pub fn all(proc: &Path) -> impl Iterator<Item = Self> {
        let entries = fs::read_dir(proc).into_iter().flatten().flatten();
        let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
        pids.filter_map(|pid| Self::at(proc, pid))
    }

    /// The one that this process is, if it is one.
    pub fn at(proc: &Path, pid: u32) -> Option<Self> {
        let line = fs::read(proc.join(pid.to_string()).join("cmdline")).ok()?;
        let words: Vec<_> = line.split(|byte| *byte == 0).map(String::from_utf8_lossy).collect();
        let value = |option: &str| words.iter().skip_while(|word| **word != option).nth(1);
        if !words.first()?.ends_with(PROGRAM) || value("-namespace")? != NAMESPACE {
            return None;
        }
        let address = PathBuf::from(&**value("-address")?);
        Some(Self { pid, container: value("-id")?.parse().ok()?, address })
    }

    /// Returns true if the shim's containerd listens on this socket.
    pub fn is_of(&self, proc: &Path, socket: &Path) -> bool {
        let by_name = || self.address == socket || resolved(&self.address) == resolved(socket);
        self.shares(proc, socket).unwrap_or_else(by_name)
    }

    /// Returns true if the shim sees the same socket at its address. `None` if that can't be determined any more.
    /// Shims of other mount namespaces are visible from here, and their containerd may have a socket of the same
    /// name.
    pub(crate) fn shares(&self, proc: &Path, socket: &Path) -> Option<bool> {
        let theirs = proc.join(self.pid.to_string()).join("root").join(self.address.strip_prefix("/").ok()?);
        let file = |path: &Path| fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
        Some(file(&theirs)? == file(socket)?)
    }

    /// Kills it, if that process still is it.
    pub fn kill(&self, proc: &Path) {
        signal_if(self.pid, Signal::KILL, || Self::at(proc, self.pid).as_ref() == Some(self));
    }
}
