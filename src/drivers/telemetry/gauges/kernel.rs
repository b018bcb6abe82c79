//! Reads the gauges from `/proc` and the file systems. proc(5) and the kernel's sysctl documentation describe the files.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use mill_drivers_system::files::off_thread;
use mill_drivers_system::{data_directory, host};
use rustix::fs::StatVfsMountFlags;
use rustix::process::getrlimit;

use super::{Gauge, Gauges, Place, Resource};

/// The files by which Debian and Ubuntu, and SUSE, ask for a reboot.
const REBOOT_FLAGS: [&str; 2] = ["run/reboot-required", "run/reboot-needed"];

#[derive(Debug, Clone)]
pub struct KernelGauges {
    pub data: PathBuf,
}

#[async_trait]
impl Gauges for KernelGauges {
    async fn read(&self) -> Vec<Gauge> {
        let read = || {
            let mut all = of_kernel(Path::new("/proc"));
            all.extend(daemon_files());
            all
        };
        off_thread(read).await.unwrap_or_default()
    }

    async fn disks(&self, places: Vec<Place>) -> Vec<Gauge> {
        let data = self.data.clone();
        off_thread(move || of_disks(&data, places)).await.unwrap_or_default()
    }

    async fn reboot_marker(&self) -> Option<PathBuf> {
        off_thread(|| reboot_marker(Path::new("/"), &host::kernel())).await.ok()?
    }
}

fn of_kernel(proc: &Path) -> Vec<Gauge> {
    let text = |name: &str| fs::read_to_string(proc.join(name)).unwrap_or_default();
    let number = |name: &str| text(name).split_whitespace().next()?.parse::<u64>().ok();

    let meminfo = text("meminfo");
    let memory = field(&meminfo, "MemTotal:");
    let used_memory =
        memory.zip(field(&meminfo, "MemAvailable:")).map(|(all, free)| all.saturating_sub(free));
    // The fourth field is `RUNNING/ALL`.
    let threads = text("loadavg").split(['/', ' ']).nth(4).and_then(|count| count.parse().ok());
    let threads_max = number("sys/kernel/pid_max").into_iter().chain(number("sys/kernel/threads-max")).min();
    // Each CPU's line begins with the entries of the whole table, in hexadecimal.
    let neighbours = text("net/stat/arp_cache")
        .lines()
        .nth(1)
        .and_then(|line| u64::from_str_radix(line.split_whitespace().next()?, 16).ok());

    let readings = [
        (Resource::Memory, used_memory, memory),
        (Resource::Threads, threads, threads_max),
        (Resource::OpenFiles, number("sys/fs/file-nr"), number("sys/fs/file-max")),
        (
            Resource::TrackedConnections,
            number("sys/net/netfilter/nf_conntrack_count"),
            number("sys/net/netfilter/nf_conntrack_max"),
        ),
        (Resource::Neighbours, neighbours, number("sys/net/ipv4/neigh/default/gc_thresh3")),
    ];
    let gauge = |(resource, used, limit): (_, Option<u64>, Option<u64>)| {
        Some(Gauge { resource, used: used?, limit: limit? })
    };
    readings.into_iter().filter_map(gauge).collect()
}

fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}

fn daemon_files() -> Option<Gauge> {
    let used = fs::read_dir("/proc/self/fd").ok()?.count() as u64;
    Some(Gauge {
        resource: Resource::DaemonFiles,
        used,
        limit: getrlimit(rustix::process::Resource::Nofile).current?,
    })
}

fn of_disks(data: &Path, places: Vec<Place>) -> Vec<Gauge> {
    let mut devices = vec![];
    let mut gauges = vec![];
    for place in places {
        let path = match &place {
            Place::DataDirectory => data.to_owned(),
            Place::Volumes => data.join(data_directory::VOLUMES),
            Place::PushedImages => data.join("images"),
            Place::Path(path) => path.clone(),
        };
        let Some((metadata, disk)) = fs::metadata(&path).ok().zip(host::disk(&path)) else { continue };
        if devices.contains(&metadata.dev()) {
            continue;
        }
        devices.push(metadata.dev());

        let Ok(stat) = rustix::fs::statvfs(&path) else { continue };
        // An ISO or a squashfs is always full.
        if stat.f_flag.contains(StatVfsMountFlags::RDONLY) {
            continue;
        }
        // Btrfs has no fixed number of inodes, and reports 0.
        let inodes = stat.f_files;
        let used = inodes.saturating_sub(disk.inodes_free);
        gauges.push(Gauge { resource: Resource::Inodes(path.clone()), used, limit: inodes });
        let used = disk.size.0.saturating_sub(disk.free.0);
        gauges.push(Gauge { resource: Resource::DiskSpace(place, path), used, limit: disk.size.0 });
    }
    gauges
}

/// Finds a distribution's flag, or else a kernel that was installed since the boot.
fn reboot_marker(root: &Path, release: &str) -> Option<PathBuf> {
    if let Some(flag) = REBOOT_FLAGS.iter().map(|flag| root.join(flag)).find(|flag| flag.exists()) {
        return Some(flag);
    }
    // In a container, or with a kernel from the provider, these files don't decide what boots.
    let running = root.join(format!("boot/vmlinuz-{release}"));
    if !running.exists() {
        return None;
    }
    let booted_at = field(&fs::read_to_string(root.join("proc/stat")).ok()?, "btime ")?;
    // A package keeps the time of its build as the file's modification time.
    let is_new = |path: &PathBuf| {
        path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"vmlinuz-"))
            && *path != running
            && fs::metadata(path).is_ok_and(|file| u64::try_from(file.ctime()).is_ok_and(|at| at > booted_at))
    };
    fs::read_dir(root.join("boot")).ok()?.flatten().map(|entry| entry.path()).filter(is_new).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(root: &Path, files: &[(&str, &str)]) {
        for (name, text) in files {
            fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
            fs::write(root.join(name), text).unwrap();
        }
    }

    #[test]
    fn gauges_are_read_in_the_formats_of_the_kernel() {
        let proc = tempfile::tempdir().unwrap();
        write(
            proc.path(),
            &[
                ("meminfo", "MemTotal:   1000 kB\nMemFree:  10 kB\nMemAvailable:    40 kB\n"),
                ("loadavg", "0.20 0.18 0.12 1/80 11206\n"),
                ("sys/kernel/pid_max", "4194304\n"),
                ("sys/kernel/threads-max", "100\n"),
                ("sys/fs/file-nr", "1952\t0\t9223372036854775807\n"),
                ("sys/fs/file-max", "9223372036854775807\n"),
                ("net/stat/arp_cache", "entries  allocs\n00000200 00000003\n00000200 00000001\n"),
                ("sys/net/ipv4/neigh/default/gc_thresh3", "1024\n"),
            ],
        );
        let read: Vec<_> = of_kernel(proc.path()).into_iter().map(|it| (it.percent(), it.resource)).collect();
        let expected = [
            (96, Resource::Memory),
            (80, Resource::Threads),
            (0, Resource::OpenFiles),
            (50, Resource::Neighbours),
        ];
        assert_eq!(read, expected);
    }

    #[test]
    fn places_on_one_file_system_are_measured_once() {
        let data = tempfile::tempdir().unwrap();
        write(data.path(), &[("images/blob", "")]);
        let gauges = of_disks(data.path(), vec![Place::Volumes, Place::PushedImages, Place::DataDirectory]);
        let path = data.path().join("images");
        let resources: Vec<_> = gauges.into_iter().map(|gauge| gauge.resource).collect();
        assert_eq!(
            resources,
            [Resource::Inodes(path.clone()), Resource::DiskSpace(Place::PushedImages, path)]
        );
    }

    #[test]
    fn reboot_is_needed_for_a_flag_or_a_kernel_from_after_the_boot() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        write(root, &[("boot/vmlinuz-6.1", ""), ("boot/vmlinuz-6.2", ""), ("proc/stat", "cpu 1\nbtime 5\n")]);
        assert_eq!(reboot_marker(root, "6.1"), Some(root.join("boot/vmlinuz-6.2")));
        assert_eq!(reboot_marker(root, "5.0"), None);

        write(root, &[("proc/stat", "btime 99999999999\n")]);
        assert_eq!(reboot_marker(root, "6.1"), None);
        write(root, &[("run/reboot-required", "")]);
        assert_eq!(reboot_marker(root, "6.1"), Some(root.join("run/reboot-required")));
    }
}
