//! Kills the containers that have a file system mounted.
//!
//! # Why
//! The kernel's tables are asked, not Mill's records or containerd. A container that waits for a frozen device can't be stopped in
//! the usual way, and one that is missed would be told that its lost writes are done.

use std::collections::BTreeSet;
use std::{fs, io};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};

/// Sends SIGKILL to each process of the containers below `cgroup_parent` that have the device `MAJOR:MINOR` mounted. It doesn't
/// wait: such a process never runs its own code again.
pub(super) fn kill(cgroup_parent: &str, device: &str) -> io::Result<()> {
    let prefix = format!("{}/", cgroup_parent.trim_end_matches('/'));
    let mut containers = BTreeSet::new();
    let mut killed = BTreeSet::new();
    // A process may fork before it gets the signal.
    loop {
        let mut processes = vec![];
        for entry in fs::read_dir("/proc")? {
            let Some(pid) = entry?.file_name().to_str().and_then(|name| name.parse::<i32>().ok()) else {
                continue;
            };
            let Some(container) = container_of(&read(pid, "cgroup")?, &prefix) else { continue };
            if has_mounted(&read(pid, "mountinfo")?, device) {
                containers.insert(container.clone());
            }
            processes.push((pid, container));
        }

        processes.retain(|(pid, container)| containers.contains(container) && killed.insert(*pid));
        if processes.is_empty() {
            return Ok(());
        }
        for pid in processes.into_iter().filter_map(|(pid, _)| Pid::from_raw(pid)) {
            match kill_process(pid, Signal::KILL) {
                Ok(()) | Err(Errno::SRCH) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
}

/// Returns no text for a process that is ending.
fn read(pid: i32, file: &str) -> io::Result<String> {
    match fs::read(format!("/proc/{pid}/{file}")) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESRCH | libc::EINVAL)) => {
            Ok(String::new())
        }
        Err(error) => Err(error),
    }
}

/// Each line is `NUMBER:CONTROLLERS:PATH` (cgroups(7)).
fn container_of(cgroups: &str, prefix: &str) -> Option<String> {
    let below = cgroups.lines().find_map(|line| line.splitn(3, ':').nth(2)?.strip_prefix(prefix))?;
    below.split('/').next().map(str::to_owned)
}

/// The third field of each line is the device (proc_pid_mountinfo(5)).
fn has_mounted(mounts: &str, device: &str) -> bool {
    mounts.lines().any(|line| line.split(' ').nth(2) == Some(device))
}
