//! Builds the list of a container's mounts, which it sees in addition to its image.

use std::path::Path;

use mill_init::format::{FOLDER, PROGRAM_PATH};
use mill_model::ContainerOptions;
use mill_model::spec::{NodeMount, Propagation, defaults};
use serde_json::{Value, json};

use super::{HostFacts, ResolvedLaunch};
use crate::containers::{Launch, Mount};

/// Paths that show or change the node; nothing is seen there. Docker's list.
pub(super) const MASKED: [&str; 12] = [
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/sys/devices/virtual/powercap",
    "/sys/firmware",
];

/// Paths that can be read only. Docker's list.
pub(super) const READ_ONLY: [&str; 5] =
    ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

const RESOLV_CONF: &str = "/etc/resolv.conf";

/// All mounts, in the order in which they are made.
pub(super) fn all(launch: &Launch, found: &ResolvedLaunch, host: &HostFacts) -> Vec<Value> {
    let mut mounts = system(&launch.options);
    let whole = launch.mounts.iter().filter(|mount| !launch.subpaths.contains_key(&mount.path));
    let volumes: Vec<_> = whole.chain(&found.binds).collect();
    let is_overridden = volumes.iter().any(|mount| mount.path == RESOLV_CONF);
    mounts.extend(
        found
            .resolv_conf
            .iter()
            .filter(|_| !is_overridden)
            .map(|node| bind(node, RESOLV_CONF, true, Propagation::Private, host)),
    );
    let binds = volumes.into_iter().map(|it| (&it.path, data(it, launch, host)));
    let mut own: Vec<_> = binds
        .chain(launch.options.tmpfs.iter().map(|(path, options)| (path, tmpfs(path, options))))
        .collect();
    // Outer ones first, so that none hides another.
    own.sort_by_key(|(path, _)| Path::new(path).components().count());
    mounts.extend(own.into_iter().map(|(_, mount)| mount));
    mounts.extend(found.edits.mounts());
    // A file may be mounted into a volume. The first process comes last: nothing hides it.
    mounts.extend(
        launch.files.iter().zip(&found.files).map(|(file, source)| private(source, &file.path, true)),
    );
    mounts.push(private(&found.program, PROGRAM_PATH, false));
    mounts.push(private(&found.runs, FOLDER, true));
    mounts
}

/// Targets of the mounts that aren't below the system's own.
pub(in crate::containers) fn targets(launch: &Launch) -> Vec<String> {
    let volumes = launch.mounts.iter().map(|mount| &mount.path);
    let files = launch.files.iter().map(|file| &file.path);
    let node_paths = launch.options.mounts.iter().map(|mount| &mount.path);
    let config_files = launch.options.files.iter().map(|file| &file.path);
    std::iter::once(RESOLV_CONF.to_owned())
        .chain(
            volumes
                .chain(files)
                .chain(node_paths)
                .chain(config_files)
                .chain(launch.options.tmpfs.keys())
                .cloned(),
        )
        .collect()
}

/// A container that can't mount has no use for `rshared`, by which its other mounts could cover the node's files.
pub(super) fn propagation(mount: &NodeMount, options: &ContainerOptions) -> Propagation {
    match mount.propagation {
        Propagation::Shared if !options.adds_capability("SYS_ADMIN") => Propagation::Slave,
        wanted => wanted,
    }
}

/// Builds the mount of a volume, or of a node's path. Only the latter may have devices, unless the container is privileged, as one
/// with a nested Docker Engine is.
fn data(mount: &Mount, launch: &Launch, host: &HostFacts) -> Value {
    let of_node = launch.options.mounts.iter().find(|named| named.path == mount.path);
    let propagation = of_node.map_or(Propagation::Private, |named| propagation(named, &launch.options));
    let mut built = bind(&mount.source, &mount.path, mount.read_only, propagation, host);
    let is_volume = launch.mounts.iter().any(|volume| volume.path == mount.path);
    if is_volume
        && !launch.options.privileged
        && let Some(options) = built["options"].as_array_mut()
    {
        options.push("nodev".into());
    }
    built
}

/// Builds a tmpfs with Docker's defaults. Later options override earlier ones.
fn tmpfs(path: &str, options: &str) -> Value {
    let own = options.split(',').filter(|option| !option.is_empty());
    let options: Vec<&str> = ["noexec", "nosuid", "nodev", "rprivate"].into_iter().chain(own).collect();
    json!({ "destination": path, "type": "tmpfs", "source": "tmpfs", "options": options })
}

/// Builds a read-only bind mount.
fn private(source: &Path, path: &str, is_data: bool) -> Value {
    let mut options = vec!["bind", "rprivate", "ro", "nosuid", "nodev"];
    options.extend(is_data.then_some("noexec"));
    json!({ "destination": path, "type": "bind", "source": source, "options": options })
}

fn system(options: &ContainerOptions) -> Vec<Value> {
    let shm_size = options.shm_size.unwrap_or(defaults::SHM_SIZE);
    let access = if options.privileged { "rw" } else { "ro" };
    let mount = |path: &str, kind: &str, source: &str, options: &str| {
        let options: Vec<&str> = options.split(',').collect();
        json!({ "destination": path, "type": kind, "source": source, "options": options })
    };
    vec![
        mount("/proc", "proc", "proc", "nosuid,noexec,nodev"),
        mount("/dev", "tmpfs", "tmpfs", "nosuid,strictatime,mode=755,size=65536k"),
        mount("/dev/pts", "devpts", "devpts", "nosuid,noexec,newinstance,ptmxmode=0666,mode=0620,gid=5"),
        mount("/sys", "sysfs", "sysfs", &format!("nosuid,noexec,nodev,{access}")),
        mount("/sys/fs/cgroup", "cgroup", "cgroup", &format!("nosuid,noexec,nodev,relatime,{access}")),
        mount("/dev/mqueue", "mqueue", "mqueue", "nosuid,noexec,nodev"),
        if options.host_ipc {
            mount("/dev/shm", "bind", "/dev/shm", "rbind,rprivate")
        } else {
            mount(
                "/dev/shm",
                "tmpfs",
                "shm",
                &format!("nosuid,noexec,nodev,mode=1777,size={}k", shm_size.0.div_ceil(1024)),
            )
        },
    ]
}

fn bind(source: &Path, path: &str, read_only: bool, propagation: Propagation, host: &HostFacts) -> Value {
    let mode = if read_only { "ro" } else { "rw" };
    let mut options = vec!["rbind", propagation.word(), mode];
    // `ro` leaves submounts writable. runc knows `rro` since 1.1, and fails on it if the kernel lacks the system call.
    if read_only && host.has_mount_setattr {
        options.push("rro");
    }
    json!({ "destination": path, "type": "bind", "source": source, "options": options })
}
