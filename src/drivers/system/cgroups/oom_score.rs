//! Makes the kernel end the container that is furthest over its reservation when the node runs out of memory.
//!
//! The kernel kills the process with the most points: its memory, plus `oom_score_adj` thousandths of all memory
//! (`oom_badness` in Linux's `mm/oom_kill.c`). A container's score takes its reservation off these points, and adds half of all
//! memory, so that containers go before the node's own programs. Only previews have the highest score, so they go first.
//!
//! # Why
//! The kernel compares processes, not containers. Fifty workers of 100 MB would outlive a neighbour of 200 MB. So the memory of a
//! container's other processes is added to the score whenever its use has changed by a hundredth of the node's memory.

use std::path::Path;

use mill_model::Bytes;
use rustix::io::Errno;
use rustix::thread::{CapabilitySet, capabilities};

use super::{CgroupError, Cgroups, Hierarchy, below, key, number, read};

/// The score of a container that reserves nothing.
const BASE: i64 = 500;
/// The highest score, and the unit of all (`proc_pid_oom_score_adj`(5)).
const WHOLE: i64 = 1000;

/// Converts memory to scores.
#[derive(Debug, Clone, Copy)]
pub struct OomScale {
    /// The memory that can run out, swap included.
    total: u64,
    /// The lowest score that this process may give. Those below 0 need `CAP_SYS_RESOURCE`.
    lowest: i64,
}

impl OomScale {
    pub const PREVIEW: i64 = WHOLE;

    pub fn of(cgroups: &Cgroups) -> Self {
        let info = rustix::system::sysinfo();
        let machine = info.totalram.saturating_add(info.totalswap).saturating_mul(info.mem_unit.into());
        // A group above the containers' may have less: the node may itself be a container.
        let parent = cgroups.root("memory").map(|root| below(root, cgroups.parent())).unwrap_or_default();
        let bounds =
            parent.ancestors().filter_map(|group| number(&group.join(Files::of(cgroups).ceiling)).ok());
        let may_lower =
            capabilities(None).is_ok_and(|own| own.effective.contains(CapabilitySet::SYS_RESOURCE));
        Self { total: bounds.fold(machine, u64::min), lowest: if may_lower { BASE - WHOLE } else { 0 } }
    }

    /// The score of a container whose processes, all but the largest, use `others`.
    pub fn score(self, reserved: Bytes, others: Bytes) -> i64 {
        let share = |size: Bytes| (i128::from(size.0) * i128::from(WHOLE)) / i128::from(self.total.max(1));
        let over = i64::try_from(share(others) - share(reserved)).unwrap_or_default();
        BASE.saturating_add(over).clamp(self.lowest, Self::PREVIEW - 1)
    }

    /// Returns true if a container's use has changed by enough to score it again.
    pub(super) fn is_step(self, from: Bytes, to: Bytes) -> bool {
        from.0.abs_diff(to.0) >= self.total / 100
    }

    /// Gives the processes of a container the score of all of them together.
    pub(super) fn rescore(self, cgroups: &Cgroups, name: &str) -> Result<(), CgroupError> {
        let (files, file) = (Files::of(cgroups), |file| cgroups.file("memory", name, file));
        let listed = read(&file("cgroup.procs")?)?;
        let processes = || listed.lines().map(|pid| Path::new("/proc").join(pid));
        let mut scores = processes().filter_map(|process| read(&process.join("oom_score_adj")).ok());
        if scores.all(|score| score.trim().parse() == Ok(Self::PREVIEW)) {
            return Ok(());
        }

        // The page cache is given back before anything is killed.
        let stat = file("memory.stat")?;
        let used = key(&stat, files.anonymous)?.saturating_add(key(&stat, files.shared).unwrap_or_default());
        let largest = processes().filter_map(|process| resident(&process)).max().unwrap_or_default();
        // A container of an earlier version has a ceiling alone, and has reserved that.
        let reserved =
            [files.reservation, files.ceiling].into_iter().filter_map(|name| number(&file(name).ok()?).ok());
        let reserved = reserved.filter(|bytes| *bytes > 0).min().unwrap_or_default();
        let score = self.score(Bytes(reserved), Bytes(used.saturating_sub(largest))).to_string();
        processes().try_for_each(|process| write_score(&process, &score))
    }
}

/// Sets the score of a process, unless the process has ended.
fn write_score(process: &Path, score: &str) -> Result<(), CgroupError> {
    let path = process.join("oom_score_adj");
    match std::fs::write(&path, score) {
        Err(error) if !matches!(Errno::from_io_error(&error), Some(Errno::NOENT | Errno::SRCH)) => {
            Err(CgroupError::Write { path, source: error.into() })
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Names of files and keys in one layout of hierarchies.
struct Files {
    ceiling: &'static str,
    reservation: &'static str,
    anonymous: &'static str,
    shared: &'static str,
}

impl Files {
    fn of(cgroups: &Cgroups) -> Self {
        match cgroups.hierarchy() {
            Hierarchy::V2 => {
                Self { ceiling: "memory.max", reservation: "memory.low", anonymous: "anon", shared: "shmem" }
            }
            Hierarchy::V1 | Hierarchy::Hybrid => Self {
                ceiling: "memory.limit_in_bytes",
                reservation: "memory.soft_limit_in_bytes",
                anonymous: "total_rss",
                shared: "total_shmem",
            },
        }
    }
}

/// Bytes of a process that are in memory (`proc_pid_statm`(5)).
fn resident(process: &Path) -> Option<u64> {
    let pages: u64 = read(&process.join("statm")).ok()?.split(' ').nth(1)?.parse().ok()?;
    Some(pages.saturating_mul(u64::try_from(rustix::param::page_size()).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_furthest_over_its_reservation_has_the_most_points() {
        let scale = OomScale { total: 1000 << 20, lowest: BASE - WHOLE };
        // In MiB, which are thousandths here.
        let points = |reserved: u64, largest: i64, others: u64| {
            largest + scale.score(Bytes(reserved << 20), Bytes(others << 20))
        };
        assert!(
            points(700, 650, 0) < points(16, 40, 0),
            "a database within its reservation, and a small program"
        );
        assert!(points(16, 200, 0) < points(16, 10, 290), "one process, and thirty");
        assert_eq!(points(100, 150, 0), points(16, 66, 0));
        assert_eq!(OomScale { lowest: 0, ..scale }.score(Bytes(700 << 20), Bytes(0)), 0);
    }

    #[test]
    fn refused_score_is_an_error_and_an_ended_process_is_none() {
        let refused = write_score(Path::new("/proc/self"), "1001");
        assert!(matches!(refused, Err(CgroupError::Write { .. })), "{refused:?}");
        write_score(Path::new("/proc/0"), "500").unwrap();
    }
}
