//! `GET /v1/doctor`: what a node finds wrong with its machine.

use mill_model::{Advice, NodeName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::client::{Api, ClientError};
use crate::endpoint::{Answerer, Endpoint};

pub const GET: Endpoint<(), (), Report> = Endpoint::get("/v1/doctor", "Check a node's machine")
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
    /// Other nodes that this one, or each other, can't reach.
    Nodes,
    /// Nodes whose votes the cluster needs to change anything.
    Quorum,
    /// Certificates of websites.
    Certificates,
    /// Processes that hold the ports of websites.
    WebPorts,
    /// Programs of the node that are reachable at abstract Unix sockets.
    AbstractSockets,
    Daemon,
}

mill_model::every!(
    Check: Settings, Root, Kernel, Containerd, Runc, Cgroups, Overlayfs, Volumes, Disk, ContainerdSocket, ApiPort, MappedPorts, PortPool, Units, PlaneUnit, Watchdog, OpenFiles, Swap, Clock, MeshPort, Firewall, Nodes, Quorum, Certificates, WebPorts, AbstractSockets, Daemon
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
            Self::Quorum => "quorum",
            Self::Certificates => "certificates",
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
            Self::Settings => "a daemon doesn't start with settings that it can't use",
            Self::Root => "only root makes cgroups, mounts and BPF programs",
            Self::Kernel => "older kernels lack what containers and mapped ports are made of",
            Self::Containerd => "it keeps images and runs containers",
            Self::Runc => "it makes the containers",
            Self::Cgroups => "they hold a container to its `cpu` and `memory`, and count what it uses",
            Self::Overlayfs => "a container's files are an image's with its own over them",
            Self::Volumes => "volumes are file systems of their own, so that one can't fill the disk",
            Self::Disk => {
                "images, logs and the cluster's state are on it: when it is full, writes are refused"
            }
            Self::ContainerdSocket => "the daemon speaks to containerd there",
            Self::ApiPort => "the API is reached there, from other machines too",
            Self::MappedPorts => "by the kernel any image works as it is; else programs must listen on $PORT",
            Self::PortPool => {
                "a declared port is reached at a port of the pool, and one that another program holds is no use"
            }
            Self::Units => "systemd starts Mill again after a crash and a reboot, and watches it",
            Self::PlaneUnit => "it reads what containers print: one that prints much waits for it",
            Self::Watchdog => "a daemon that hangs is found and started again",
            Self::OpenFiles => {
                "each container takes some of the daemon's and the plane's, and is given the daemon's own limit"
            }
            Self::Swap => {
                "memory that is swapped is on the disk, secrets too, and a container outgrows its `memory` in it"
            }
            Self::Clock => "certificates, tokens and the times of logs and events go by it",
            Self::MeshPort => "other nodes reach this one there, by WireGuard over UDP",
            Self::Firewall => {
                "what nodes send each other comes in decrypted by mill0: a firewall that drops it there keeps a node from joining"
            }
            Self::Nodes => {
                "what one node asks of the other waits or fails, though others reach both and neither is down"
            }
            Self::Quorum => {
                "no deploy, scaling or move happens without most of the voters; what runs goes on"
            }
            Self::Certificates => {
                "without a valid one visitors come by HTTP, and browsers warn of the HTTPS address"
            }
            Self::WebPorts => {
                "visitors of all routes come to ports 80 and 443; other nodes serve them meanwhile"
            }
            Self::AbstractSockets => {
                "containers share the node's network and these sockets with it: a program that listens at one can take \
                 root in a container for the node's root"
            }
            Self::Daemon => "without one nothing is decided and the API doesn't answer; what runs goes on",
        }
    }

    const fn fix(self) -> &'static str {
        match self {
            Self::Settings => {
                "put /etc/mill/node.kdl, flags and environment right; `mill daemon --help` has them all"
            }
            Self::Root => "run it with sudo",
            Self::Kernel => "upgrade to Linux 5.10 or later; mapped ports want 5.12",
            Self::Containerd => "`apt-get install containerd`",
            Self::Runc => "`apt-get install runc`",
            Self::Cgroups => "boot with systemd's defaults, or mount cgroup2 at /sys/fs/cgroup",
            Self::Overlayfs => "`modprobe overlay`, and /etc/modules to keep it",
            Self::Volumes => "`apt-get install e2fsprogs`, `modprobe loop`",
            Self::Disk => "make room, or put the data elsewhere with `--data-dir`",
            Self::ContainerdSocket => "`systemctl start containerd`, or `--containerd own`",
            Self::ApiPort => "stop what holds it, or give the API another port with `--listen`",
            Self::MappedPorts => {
                "Linux 5.12 or later with BPF and cgroup v2, and a daemon that runs as root and may use both"
            }
            Self::PortPool => "let those programs listen elsewhere than at 20000–29999",
            Self::Units => {
                "`apt-get install --reinstall mill`; changes of your own belong into `systemctl edit mill`"
            }
            Self::PlaneUnit => "`systemctl enable --now mill-plane`",
            Self::Watchdog => "take `WatchdogSec=0` out of the drop-ins: `systemctl edit mill`",
            Self::OpenFiles => "`LimitNOFILE=65536` in `systemctl edit mill`",
            Self::Swap => "`swapoff -a`, and take it out of /etc/fstab; or boot with `swapaccount=1`",
            Self::Clock => "`timedatectl set-ntp true`, or install chrony",
            Self::MeshPort => {
                "let what holds it, another WireGuard perhaps, listen elsewhere, or do without a mesh: `--mesh none`"
            }
            Self::Firewall => {
                "let in all that comes by mill0, before a node joins: `ufw allow in on mill0`, \
                 `firewall-cmd --permanent --zone=trusted --add-interface=mill0`, or in nftables `iifname \"mill0\" accept`"
            }
            Self::Nodes => {
                "let UDP port 51820 through in both directions between them, and all that comes by mill0; without a mesh \
                 TCP 4401, UDP 4402 and 20000–29999"
            }
            Self::Quorum => {
                "start the nodes that are down; if they are lost for good, `mill recover` on one that is left"
            }
            Self::Certificates => {
                "most often the host's DNS record doesn't lead to a node, or port 80 is closed; `mill cert list` shows when it is \
                 tried again"
            }
            Self::WebPorts => "stop what holds them, or let it listen elsewhere and give it a route",
            Self::AbstractSockets => {
                "Linux 6.12 or later with Landlock keeps containers from them; else let the program listen at a path"
            }
            Self::Daemon => "`systemctl start mill`, or `mill dev` to try Mill out",
        }
    }
}
