//! Freezes and thaws the processes of a cgroup (the kernel's cgroup-v1/freezer-subsystem.rst and cgroup-v2.rst).
//!
//! containerd's own pause isn't used. If its caller dies at the wrong moment, it takes the frozen task for one that runs, and
//! refuses to resume it.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::io::Write as _;
use std::sync::{Arc, OnceLock};

use mill_model::ContainerName;

use super::{CgroupError, Cgroups, below, children, read};

/// Finds and ends the pauses of the containers below a parent cgroup.
pub trait Freezer: Debug + Send + Sync {
    /// Lists the containers that are frozen, or are being frozen.
    fn paused(&self, parent: &str) -> Result<BTreeSet<ContainerName>, CgroupError>;

    fn thaw(&self, parent: &str, name: &ContainerName) -> Result<(), CgroupError>;
}

/// The kernel's freezer.
#[derive(Debug, Default)]
pub struct CgroupFreezer(OnceLock<Cgroups>);

impl CgroupFreezer {
    /// The mount table has a line for each container, so it is read only once.
    fn cgroups(&self, parent: &str) -> Result<Cgroups, CgroupError> {
        let known = match self.0.get() {
            Some(known) => known,
            None => Cgroups::detect(parent).map(|found| self.0.get_or_init(|| found))?,
        };
        Ok(Cgroups { parent: format!("/{}", parent.trim_matches('/')), ..known.clone() })
    }
}

impl Freezer for CgroupFreezer {
    fn paused(&self, parent: &str) -> Result<BTreeSet<ContainerName>, CgroupError> {
        let cgroups = self.cgroups(parent)?;
        let file = if cgroups.has_own_freezer() { "freezer.self_freezing" } else { "cgroup.freeze" };
        let parent = below(cgroups.root("freezer")?, &cgroups.parent);

        let mut paused = BTreeSet::new();
        for name in children(&parent)? {
            match read(&parent.join(&name).join(file)) {
                Ok(flag) if flag.trim() == "1" => paused.extend(name.parse::<ContainerName>()),
                Err(error) if !error.is_not_found() => return Err(error),
                _ => {}
            }
        }
        Ok(paused)
    }

    fn thaw(&self, parent: &str, name: &ContainerName) -> Result<(), CgroupError> {
        self.cgroups(parent)?.set_frozen(&name.to_string(), false)
    }
}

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

    /// Returns true for cgroup v1, where a frozen thread can't even end.
    pub fn has_own_freezer(&self) -> bool {
        self.controllers.contains_key("freezer")
    }
}
