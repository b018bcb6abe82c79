//! Makes the containers' memory reservations effective on cgroup v2.
//!
//! # Why
//! A group's `memory.low` counts only as far as its parent's covers it (Linux's `cgroup-v2.rst`). The parent gets the sum, and not
//! `max`: with `memory_recursiveprot`, which systemd sets, any surplus would protect memory that no container has reserved.

use std::sync::{Arc, Mutex, PoisonError};

use super::{CgroupError, Cgroups, Hierarchy, children, number};

const PROTECTED: &str = "memory.low";

/// Keeps an older sum from replacing a newer one.
static WRITING: Mutex<()> = Mutex::new(());

impl Cgroups {
    /// Protects as much of the parent's memory as its containers have reserved.
    pub fn protect_reservations(&self) -> Result<(), CgroupError> {
        let Some(parent) = self.unified_parent() else { return Ok(()) };
        let path = parent.join(PROTECTED);
        if self.hierarchy() != Hierarchy::V2 || !path.exists() {
            return Ok(());
        }

        let _writing = WRITING.lock().unwrap_or_else(PoisonError::into_inner);
        // A container may end meanwhile.
        let reservations =
            children(&parent)?.into_iter().filter_map(|name| number(&parent.join(name).join(PROTECTED)).ok());
        let sum = reservations.fold(0, u64::saturating_add);
        std::fs::write(&path, sum.to_string())
            .map_err(|source| CgroupError::Write { path, source: Arc::new(source) })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn parent_gets_the_sum_of_the_reservations() {
        let root = tempfile::tempdir().unwrap();
        for (group, bytes) in [("mill", "0\n"), ("mill/web", "100\n"), ("mill/db", "20\n")] {
            fs::create_dir(root.path().join(group)).unwrap();
            fs::write(root.path().join(group).join(PROTECTED), bytes).unwrap();
        }
        let cgroups = Cgroups {
            controllers: [].into(),
            unified: Some(root.path().to_owned()),
            parent: "/mill".to_owned(),
        };
        cgroups.protect_reservations().unwrap();
        assert_eq!(number(&root.path().join("mill/memory.low")).unwrap(), 120);
    }
}
