//! Processes of the scenario's machine: `/proc` shows no others.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use nix::time::{ClockId, clock_getcpuclockid};
use rustix::process::{Pid, Signal, kill_process};

use super::{Context as _, Failed};

/// A process and how it was called.
#[derive(Debug, Clone)]
pub struct Process {
    pub pid: i32,
    /// Its arguments, the program first.
    pub args: Vec<String>,
}

/// Every process that isn't a zombie.
pub fn all() -> Vec<Process> {
    let entries = fs::read_dir("/proc").into_iter().flatten().filter_map(Result::ok);
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter_map(|pid| Some(Process { pid, args: args_of(pid)? })).collect()
}

fn args_of(pid: i32) -> Option<Vec<String>> {
    let bytes = fs::read(format!("/proc/{pid}/cmdline")).ok().filter(|bytes| !bytes.is_empty())?;
    let args = bytes.split(|byte| *byte == 0).filter(|arg| !arg.is_empty());
    Some(args.map(|arg| String::from_utf8_lossy(arg).into_owned()).collect())
}

/// Processes of containers that run the test program `name` and nothing else.
pub fn apps(name: &str) -> BTreeSet<i32> {
    let is_it = |process: &Process| process.args == ["/apps", name];
    all().into_iter().filter(is_it).map(|process| process.pid).collect()
}

/// Processes of `program` with `argument` among their arguments.
pub fn of(program: &Path, argument: &str) -> Vec<Process> {
    let is_it = |process: &Process| {
        let called = fs::read_link(format!("/proc/{}/exe", process.pid)).ok();
        called.as_deref() == Some(program) && process.args.iter().skip(1).any(|arg| arg == argument)
    };
    all().into_iter().filter(is_it).collect()
}

/// The parent of a process, while both live.
pub fn parent(child: i32) -> Option<i32> {
    let stat = fs::read_to_string(format!("/proc/{child}/stat")).ok()?;
    // the second field is a name in brackets and may hold blanks; the parent is the fourth
    stat.rsplit_once(')')?.1.split_whitespace().nth(1)?.parse().ok()
}

/// The processes that `pid` is the parent of.
pub fn children(pid: i32) -> Vec<i32> {
    all().into_iter().map(|process| process.pid).filter(|child| parent(*child) == Some(pid)).collect()
}

/// Those below `pid`, however deep.
pub fn below(pid: i32) -> Vec<i32> {
    let mut found = children(pid);
    let mut at = 0;
    while let Some(next) = found.get(at).copied() {
        found.extend(children(next));
        at += 1;
    }
    found
}

/// `kill -9`.
///
/// # Errors
/// There is no such process.
pub fn kill_9(pid: i32) -> Result<(), Failed> {
    signal(pid, Signal::KILL)
}

/// Asks it to end.
///
/// # Errors
/// There is no such process.
pub fn terminate(pid: i32) -> Result<(), Failed> {
    signal(pid, Signal::TERM)
}

/// Ctrl-C.
///
/// # Errors
/// There is no such process.
pub fn interrupt(pid: i32) -> Result<(), Failed> {
    signal(pid, Signal::INT)
}

/// Has it stand still until it is told to go on.
///
/// # Errors
/// There is no such process.
pub fn stop(pid: i32) -> Result<(), Failed> {
    signal(pid, Signal::STOP)
}

/// Has it go on.
///
/// # Errors
/// There is no such process.
pub fn go_on(pid: i32) -> Result<(), Failed> {
    signal(pid, Signal::CONT)
}

fn signal(pid: i32, signal: Signal) -> Result<(), Failed> {
    let pid = Pid::from_raw(pid).or_fail("a process id")?;
    kill_process(pid, signal).or_fail(format_args!("{signal:?} for process {pid:?}"))
}

/// Memory of a process, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct Memory {
    /// All that is resident, what it shares with others counted in full.
    pub rss: u64,
    /// The same, what it shares divided among those that do.
    pub pss: u64,
    /// Memory that belongs to no file: heap and stacks.
    pub anonymous: u64,
}

impl Memory {
    /// Of a process, now.
    ///
    /// # Errors
    /// There is no such process.
    pub fn of(pid: u32) -> Result<Self, Failed> {
        let rollup = fs::read_to_string(format!("/proc/{pid}/smaps_rollup"));
        let rollup = rollup.or_fail(format_args!("process {pid}"))?;
        let bytes = |name: &str| {
            let line = rollup.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
            let kilobytes = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
            kilobytes.map(|kilobytes| kilobytes << 10).or_fail(format_args!("no {name} in {rollup}"))
        };
        Ok(Self { rss: bytes("Rss")?, pss: bytes("Pss")?, anonymous: bytes("Anonymous")? })
    }

    /// Of two processes.
    #[must_use]
    pub const fn and(self, other: Self) -> Self {
        Self {
            rss: self.rss + other.rss,
            pss: self.pss + other.pss,
            anonymous: self.anonymous + other.anonymous,
        }
    }
}

/// Processor time that a process has used so far, to the nanosecond. Threads that have ended count too
/// (clock_getcpuclockid(3)).
///
/// # Errors
/// There is no such process.
pub fn processor_time(pid: u32) -> Result<Duration, Failed> {
    let clock = clock_getcpuclockid(nix::unistd::Pid::from_raw(pid.cast_signed()));
    clock.and_then(ClockId::now).map(Duration::from).or_fail(format_args!("process {pid}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_finds_itself() {
        let own = i32::try_from(std::process::id()).unwrap();
        let found = all().into_iter().find(|process| process.pid == own).unwrap();
        assert_eq!(found.args, std::env::args().collect::<Vec<_>>());
        assert!(of(Path::new("/no/such/program"), "x").is_empty());
    }

    #[test]
    fn memory_that_is_used_is_counted() {
        let before = Memory::of(std::process::id()).unwrap();
        let filled = std::hint::black_box(vec![7_u8; 32 << 20]);
        let after = Memory::of(std::process::id()).unwrap();
        assert!(after.rss >= before.rss + (24 << 20) && after.anonymous >= 24 << 20, "{before:?} {after:?}");
        assert!(after.pss <= after.rss, "{after:?}");
        assert_eq!(filled.len(), 32 << 20);
    }

    #[test]
    fn processor_time_keeps_the_work_of_a_thread_that_has_ended() {
        let work = Duration::from_millis(50);
        let before = processor_time(std::process::id()).unwrap();
        let spin = move || while Duration::from(ClockId::CLOCK_THREAD_CPUTIME_ID.now().unwrap()) < work {};
        std::thread::spawn(spin).join().unwrap();
        assert!(processor_time(std::process::id()).unwrap() >= before + work);
    }
}
