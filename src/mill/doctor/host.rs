//! Inspects a machine without a daemon.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::sync::Arc;
use std::time::Duration;

use mill_drivers_network::datapath::{InputRules, KernelDatapath, Mode};
use mill_drivers_runtime::containerd::Containerd;
use mill_drivers_system::host::{self, Disk};
use mill_drivers_system::sockets::{Listener, PortFilter, ProcSockets, Sockets as _};
use mill_model::limits::MAPPED_PORTS;
use mill_model::ports::Protocol;
use mill_model::{Timings, mesh};
use tokio::net::UnixStream;
use tokio::process::Command;

use super::Node;
use super::abstracts::{self, ReachableSockets};
use super::firewall::{self, Firewall};
use super::mirrors::{self, Mirrors};
use super::private_mode::{self, PrivateMode};
use super::units::{self, Units};
use super::upkeep::{self, Swap};

/// Directories of programs for root, which aren't on every user's PATH.
const ROOTS_PATH: &str = ":/usr/local/sbin:/usr/sbin:/sbin";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Host {
    pub(super) is_root: bool,
    pub(super) kernel: String,
    /// Output of `containerd --version`. `None` if there is no such program, or it gave no answer. `Err` if it failed.
    pub(super) containerd: Option<Result<String, String>>,
    pub(super) runc: Option<Result<String, String>>,
    pub(super) cgroups: Cgroups,
    /// True if the kernel supports overlayfs.
    pub(super) overlay: bool,
    /// True if the requirements of ephemeral volumes are met: `mkfs.ext4`, and loop devices.
    pub(super) mkfs: bool,
    pub(super) loops: bool,
    pub(super) disk: Option<Disk>,
    /// containerd's socket, if one of the machine's is to be used, and whether it answers.
    pub(super) socket: Option<(PathBuf, Answers)>,
    /// The API's port, and who listens there; `Err`: that can't be seen.
    pub(super) port: (u16, Result<Option<Listener>, String>),
    /// Process that listens on the mesh's port. `Err` if this can't be determined.
    pub(super) mesh_port: Result<Option<Listener>, String>,
    /// Processes that listen on the ports of websites. `Err` if this can't be determined.
    pub(super) web_ports: Result<Vec<Listener>, String>,
    /// Treatment of packets from the mesh by the packet filter.
    pub(super) firewall: Firewall,
    /// True if the node has an identity in a cluster.
    pub(super) is_member: bool,
    pub(super) iptables: Option<InputRules>,
    pub(super) private_mode: PrivateMode,
    /// True if this machine has a mesh of its own.
    pub(super) has_mesh: bool,
    /// Mode in which ports are mapped, or would be.
    pub(super) mapping: Mode,
    /// Processes that listen in the pool of mapped ports and aren't containers. `Err` if this can't be determined.
    pub(super) pool: Result<Vec<Listener>, String>,
    /// The service manager's units; `None`: systemd isn't here.
    pub(super) units: Option<Units>,
    /// Number of files that the daemon may have open. `None` if the check doesn't run in the daemon.
    pub(super) open_files: Option<u64>,
    pub(super) swap: Swap,
    /// True if a time service keeps the clock. `None` if this can't be determined.
    pub(super) clock: Option<bool>,
    /// Abstract Unix sockets that containers can reach.
    pub(super) abstracts: ReachableSockets,
    pub(super) mirrors: Mirrors,
}

/// Time that containerd has to tell its version, which takes it milliseconds.
const ANSWERS_WITHIN: Duration = Duration::from_secs(3);

/// Result of checking that a process answers at a socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Answers {
    Yes,
    /// No process answers, or there is no such socket.
    No,
    /// It takes connections, and says nothing.
    Silent,
    /// It is another's: only root can tell.
    Forbidden,
}

/// Layout of the control groups.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Cgroups {
    /// Mount point of cgroup v2.
    pub(super) v2: Option<PathBuf>,
    /// Controllers that v1 hierarchies have.
    pub(super) v1: Vec<String>,
    /// Controllers that v2 has.
    pub(super) v2_controllers: Vec<String>,
}

/// Looks. What can't be seen is left out, and judged so.
pub(super) async fn look(node: &Node) -> Host {
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let mut cgroups = read_mounts(&mounts);
    if let Some(v2) = &cgroups.v2 {
        let controllers = fs::read_to_string(v2.join("cgroup.controllers")).unwrap_or_default();
        cgroups.v2_controllers = controllers.split_whitespace().map(str::to_owned).collect();
    }
    let filesystems = fs::read_to_string("/proc/filesystems").unwrap_or_default();
    let kernel = host::kernel();
    // A module that isn't loaded yet isn't listed, but its file is there.
    let module = Path::new("/lib/modules").join(&kernel).join("kernel/fs/overlayfs");
    Host {
        is_root: host::is_root(),
        containerd: version("containerd").await,
        runc: version("runc").await,
        cgroups,
        overlay: filesystems.lines().any(|line| line.ends_with("\toverlay")) || module.exists(),
        mkfs: matches!(version("mkfs.ext4").await, Some(Ok(_))),
        loops: Path::new("/dev/loop-control").exists(),
        disk: host::disk(&node.data_dir),
        socket: match &node.containerd {
            Some(socket) => Some((socket.clone(), answers(socket).await)),
            None => None,
        },
        port: (node.port, listener(node.port, Protocol::Tcp).await),
        mesh_port: listener(mesh::PORT, Protocol::Udp).await,
        web_ports: web_listeners().await,
        firewall: firewall::look().await,
        is_member: node.data_dir.join("node.kdl").exists(),
        iptables: InputRules::read().await,
        private_mode: private_mode::look().await,
        has_mesh: Path::new("/proc/sys/net/ipv4/conf").join(mesh::INTERFACE).exists(),
        mapping: match &node.mode {
            Some(mode) => mode.clone(),
            None => KernelDatapath::probe().await,
        },
        pool: strangers(&node.cgroup_parent).await,
        units: units::look().await,
        open_files: node.mode.as_ref().and_then(|_| upkeep::files_allowed()),
        swap: upkeep::look_at_swap(),
        clock: upkeep::is_clock_kept().await,
        abstracts: abstracts::look(&node.cgroup_parent).await,
        mirrors: mirrors::look(),
        kernel,
    }
}

/// Asks the containerd at a socket for its version.
async fn answers(socket: &Path) -> Answers {
    match UnixStream::connect(socket).await {
        // A containerd that hangs is still connected to by the kernel.
        Ok(_) => {
            let containerd = Containerd::new(socket, Arc::default());
            let asked = tokio::time::timeout(ANSWERS_WITHIN, containerd.version()).await;
            if asked.is_ok_and(|version| version.is_ok()) { Answers::Yes } else { Answers::Silent }
        }
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Answers::Forbidden,
        Err(_) => Answers::No,
    }
}

async fn listener(port: u16, protocol: Protocol) -> Result<Option<Listener>, String> {
    let found = ProcSockets::default().listeners(&PortFilter::Ports([port].into())).await;
    let found = found.map_err(|error| error.to_string())?;
    Ok(found.into_iter().find(|listener| listener.protocol == protocol))
}

async fn web_listeners() -> Result<Vec<Listener>, String> {
    let found = ProcSockets::default().listeners(&PortFilter::Ports([80, 443].into())).await;
    let found = found.map_err(|error| error.to_string())?;
    Ok(found.into_iter().filter(|listener| listener.protocol == Protocol::Tcp).collect())
}

/// Returns the processes that listen in the range of mapped ports and are neither containers nor Mill.
async fn strangers(cgroup_parent: &str) -> Result<Vec<Listener>, String> {
    let (first, last) = (*MAPPED_PORTS.start(), *MAPPED_PORTS.end());
    let sockets = ProcSockets::with_containers(cgroup_parent);
    let found = sockets.listeners(&PortFilter::Range(first, last)).await;
    let is_strange = |listener: &Listener| {
        listener.process.as_ref().is_some_and(|process| process.container.is_none() && process.name != "mill")
    };
    Ok(found.map_err(|error| error.to_string())?.into_iter().filter(is_strange).collect())
}

/// Returns the output of a program if it comes in time.
pub(super) async fn said_by(program: &str, arguments: &[&str]) -> Option<Output> {
    let mut command = Command::new(program);
    let path = std::env::var("PATH").unwrap_or_default() + ROOTS_PATH;
    command.args(arguments).env("PATH", path).stdin(Stdio::null()).kill_on_drop(true);
    tokio::time::timeout(Timings::default().version_deadline, command.output()).await.ok()?.ok()
}

async fn version(program: &str) -> Option<Result<String, String>> {
    let argument = if program.starts_with("mkfs") { "-V" } else { "--version" };
    let output = said_by(program, &[argument]).await?;
    // mkfs.ext4 says it on stderr.
    let text = if output.stdout.is_empty() { output.stderr } else { output.stdout };
    let text = String::from_utf8_lossy(&text);
    let line = text.lines().next().unwrap_or_default().to_owned();
    Some(if output.status.success() {
        Ok(line)
    } else {
        Err(format!("it can't run ({}): {line}", output.status))
    })
}

/// Finds the cgroup hierarchies in the text of `/proc/self/mounts` (proc(5)).
fn read_mounts(text: &str) -> Cgroups {
    const CONTROLLERS: [&str; 6] = ["cpu", "cpuset", "memory", "pids", "blkio", "devices"];
    let mut cgroups = Cgroups::default();
    for line in text.lines() {
        let mut fields = line.split(' ');
        let (Some(_), Some(path), Some(kind), Some(options)) =
            (fields.next(), fields.next(), fields.next(), fields.next())
        else {
            continue;
        };
        match kind {
            "cgroup2" if cgroups.v2.is_none() => cgroups.v2 = Some(path.into()),
            "cgroup" => {
                let found =
                    options.split(',').filter(|option| CONTROLLERS.contains(option)).map(str::to_owned);
                cgroups.v1.extend(found);
            }
            _ => {}
        }
    }
    cgroups
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_layouts_of_control_groups_are_read() {
        let hybrid = "\
sysfs /sys sysfs rw 0 0
tmpfs /sys/fs/cgroup tmpfs ro,mode=755 0 0
cgroup2 /sys/fs/cgroup/unified cgroup2 rw,nsdelegate 0 0
cgroup /sys/fs/cgroup/systemd cgroup rw,xattr,name=systemd 0 0
cgroup /sys/fs/cgroup/cpu,cpuacct cgroup rw,cpu,cpuacct 0 0
cgroup /sys/fs/cgroup/memory cgroup rw,memory 0 0
";
        let read = read_mounts(hybrid);
        assert_eq!(read.v2.as_deref(), Some(Path::new("/sys/fs/cgroup/unified")));
        assert_eq!(read.v1, ["cpu", "memory"]);
        let unified = read_mounts("cgroup2 /sys/fs/cgroup cgroup2 rw 0 0\n");
        assert_eq!((unified.v2, unified.v1), (Some("/sys/fs/cgroup".into()), vec![]));
        assert_eq!(read_mounts("nonsense\n\n"), Cgroups::default());
    }

    #[tokio::test]
    async fn a_socket_answers_or_does_not_and_a_port_names_its_holder() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("c.sock");
        assert_eq!(answers(&socket).await, Answers::No);
        let listening = tokio::net::UnixListener::bind(&socket).unwrap();
        assert_eq!(answers(&socket).await, Answers::Silent, "it takes connections and never answers");
        drop(listening);
        assert_eq!(answers(&socket).await, Answers::No, "a dead one's file is there");

        let tcp = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let holder = listener(tcp.local_addr().unwrap().port(), Protocol::Tcp).await.unwrap().unwrap();
        assert_eq!(holder.process.unwrap().pid, std::process::id());
    }

    #[tokio::test]
    async fn a_program_that_is_missing_has_no_version() {
        assert_eq!(version("mill-has-no-such-program").await, None);
        assert!(matches!(version("false").await, Some(Err(_))), "one that fails has none either");
    }
}
