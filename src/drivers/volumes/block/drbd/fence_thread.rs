//! Finds the kernel threads that DRBD starts when a primary's connection ends.
//!
//! # Why
//! Removing a resource doesn't wait for its thread. If that first runs after the removal, it follows a null pointer and crashes the
//! kernel (`conn_try_outdate_peer` in drivers/block/drbd/drbd_nl.c, and `remember_old_state` in drbd_state.c). It passes that code
//! before it first sleeps, so a thread that waits for a disk is harmless.

use std::io;
use std::path::Path;

/// The threads of all resources have this name.
const NAME: &str = "drbd_async_h";

/// The parent of all kernel threads. A container's process can take any name, but not this parent.
const KTHREADD: &str = "2";

/// Returns true if such a thread runs, or waits for a CPU. `proc` is the mount point of procfs.
pub(super) fn is_runnable(proc: &Path) -> io::Result<bool> {
    for entry in std::fs::read_dir(proc)? {
        let process = entry?.path();
        // Not every entry is a process, and a process may have ended meanwhile.
        let read = |file| std::fs::read_to_string(process.join(file)).unwrap_or_default();
        // Unlike `comm`, the `stat` of another process can wait for that process.
        if read("comm").trim_end() == NAME && is_runnable_kernel_thread(&read("stat")) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// `stat` begins with `PID (NAME) STATE PARENT` (`man proc_pid_stat`).
fn is_runnable_kernel_thread(stat: &str) -> bool {
    stat.rsplit_once(") ").is_some_and(|(_, fields)| fields.split(' ').take(2).eq(["R", KTHREADD]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_runnable_kernel_thread_of_drbd_delays_a_removal() {
        let proc = tempfile::tempdir().unwrap();
        let add = |pid: u32, name: &str, state: &str, parent: u32| {
            let process = proc.path().join(pid.to_string());
            std::fs::create_dir(&process).unwrap();
            std::fs::write(process.join("comm"), format!("{name}\n")).unwrap();
            std::fs::write(process.join("stat"), format!("{pid} ({name}) {state} {parent} 0 0\n")).unwrap();
        };
        std::fs::write(proc.path().join("uptime"), "").unwrap();
        add(10, "drbd_async_h", "D", 2);
        add(11, "drbd_async_h", "R", 2345);
        add(12, "drbd_w_mill-39d", "R", 2);
        assert!(!is_runnable(proc.path()).unwrap());

        add(13, "drbd_async_h", "R", 2);
        assert!(is_runnable(proc.path()).unwrap());
    }
}
