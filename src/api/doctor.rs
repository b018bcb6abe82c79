//! `GET /v1/doctor`: what a node finds wrong with its machine.

use mill_model::{Advice, NodeName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::client::{Api, ClientError};
use crate::endpoint::{Answerer, Endpoint};

pub const GET: Endpoint<(), (), Report> = Endpoint::get("/v1/doctor", "Run diagnostic checks on a node")
    .access(Access::SeeAll)
    .answerer(Answerer::Named)
    .without_cluster();

impl Api {
    pub async fn doctor(&self) -> Result<Report, ClientError> {
        self.call(GET, &(), &()).await
    }
}

/// Findings of a node, or of the CLI on a machine without a daemon.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Report {
    /// Node that made the report; `None`: a machine without a daemon.
    #[serde(default)]
    pub node: Option<NodeName>,
    /// Results of all checks, in order.
    pub findings: Vec<Finding>,
}

impl Report {
    /// Returns true if a finding prevents Mill from working.
    pub fn is_failed(&self) -> bool {
        self.findings.iter().any(|finding| finding.level == Level::Fail)
    }
}

/// One thing that was looked at.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Finding {
    /// Name of the check: a word of [`Check`].
    pub check: String,
    /// Severity of the finding.
    pub level: Level,
    /// Observed state, in words.
    pub what: String,
    /// Consequence of the problem; always there unless `level` is ok.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// Advice for fixing the problem; always there unless `level` is ok.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fix: Option<String>,
}

impl Finding {
    /// All is well.
    pub fn ok(check: Check, what: impl Into<String>) -> Self {
        Self { check: check.as_str().to_owned(), level: Level::Ok, what: what.into(), why: None, fix: None }
    }

    /// Mill works, but not as well as it could.
    pub fn warn(check: Check, what: impl Into<String>, fix: impl Into<String>) -> Self {
        let why = Some(check.advice().means.to_owned());
        Self { level: Level::Warn, why, fix: Some(fix.into()), ..Self::ok(check, what) }
    }

    /// Mill can't work like this.
    pub fn fail(check: Check, what: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { level: Level::Fail, ..Self::warn(check, what, fix) }
    }
}

/// Severity of a finding.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Level {
    /// No problem was found.
    #[default]
    Ok,
    /// Mill works, but not as well as it could.
    Warn,
    /// Mill can't work like this.
    Fail,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Check {
    /// The daemon's settings.
    Settings,
    /// Root privileges of the process that runs the checks.
    Root,
    /// The kernel's version.
    Kernel,
    Containerd,
    Runc,
    /// Layout of the control groups.
    Cgroups,
    /// Kernel support for overlayfs.
    Overlayfs,
    /// Tools with which volumes are created.
    Volumes,
    /// Room under the data directory.
    Disk,
    ContainerdSocket,
    /// Process that holds the API's port.
    ApiPort,
    MappedPorts,
    /// Other processes that listen on ports of the mapped range.
    PortPool,
    /// The service manager's units.
    Units,
    /// The plane's unit.
    PlaneUnit,
    /// Watchdog of the service manager.
    Watchdog,
    /// Limit of open files.
    OpenFiles,
    /// Swap: memory contents may reach a disk.
    Swap,
    /// Time service that keeps the clock correct.
    Clock,
    /// Process that holds the mesh's port.
    MeshPort,
    /// Packet filter that may drop what other nodes send.
    Firewall,
    /// Requirements of private mode.
    PrivateMode,
    /// Requirements of mirrored volumes.
    Mirrors,
    /// Connections of containers in private mode through the node.
    ContainerPaths,
    /// Other nodes that this one, or each other, can't reach.
    Nodes,
    /// Nodes whose votes the cluster needs to change anything.
    Quorum,
    /// Certificates of websites.
    Certificates,
    /// Data that nothing backs up.
    Backups,
    /// Processes that hold the ports of websites.
    WebPorts,
    /// Programs of the node that are reachable at abstract Unix sockets.
    AbstractSockets,
    Daemon,
}

mill_model::every!(
    Check: Settings, Root, Kernel, Containerd, Runc, Cgroups, Overlayfs, Volumes, Disk, ContainerdSocket, ApiPort, MappedPorts, PortPool, Units, PlaneUnit, Watchdog, OpenFiles, Swap, Clock, MeshPort, Firewall, PrivateMode, Mirrors, ContainerPaths, Nodes, Quorum, Certificates, Backups, WebPorts, AbstractSockets, Daemon
);

impl Check {
    /// The word: `check` of a finding.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Settings => "settings",
            Self::Root => "root",
            Self::Kernel => "kernel",
            Self::Containerd => "containerd",
            Self::Runc => "runc",
            Self::Cgroups => "cgroups",
            Self::Overlayfs => "overlayfs",
            Self::Volumes => "volumes",
            Self::Disk => "disk",
            Self::ContainerdSocket => "containerd socket",
            Self::ApiPort => "api port",
            Self::MappedPorts => "mapped ports",
            Self::PortPool => "port pool",
            Self::Units => "units",
            Self::PlaneUnit => "plane unit",
            Self::Watchdog => "watchdog",
            Self::OpenFiles => "open files",
            Self::Swap => "swap",
            Self::Clock => "clock",
            Self::MeshPort => "mesh port",
            Self::Nodes => "nodes",
            Self::Firewall => "firewall",
            Self::PrivateMode => "private mode",
            Self::Mirrors => "mirrors",
            Self::ContainerPaths => "container paths",
            Self::Quorum => "quorum",
            Self::Certificates => "certificates",
            Self::Backups => "backups",
            Self::WebPorts => "web ports",
            Self::AbstractSockets => "abstract sockets",
            Self::Daemon => "daemon",
        }
    }

    /// Returns the consequence of a failed check and the general fix. A finding's own fix is more specific.
    pub const fn advice(self) -> Advice {
        Advice::mend(self.why(), self.fix())
    }

    const fn why(self) -> &'static str {
        match self {
            Self::Settings => "the daemon doesn't start with invalid settings",
            Self::Root => "creating cgroups, mounts and BPF programs requires root",
            Self::Kernel => "older kernels lack features that containers and port mapping need",
            Self::Containerd => "containerd stores images and runs containers",
            Self::Runc => "runc creates the containers",
            Self::Cgroups => "cgroups enforce `cpu` and `memory` limits, and measure resource usage",
            Self::Overlayfs => "overlayfs puts a container's writable layer on top of its image",
            Self::Volumes => "a volume with a size has its own file system, so that it can't fill the disk",
            Self::Disk => {
                "the disk holds images, logs and the cluster state; when it is full, writes are refused"
            }
            Self::ContainerdSocket => "the daemon connects to containerd through this socket",
            Self::ApiPort => "clients reach the API on this port, including those on other machines",
            Self::MappedPorts => {
                "with kernel port mapping, images run unchanged; without it, programs must listen on $PORT"
            }
            Self::PortPool => {
                "each declared port is mapped to a port from the pool; ports that other programs hold are unavailable"
            }
            Self::Units => "systemd monitors Mill, and restarts it after a crash or a reboot",
            Self::PlaneUnit => {
                "the data plane reads container output; without it, a container that logs a lot blocks"
            }
            Self::Watchdog => "the watchdog detects and restarts a hung daemon",
            Self::OpenFiles => {
                "each container uses file descriptors of the daemon and the data plane, and inherits the daemon's limit"
            }
            Self::Swap => "swap can write secrets to disk, and lets a container exceed its `memory` limit",
            Self::Clock => "certificates, tokens and the timestamps of logs and events depend on the clock",
            Self::MeshPort => "other nodes connect to this UDP port with WireGuard",
            Self::Firewall => {
                "traffic between nodes arrives decrypted on mill0; a firewall that drops it prevents nodes from joining"
            }
            Self::Nodes => {
                "requests between two nodes hang or fail, although neither is down and other nodes reach both"
            }
            Self::Quorum => {
                "deploys, scaling and rescheduling need a majority of the voters; containers keep running"
            }
            Self::Certificates => {
                "without a valid certificate, clients are served over HTTP, and browsers show a warning for HTTPS"
            }
            Self::PrivateMode => {
                "Compose services run in private mode, in which each container has its own network"
            }
            Self::Mirrors => "`availability: high` sends each write of a volume to a second node",
            Self::ContainerPaths => "a firewall drops the connections of containers in private mode",
            Self::Backups => "data without a backup is lost with its node's disk",
            Self::WebPorts => "all routes are served on ports 80 and 443; other nodes still serve them",
            Self::AbstractSockets => {
                "containers share the node's abstract sockets; a program that listens on one can mistake a \
                 container's root for the node's root"
            }
            Self::Daemon => {
                "without the daemon, nothing is scheduled and the API is unavailable; containers keep running"
            }
        }
    }

    const fn fix(self) -> &'static str {
        match self {
            Self::Settings => {
                "fix /etc/mill/node.kdl, the flags or the environment; `mill daemon --help` lists all settings"
            }
            Self::Root => "run it with sudo",
            Self::Kernel => "upgrade to Linux 5.10 or later; port mapping needs 5.12",
            Self::Containerd => "`apt-get install containerd`",
            Self::Runc => "`apt-get install runc`",
            Self::Cgroups => "boot with systemd's defaults, or mount cgroup2 at /sys/fs/cgroup",
            Self::Overlayfs => "run `modprobe overlay`, and add the module to /etc/modules",
            Self::Volumes => "`apt-get install e2fsprogs`, `modprobe loop`",
            Self::Disk => "free disk space, or use another disk with `--data-dir`",
            Self::ContainerdSocket => "`systemctl start containerd`, or `--containerd own`",
            Self::ApiPort => {
                "stop the program that uses the port, or choose another API port with `--listen`"
            }
            Self::MappedPorts => {
                "use Linux 5.12 or later with BPF and cgroup v2, and run the daemon as root with access to both"
            }
            Self::PortPool => "move those programs to ports outside 20000–29999",
            Self::Units => {
                "`apt-get install --reinstall mill`; make your own changes with `systemctl edit mill`"
            }
            Self::PlaneUnit => "`systemctl enable --now mill-plane`",
            Self::Watchdog => "remove `WatchdogSec=0` from the drop-ins: `systemctl edit mill`",
            Self::OpenFiles => "`LimitNOFILE=65536` in `systemctl edit mill`",
            Self::Swap => "run `swapoff -a` and remove swap from /etc/fstab, or boot with `swapaccount=1`",
            Self::Clock => "`timedatectl set-ntp true`, or install chrony",
            Self::MeshPort => {
                "move the other program, possibly another WireGuard, to a different port, or disable the mesh: `--mesh none`"
            }
            Self::Firewall => {
                "allow all incoming traffic on mill0 before a node joins: `ufw allow in on mill0`, `firewall-cmd \
                 --permanent --zone=trusted --add-interface=mill0`, or in nftables `iifname \"mill0\" accept`"
            }
            Self::Nodes => {
                "allow UDP port 51820 in both directions between the nodes, and all traffic on mill0; without a mesh, \
                 allow TCP 4401, UDP 4401–4402 and 20000–29999"
            }
            Self::Quorum => {
                "start the nodes that are down; if they are permanently lost, run `mill recover` on a surviving node"
            }
            Self::Certificates => {
                "check that the host's DNS record points to a node and that port 80 is open; `mill cert list` shows \
                 the next retry"
            }
            Self::PrivateMode => {
                "use Linux 5.15 or later and install nftables, or write `x-mill: {network: mapped}` in Compose files"
            }
            Self::Mirrors => {
                "use a kernel with DRBD 8.4, device-mapper and WireGuard, and restart the daemon"
            }
            Self::ContainerPaths => {
                "add the rule that `mill doctor` prints; Mill adds its own only to iptables, ufw and firewalld"
            }
            Self::Backups => "`mill backup store set LOCATION`, then `mill backup schedule nightly`",
            Self::WebPorts => {
                "stop the program that uses the ports, or move it to another port and give it a route"
            }
            Self::AbstractSockets => {
                "use Linux 6.12 or later with Landlock, which blocks this access, or make the program listen on a socket file"
            }
            Self::Daemon => "`systemctl start mill`, or `mill dev` to try Mill out",
        }
    }
}
