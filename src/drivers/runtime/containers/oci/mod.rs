//! Builds the OCI runtime spec for runc from a launch, its image's config and the node's facts.
//!
//! The code is pure: everything that has to be looked up (the user, devices, the node's limits) is passed in. The
//! guarantees are: no new privileges unless the launch says so, Docker's usual capabilities (less `NET_RAW` on the node's
//! network), its default seccomp profile, masked paths, and separate namespaces.
//!
//! A spec is written to disk. So it names `mill-init` as the program and contains neither the environment nor the
//! arguments. Those are in [`run`], which never leaves memory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use mill_drivers_network::datapath::Attachment;
use mill_drivers_system::cgroups;
use mill_init::format::PROGRAM_PATH;
use mill_init::{ProcessSpec, START};
use mill_model::spec::{Propagation, Ulimit};
use mill_model::{Bytes, ContainerOptions, Millicores, limits};
use serde_json::{Value, json};
use thiserror::Error;

use super::rootfs::Identity;
use super::{Launch, Mount, Signal};
use crate::cdi::Edits;
use crate::images::ImageConfig;

mod capabilities;
mod mounts;
mod seccomp;
mod syscalls;

pub(super) use mounts::targets;

/// Docker's, for images that set none.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Docker sets the first two in a container's own network namespace. Its containers inherit the third from their host.
const NETWORK_SYSCTLS: [(&str, &str); 3] = [
    ("net.ipv4.ip_unprivileged_port_start", "0"),
    ("net.ipv4.ping_group_range", "0 2147483647"),
    ("net.ipv4.ip_forward", "1"),
];

/// Properties of the node that a spec depends on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostFacts {
    /// Capabilities that the node can give, a mask by number.
    pub capabilities: u64,
    /// Most open files that a process may be allowed.
    pub open_files_max: u64,
    /// True if the kernel can limit swap along with memory.
    pub limits_swap: bool,
    /// The cgroup that holds those of all containers: `/mill`.
    pub cgroup_parent: String,
    /// True if containers get a cgroup namespace.
    pub has_cgroup_namespace: bool,
    /// True if the kernel can make a mount recursively read-only.
    pub has_mount_setattr: bool,
}

/// A device of the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Device {
    /// Its path, here and in the container.
    pub path: String,
    /// True for a block device, false for a character device.
    pub block: bool,
    pub major: u32,
    pub minor: u32,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
}

/// Data that was looked up for one launch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResolvedLaunch {
    /// User and groups that the program runs as.
    pub identity: Identity,
    /// The devices that the launch names.
    pub devices: Vec<Device>,
    /// The node's file of name servers, if the container sees that.
    pub resolv_conf: Option<PathBuf>,
    pub program: PathBuf,
    /// The folder in which that finds what it is to become.
    pub runs: PathBuf,
    /// Paths of the launch's files on the node, in the launch's order.
    pub files: Vec<PathBuf>,
    /// `oom_score_adj` of its processes.
    pub oom_score: i64,
    /// The mounts that the launch's options name.
    pub binds: Vec<Mount>,
    /// The changes that its devices need.
    pub edits: Edits,
    /// The network namespace that a sidecar joins.
    pub network: Option<PathBuf>,
    /// A loaded AppArmor profile.
    pub apparmor: Option<String>,
}

/// A runtime spec, as JSON.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Spec(pub Value);

/// Error of building a spec from a launch.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum SpecError {
    /// Neither the config nor the image says what to run.
    #[error("neither the config nor the image names a command")]
    NoCommand,
    /// An argument or a variable that no program can be given.
    #[error("an argument or a variable has a NUL in it")]
    Nul,
    /// No such capability in Linux.
    #[error("there is no capability `{name}`")]
    UnknownCapability {
        /// As the config names it.
        name: String,
    },
    /// No such signal in Linux.
    #[error("there is no signal `{name}`")]
    UnknownSignal {
        /// As the config or the image names it.
        name: String,
    },
}

/// The program and its arguments, merged as Docker does: an entrypoint of the config's forgets the image's command.
pub(super) fn arguments(launch: &Launch, image: &ImageConfig) -> Result<Vec<String>, SpecError> {
    let (entrypoint, inherited) = match &launch.entrypoint {
        Some(entrypoint) => (entrypoint.clone(), None),
        None => (image.entrypoint.clone().unwrap_or_default(), image.cmd.clone()),
    };
    let command = launch.command.clone().or(inherited).unwrap_or_default();
    let arguments: Vec<String> = entrypoint.into_iter().chain(command).collect();
    match arguments.first().is_none_or(String::is_empty) {
        true => Err(SpecError::NoCommand),
        false => Ok(arguments),
    }
}

/// The image's environment with the launch's over it, `PATH` in any case.
pub(super) fn environment(launch: &Launch, image: &ImageConfig) -> BTreeMap<String, String> {
    let mut merged = BTreeMap::from([
        ("PATH".to_owned(), DEFAULT_PATH.to_owned()),
        ("HOSTNAME".to_owned(), launch.hostname.clone()),
    ]);
    let split = |text: &String| {
        let (name, value) = text.split_once('=').unwrap_or((text, ""));
        (name.to_owned(), value.to_owned())
    };
    merged.extend(launch.default_port.map(|port| ("PORT".to_owned(), port.to_string())));
    merged.extend(image.env.iter().flatten().map(split));
    merged.extend(launch.env.iter().cloned());
    merged
}

/// Returns the program's working directory, always as an absolute path.
pub(super) fn workdir(launch: &Launch, image: &ImageConfig) -> String {
    let wanted = launch.options.workdir.clone().or_else(|| image.working_dir.clone()).unwrap_or_default();
    match wanted.starts_with('/') {
        true => wanted,
        false => format!("/{wanted}"),
    }
}

/// Returns the user that the program should run as, as named by the config or else by the image. Empty for root.
pub(super) fn user(launch: &Launch, image: &ImageConfig) -> String {
    launch.options.user.clone().or_else(|| image.user.clone()).unwrap_or_default()
}

/// Returns the signal that asks the program to stop.
pub(super) fn stop_signal(launch: &Launch, image: &ImageConfig) -> Result<Signal, SpecError> {
    let wanted = launch.stop_signal.as_ref().or(image.stop_signal.as_ref()).filter(|name| !name.is_empty());
    let unknown = |name: &String| SpecError::UnknownSignal { name: name.clone() };
    wanted.map_or(Ok(Signal::TERM), |name| name.parse().map_err(|_| unknown(name)))
}

/// The spec of a container.
///
/// # Errors
/// What the launch asks for doesn't exist in Linux, or it asks for nothing to run.
pub fn spec(
    launch: &Launch,
    image: &ImageConfig,
    found: &ResolvedLaunch,
    host: &HostFacts,
) -> Result<Spec, SpecError> {
    let capabilities = granted(launch, host)?;
    let of_init = capabilities::of_init(&capabilities, host.capabilities);
    let options = &launch.options;
    let mut spec = json!({
        "ociVersion": "1.0.2",
        "process": {
            "terminal": options.tty,
            "user": { "uid": 0, "gid": 0 },
            "args": init_arguments(START),
            "env": [],
            // runc makes it, while the root can still be written.
            "cwd": workdir(launch, image),
            "capabilities": { "bounding": of_init, "effective": of_init, "permitted": of_init },
            "rlimits": rlimits(options, host),
            "noNewPrivileges": !(options.new_privileges || options.privileged),
            "oomScoreAdj": found.oom_score,
        },
        "root": { "path": "rootfs", "readonly": launch.options.read_only_root },
        "hostname": launch.hostname,
        "mounts": mounts::all(launch, found, host),
        "hooks": found.edits.hooks(),
        "linux": {
            "cgroupsPath": format!("{}/{}", host.cgroup_parent, launch.name),
            "namespaces": namespaces(options, found.network.as_deref(), host),
            "resources": resources(launch, &found.devices, host),
            "devices": found.devices.iter().map(device_node).collect::<Vec<_>>(),
            "sysctl": sysctls(options),
        },
    });
    if !options.privileged {
        let linux = &mut spec["linux"];
        let profile = if options.builder { seccomp::builder_profile } else { seccomp::profile };
        linux["seccomp"] = profile(&capabilities);
        linux["maskedPaths"] = json!(mounts::MASKED);
        linux["readonlyPaths"] = json!(mounts::READ_ONLY);
    }
    if let Some(profile) = &found.apparmor {
        spec["process"]["apparmorProfile"] = json!(profile);
    }
    if options.mounts.iter().any(|mount| mounts::propagation(mount, options) == Propagation::Shared) {
        // Otherwise runc makes all mounts slaves before it binds them.
        spec["linux"]["rootfsPropagation"] = json!("shared");
    }
    Ok(Spec(spec))
}

fn granted(launch: &Launch, host: &HostFacts) -> Result<BTreeSet<&'static str>, SpecError> {
    let all = ["ALL".to_owned()];
    let added = if launch.options.privileged { &all[..] } else { &launch.options.cap_add };
    capabilities::granted(
        capabilities::defaults(&launch.options),
        added,
        &launch.options.cap_drop,
        host.capabilities,
    )
}

fn rlimits(options: &ContainerOptions, host: &HostFacts) -> Vec<Value> {
    let open_files = Ulimit { soft: Some(limits::OPEN_FILES_SOFT), hard: Some(limits::OPEN_FILES_MAX) };
    let mut all = options.ulimits.clone();
    all.entry("nofile".to_owned()).or_insert(open_files);
    let rlimit = |(name, limit): (String, Ulimit)| {
        // The kernel has no process without a limit of open files.
        let most = if name == "nofile" { host.open_files_max } else { u64::MAX };
        let [soft, hard] = [limit.soft, limit.hard].map(|limit| limit.unwrap_or(most).min(most));
        json!({ "type": format!("RLIMIT_{}", name.to_ascii_uppercase()), "soft": soft, "hard": hard })
    };
    all.into_iter().map(rlimit).collect()
}

/// Returns the arguments of `mill-init`. The id names the file that describes the program it has to become.
pub(super) fn init_arguments(id: &str) -> [&str; 2] {
    [PROGRAM_PATH, id]
}

/// Builds the description of the process that `mill-init` has to become.
///
/// # Errors
/// The launch asks for something that doesn't exist in Linux, or names nothing to run.
pub fn run(
    launch: &Launch,
    image: &ImageConfig,
    identity: &Identity,
    edits: &Edits,
    host: &HostFacts,
) -> Result<ProcessSpec, SpecError> {
    let granted = granted(launch, host)?;
    let added = capabilities::added(&launch.options.cap_add, host.capabilities)?;
    let mut environment = environment(launch, image);
    environment.entry("HOME".to_owned()).or_insert_with(|| identity.home.clone());
    if launch.options.tty {
        environment.entry("TERM".to_owned()).or_insert_with(|| "xterm".to_owned());
    }
    let of_devices = edits.env.iter().filter_map(|variable| variable.split_once('='));
    environment.extend(of_devices.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let run = ProcessSpec {
        argv: arguments(launch, image)?.into_iter().map(String::into_bytes).collect(),
        env: environment.into_iter().map(|(name, value)| format!("{name}={value}").into_bytes()).collect(),
        uid: identity.uid,
        gid: identity.gid,
        groups: [&identity.groups[..], &edits.additional_gids].concat(),
        capabilities: capabilities::mask(&granted),
        // Root has all of them in any case, and what it executes as another user shall lose them.
        ambient: if identity.uid == 0 { 0 } else { capabilities::mask(&added) },
        no_core: launch.confidential || !launch.files.is_empty(),
        leased: false,
        has_init: launch.options.init,
        expires: launch.lease.is_some(),
        terminal: (0, 0),
    };
    match run.encode() {
        Ok(_) => Ok(run),
        Err(_) => Err(SpecError::Nul),
    }
}

fn sysctls(options: &ContainerOptions) -> BTreeMap<&str, &str> {
    let is_new = options.network.mode.has_own_namespace() && options.network.owner.is_none();
    let defaults = if is_new { &NETWORK_SYSCTLS[..] } else { &[] };
    let own = options.sysctls.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    defaults.iter().copied().chain(own.filter(|(name, _)| !Attachment::is_own_sysctl(name))).collect()
}

/// A cgroup namespace hides the names of the node's cgroups: as with Docker, there
/// is one on cgroup v2 only. On v1 programs look for their own cgroup at the path that `/proc/self/cgroup` names.
fn namespaces(options: &ContainerOptions, shared_network: Option<&Path>, host: &HostFacts) -> Vec<Value> {
    let network = options.network.mode.has_own_namespace().then_some("network");
    let cgroup = host.has_cgroup_namespace.then_some("cgroup");
    let namespace = |kind| match shared_network.filter(|_| kind == "network") {
        Some(path) => json!({ "type": kind, "path": path }),
        None => json!({ "type": kind }),
    };
    let own = [(!options.host_pid).then_some("pid"), (!options.host_ipc).then_some("ipc")];
    own.into_iter().flatten().chain(["uts", "mount"]).chain(network).chain(cgroup).map(namespace).collect()
}

fn resources(launch: &Launch, devices: &[Device], host: &HostFacts) -> Value {
    let rule = |kind: &str, major: u32, minor: Option<u32>, access: &str| {
        let mut rule = json!({ "allow": true, "type": kind, "major": major, "access": access });
        if let Some(minor) = minor {
            rule["minor"] = json!(minor);
        }
        rule
    };
    let mut rules = vec![json!({ "allow": launch.options.privileged, "access": "rwm" })];
    // null, zero, full, random, urandom, tty, console, ptmx, and pseudo terminals.
    let usual = [(1, 3), (1, 5), (1, 7), (1, 8), (1, 9), (5, 0), (5, 1), (5, 2)];
    rules.extend(usual.map(|(major, minor)| rule("c", major, Some(minor), "rwm")));
    rules.push(rule("c", 136, None, "rwm"));
    rules.extend(devices.iter().map(|d| rule(kind(d), d.major, Some(d.minor), "rwm")));

    let bytes = |size: Bytes| json!(i64::try_from(size.0).unwrap_or(i64::MAX));
    let mut memory = json!({ "reservation": bytes(launch.resources.memory) });
    if let Some(ceiling) = launch.ceilings.memory {
        memory["limit"] = bytes(ceiling);
        if host.limits_swap {
            // Memory and swap together: swapping isn't more memory.
            memory["swap"] = bytes(ceiling);
        }
    }
    let mut cpu = json!({ "shares": shares(launch.resources.cpu.0), "period": cgroups::CPU_PERIOD_US });
    if let Some(ceiling) = launch.ceilings.cpu {
        // Its own quota would slow down its start. `Containers::limit_cpu` sets that; until then its neighbours are
        // protected by the shares.
        cpu["quota"] = json!(cgroups::cpu_quota_us(ceiling.max(Millicores(limits::START_CPU_MILLIS_MIN))));
    }
    json!({
        "devices": rules,
        "memory": memory,
        "cpu": cpu,
        "pids": { "limit": launch.options.pids.map_or(limits::PIDS_MAX, i64::from) },
    })
}

/// A container's share of a busy processor is what it reserved: 1024 for each core, as everywhere.
fn shares(millis: u32) -> u64 {
    (u64::from(millis) * 1024 / 1000).max(2)
}

fn kind(device: &Device) -> &'static str {
    if device.block { "b" } else { "c" }
}

fn device_node(device: &Device) -> Value {
    json!({
        "path": device.path,
        "type": kind(device),
        "major": device.major,
        "minor": device.minor,
        "fileMode": device.mode,
        "uid": device.uid,
        "gid": device.gid,
    })
}

#[cfg(test)]
pub(crate) mod tests;
