//! A machine for one scenario, made of namespaces.
//!
//! The runner starts itself again under `unshare`: own network with a loopback only, own mounts with an empty
//! `/run` and no BPF file system yet, own process ids. The first process there starts the scenario proper and reaps
//! what is orphaned, as an init does. When it ends, or when the runner is killed, the kernel kills all the rest:
//! daemons, shims, containers. Mounts and interfaces go with them. Cgroups are the only thing that stays: each scenario
//! has a parent of its own for them, and [`sweep_cgroups`] takes it away.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};

use rustix::mount::{UnmountFlags, unmount};
use rustix::process::{WaitOptions, wait};

use super::tool::Tool;
use super::{Context as _, Failed};

/// Directory in which the kernel shows its cgroups: v1 hierarchies side by side, or v2 alone.
const CGROUPS: &str = "/sys/fs/cgroup";

/// Directory in which BPF's objects are pinned.
const BPF: &str = "/sys/fs/bpf";

/// Environment variable with the scenario's own cgroup. Mill reads it as one of its settings, and the harness reads
/// it too.
const CGROUP_PARENT: &str = "MILL_CGROUP_PARENT";

/// The argument with which the runner starts itself as the first process of a machine.
pub const INIT: &str = "init-of-a-scenario";
/// The argument with which that process starts the scenario.
pub const PLAY: &str = "play-a-scenario";

/// Runs this program again with `args`, as the first process of a machine of its own, whose containers' cgroups are
/// below `parent`.
///
/// # Errors
/// `unshare` can't be started.
pub fn run_inside(args: &[String], parent: &str, log: fs::File) -> Result<ExitStatus, Failed> {
    let this = std::env::current_exe().or_fail("this program's own path")?;
    // The death signal is tied to the thread that spawns: this one, which waits.
    Command::new("setpriv")
        .args(["--pdeathsig", "KILL", "unshare", "--net", "--mount", "--pid", "--fork"])
        .args(["--kill-child=KILL", "--mount-proc", "--"])
        .arg(this)
        .arg(INIT)
        .args(args)
        .env(CGROUP_PARENT, parent)
        .stdin(Stdio::null())
        .stdout(log.try_clone().or_fail("the scenario's log")?)
        .stderr(log)
        .status()
        .or_fail("can't run setpriv and unshare (util-linux)")
}

/// Runs as the first process: prepares the machine, starts the scenario, and reaps processes until the scenario ends.
/// Returns the scenario's exit code.
///
/// # Errors
/// The machine can't be prepared.
pub fn init(args: &[String]) -> Result<u8, Failed> {
    Tool::new("ip").args(["link", "set", "lo", "up"]).run()?;
    Tool::new("mount").args(["-t", "tmpfs", "-o", "mode=755", "tmpfs", "/run"]).run()?;
    // Not the machine's, where what a scenario pins would stay: Mill mounts its own. Where there is none, none goes.
    let _ = unmount(BPF, UnmountFlags::DETACH);
    let this = std::env::current_exe().or_fail("this program's own path")?;
    let scenario = Command::new(this).arg(PLAY).args(args).spawn().or_fail("can't start the scenario")?;
    let scenario = i32::try_from(scenario.id()).or_fail("a process id")?;
    loop {
        let ended = wait(WaitOptions::empty()).or_fail("waiting for children")?;
        if let Some((pid, status)) = ended
            && pid.as_raw_nonzero().get() == scenario
        {
            thaw(&cgroup_parent()?);
            let code = status.exit_status().unwrap_or(255);
            return u8::try_from(code).or_fail("an exit code");
        }
    }
}

/// The cgroup of this scenario's containers, from a hierarchy's root.
///
/// # Errors
/// This isn't a scenario.
pub fn cgroup_parent() -> Result<String, Failed> {
    std::env::var(CGROUP_PARENT).or_fail(CGROUP_PARENT)
}

/// Creates a cgroup in the hierarchy of the CPU controller, and returns its directory.
///
/// # Errors
/// The kernel refuses.
pub fn create_cpu_cgroup(name: &str) -> Result<PathBuf, Failed> {
    let v1 = Path::new(CGROUPS).join("cpu");
    let hierarchy = if v1.is_dir() { v1 } else { PathBuf::from(CGROUPS) };
    let directory = hierarchy.join(name.trim_start_matches('/'));
    fs::create_dir_all(&directory).or_fail(directory.display())?;
    Ok(directory)
}

/// Every cgroup below `parent`, in every hierarchy.
pub fn cgroups(parent: &str) -> BTreeSet<PathBuf> {
    let mut found = BTreeSet::new();
    roots(parent).for_each(|root| walk(&root, &mut found));
    found
}

fn roots(parent: &str) -> impl Iterator<Item = PathBuf> {
    let parent = parent.trim_matches('/').to_owned();
    let hierarchies = entries(Path::new(CGROUPS)).into_iter().chain([PathBuf::from(CGROUPS)]);
    hierarchies.map(move |hierarchy| hierarchy.join(&parent)).filter(|root| root.is_dir())
}

fn walk(folder: &Path, found: &mut BTreeSet<PathBuf>) {
    for path in entries(folder).into_iter().filter(|path| path.is_dir()) {
        walk(&path, found);
        found.insert(path);
    }
}

fn entries(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten();
    entries.filter_map(Result::ok).map(|entry| entry.path()).collect()
}

/// Removes what a scenario left below `parent`, and that as well. Its processes are dead.
pub fn sweep_cgroups(parent: &str) {
    thaw(parent);
    // inner ones first
    for path in cgroups(parent).iter().rev().cloned().chain(roots(parent)) {
        let _ = fs::remove_dir(path);
    }
}

/// On cgroup v1 a frozen process survives SIGKILL, and its PID namespace never ends. A scenario may fail during a backup's freeze.
pub(super) fn thaw(parent: &str) {
    for state in cgroups(parent).into_iter().map(|path| path.join("freezer.state")).filter(|it| it.exists()) {
        let _ = fs::write(state, "THAWED");
    }
}
