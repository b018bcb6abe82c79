//! Measures the resource use of containers repeatedly.
//!
//! # Why
//! The file that separates idle page cache from other memory (`memory.stat`) costs as much to read as the others
//! together: the kernel adds up some fifty counters for it. Idle cache changes slowly. With many containers, each
//! measurement therefore reads that file only for some of them, in turn, and keeps the old value for the others. The
//! two other files of a container stay open between measurements: opening one costs five times as much as reading it.
//! An open file doesn't prevent the removal of its group.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use mill_model::Bytes;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

use super::{CgroupError, Cgroups, Hierarchy, OomScale, Usage, below, children};

/// Containers whose idle page cache is read at one look, beside those of which it isn't known: at a look a second that of
/// 1,000 containers is at most 8 s old.
const IDLE_READS_MAX: usize = 128;
/// Longer than any of the files: that of v1 has some 1,500 bytes.
const FILE_BYTES_MAX: usize = 8 << 10;

/// Containers whose files stay open: three times as many files, of the 65,536 that the daemon may have. Those beyond
/// are opened at each look.
const OPEN_MAX: usize = 4_000;

/// Data kept between measurements.
#[derive(Debug, Default)]
pub struct Account {
    looks: u64,
    groups: BTreeMap<String, Group>,
    /// Known from the first look that finds a container.
    scale: Option<OomScale>,
}

/// A container's files, and its page cache that hadn't been touched lately at a look.
#[derive(Debug)]
struct Group {
    cpu: OwnedFd,
    memory: OwnedFd,
    /// File with the count of out-of-memory kills, if the kernel has it.
    events: Option<OwnedFd>,
    idle: u64,
    idle_read_at: u64,
    /// Its use when its processes got their present OOM score.
    scored_at: Bytes,
}

/// Files and keys that hold the numbers in one hierarchy layout.
struct Files {
    cpu: &'static str,
    /// The key of the processor time in `cpu`; `None`: the file is the number.
    cpu_key: Option<&'static str>,
    /// Unit of the number in `cpu`, in nanoseconds.
    cpu_unit: u64,
    memory: &'static str,
    idle_key: &'static str,
    events: &'static str,
}

impl Files {
    const V1: Self = Self {
        cpu: "cpuacct.usage",
        cpu_key: None,
        cpu_unit: 1,
        memory: "memory.usage_in_bytes",
        idle_key: "total_inactive_file",
        events: "memory.oom_control",
    };
    const V2: Self = Self {
        cpu: "cpu.stat",
        cpu_key: Some("usage_usec"),
        cpu_unit: 1000,
        memory: "memory.current",
        idle_key: "inactive_file",
        events: "memory.events",
    };
}

/// The folder of all containers' groups in one hierarchy.
struct Folder {
    path: PathBuf,
    open: OwnedFd,
}

impl Account {
    /// Returns the resource use of each container, by name. Containers that end meanwhile are left out.
    ///
    /// # Errors
    /// A group can't be read.
    pub fn look(&mut self, cgroups: &Cgroups) -> Result<BTreeMap<String, Usage>, CgroupError> {
        let (files, cpu) = match cgroups.hierarchy() {
            Hierarchy::V2 => (Files::V2, "cpu"),
            Hierarchy::V1 | Hierarchy::Hybrid => (Files::V1, "cpuacct"),
        };
        let parent = |controller| Ok(below(cgroups.root(controller)?, &cgroups.parent));
        let memory: PathBuf = parent("memory")?;
        let names: BTreeSet<String> = children(&memory)?.into_iter().collect();
        self.groups.retain(|name, _| names.contains(name));
        if names.is_empty() {
            return Ok(BTreeMap::new());
        }
        self.looks += 1;
        let (memory, cpu) = (Folder::open(memory)?, Folder::open(parent(cpu)?)?);
        let due = self.due();
        let mut all = BTreeMap::new();
        for name in names {
            match self.of(&name, &files, (&memory, &cpu), due.contains(&name)) {
                Ok((usage, 0)) => drop(all.insert(name, usage)),
                Ok((usage, _)) => {
                    let oom = cgroups.oom(&name).unwrap_or_default();
                    all.insert(name, Usage { oom, ..usage });
                }
                Err(error) if error.is_not_found() => {}
                Err(error) => return Err(error),
            }
        }
        self.rescore(cgroups, &all);
        Ok(all)
    }

    /// Keeps the OOM scores of containers up with their use.
    fn rescore(&mut self, cgroups: &Cgroups, all: &BTreeMap<String, Usage>) {
        let scale = *self.scale.get_or_insert_with(|| OomScale::of(cgroups));
        for (name, group) in &mut self.groups {
            let Some(usage) = all.get(name).filter(|usage| scale.is_step(group.scored_at, usage.memory))
            else {
                continue;
            };
            group.scored_at = usage.memory;
            // The scale is read again, since the limit of a group above may have changed.
            match OomScale::of(cgroups).rescore(cgroups, name) {
                Err(error) if !error.is_not_found() => {
                    tracing::warn!(container = name, %error, "the container's OOM score can't be updated");
                }
                Ok(()) | Err(_) => {}
            }
        }
    }

    /// Those whose idle cache was read longest ago.
    fn due(&self) -> BTreeSet<String> {
        let mut known: Vec<(u64, &String)> =
            self.groups.iter().map(|(name, group)| (group.idle_read_at, name)).collect();
        if known.len() > IDLE_READS_MAX {
            known.select_nth_unstable(IDLE_READS_MAX);
        }
        known.into_iter().take(IDLE_READS_MAX).map(|(_, name)| name.clone()).collect()
    }

    /// Returns its use, and the number of out-of-memory kills in it.
    fn of(
        &mut self,
        name: &str,
        files: &Files,
        (memory_folder, cpu): (&Folder, &Folder),
        is_due: bool,
    ) -> Result<(Usage, u64), CgroupError> {
        // Out of the map while it is read: one that can't be read is opened anew at the next look.
        let (mut group, is_new) = match self.groups.remove(name) {
            Some(group) => (group, false),
            None => {
                let (cpu, memory) = (cpu.file(name, files.cpu)?, memory_folder.file(name, files.memory)?);
                let events = memory_folder.file(name, files.events).ok();
                (Group { cpu, memory, events, idle: 0, idle_read_at: 0, scored_at: Bytes(0) }, true)
            }
        };
        let spent = cpu.number(&group.cpu, (name, files.cpu), files.cpu_key)?;
        let used = memory_folder.number(&group.memory, (name, files.memory), None)?;
        if is_new || is_due || group.idle >= used {
            let stat = "memory.stat";
            group.idle =
                memory_folder.number(&memory_folder.file(name, stat)?, (name, stat), Some(files.idle_key))?;
            group.idle_read_at = self.looks;
        }
        let cpu_time = Duration::from_nanos(spent.saturating_mul(files.cpu_unit));
        let usage = Usage { cpu_time, memory: Bytes(used.saturating_sub(group.idle)), oom: None };
        // A kernel before 4.13 doesn't count them.
        let kills = |events| memory_folder.number(events, (name, files.events), Some("oom_kill"));
        let kills = group.events.as_ref().and_then(|events| kills(events).ok()).unwrap_or_default();
        if self.groups.len() < OPEN_MAX {
            self.groups.insert(name.to_owned(), group);
        }
        Ok((usage, kills))
    }
}

impl Folder {
    fn open(path: PathBuf) -> Result<Self, CgroupError> {
        match File::open(&path) {
            Ok(open) => Ok(Self { path, open: open.into() }),
            Err(source) => Err(CgroupError::Read { path, source: Arc::new(source) }),
        }
    }

    fn file(&self, group: &str, file: &str) -> Result<OwnedFd, CgroupError> {
        let flags = OFlags::RDONLY | OFlags::CLOEXEC;
        let open = rustix::fs::openat(self.open.as_fd(), format!("{group}/{file}"), flags, Mode::empty());
        open.map_err(|errno| self.unread(group, file, errno))
    }

    fn unread(&self, group: &str, file: &str, errno: Errno) -> CgroupError {
        CgroupError::Read { path: self.path.join(group).join(file), source: Arc::new(errno.into()) }
    }

    /// The number in a group's file, or that behind a key of it.
    fn number(
        &self,
        open: &OwnedFd,
        (group, file): (&str, &str),
        key: Option<&str>,
    ) -> Result<u64, CgroupError> {
        let mut bytes = [0; FILE_BYTES_MAX];
        // The kernel returns such a file in one piece if the buffer is large enough, and creates it anew for each
        // read from its start.
        let length =
            rustix::io::pread(open, &mut bytes, 0).map_err(|errno| self.unread(group, file, errno))?;
        let text = bytes.get(..length).and_then(|bytes| str::from_utf8(bytes).ok()).unwrap_or_default();
        let value = match key {
            None => Some(text.trim()),
            Some(key) => {
                let mut lines = text.lines().filter_map(|line| line.split_once(' '));
                lines.find(|(found, _)| *found == key).map(|(_, value)| value.trim())
            }
        };
        let malformed = || CgroupError::Malformed { path: self.path.join(group).join(file) };
        value.and_then(|value| value.parse().ok()).ok_or_else(malformed)
    }
}
