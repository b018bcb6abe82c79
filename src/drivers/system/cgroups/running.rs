//! Lists running containers without containerd, which the data plane doesn't depend on.

use std::collections::BTreeSet;
use std::path::Path;

use mill_model::ContainerName;

use super::{CgroupError, Cgroups, below, children, read};

impl Cgroups {
    /// Returns the containers whose cgroup has a process.
    ///
    /// # Errors
    /// A cgroup can't be read.
    pub fn running(&self) -> Result<BTreeSet<ContainerName>, CgroupError> {
        let parent = below(self.root("memory")?, &self.parent);
        let mut running = BTreeSet::new();
        for name in children(&parent)? {
            if let Ok(container) = name.parse()
                && has_process(&parent.join(name))?
            {
                running.insert(container);
            }
        }
        Ok(running)
    }
}

/// Includes nested cgroups: systemd in a container moves itself into one.
fn has_process(cgroup: &Path) -> Result<bool, CgroupError> {
    match read(&cgroup.join("cgroup.procs")) {
        Ok(pids) if pids.is_empty() => {}
        Ok(_) => return Ok(true),
        Err(error) if error.is_not_found() => return Ok(false),
        Err(error) => return Err(error),
    }
    for child in children(cgroup)? {
        if has_process(&cgroup.join(child))? {
            return Ok(true);
        }
    }
    Ok(false)
}
