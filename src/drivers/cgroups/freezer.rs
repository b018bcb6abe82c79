//! Freezes and thaws the processes of a cgroup (the kernel's cgroup-v1/freezer-subsystem.rst and cgroup-v2.rst).
//!
//! containerd's own pause isn't used. If its caller dies at the wrong moment, it takes the frozen task for one that runs, and
//! refuses to resume it.

use std::io::Write as _;
use std::sync::Arc;

use super::{CgroupError, Cgroups, read};

impl Cgroups {
    /// Orders the change. Processes freeze one by one, each when it leaves the kernel.
    pub fn set_frozen(&self, name: &str, is_frozen: bool) -> Result<(), CgroupError> {
        let (file, text) = match self.has_own_freezer() {
            true => ("freezer.state", if is_frozen { "FROZEN" } else { "THAWED" }),
            false => ("cgroup.freeze", if is_frozen { "1" } else { "0" }),
        };
        let path = self.file("freezer", name, file)?;
        let written = std::fs::OpenOptions::new()
            .write(true)
            .open(&path)
            .and_then(|mut file| file.write_all(text.as_bytes()));
        written.map_err(|source| CgroupError::Write { path, source: Arc::new(source) })
    }

    /// Returns true if all processes are frozen.
    pub fn is_frozen(&self, name: &str) -> Result<bool, CgroupError> {
        let (file, line) =
            if self.has_own_freezer() { ("freezer.state", "FROZEN") } else { ("cgroup.events", "frozen 1") };
        Ok(read(&self.file("freezer", name, file)?)?.lines().any(|found| found == line))
    }

    fn has_own_freezer(&self) -> bool {
        self.controllers.contains_key("freezer")
    }
}
