//! `GET /v1/status`: the cluster on one page.

use std::collections::BTreeSet;

use mill_model::problem::Problem;
use mill_model::{Advice, NodeName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::client::{Api, ClientError};
use crate::deploys::Deploy;
use crate::endpoint::{Endpoint, Route, Text};
use crate::nodes::Node;
use crate::services::Service;
use crate::{backups, notify, provider, seal, volumes};

pub const GET: Endpoint<(), (), Status> = Endpoint::get("/v1/status", "Show the cluster on one page");
pub const OPENAPI: Endpoint<(), (), serde_json::Value> =
    Endpoint::get("/v1/openapi.json", "Describe every route, shape and refusal as OpenAPI 3.1");
pub const METRICS: Endpoint<(), (), Text> =
    Endpoint::get("/v1/metrics", "Read the node's metrics for Prometheus").access(Access::Metrics);
pub const PROBLEMS: Endpoint<(), (), Problems> =
    Endpoint::get("/v1/problems", "List all that is wrong in the cluster, with remedies");

pub(crate) const ROUTES: &[Route] = &[GET.route, PROBLEMS.route, OPENAPI.route, METRICS.route];

impl Api {
    pub async fn status(&self) -> Result<Status, ClientError> {
        self.call(GET, &(), &()).await
    }
}

/// The cluster on one page.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Status {
    /// The node that answers.
    pub node: NodeName,
    /// Version of its binary.
    pub version: String,
    /// Current leader. `None` if there is none; writes are then refused.
    #[serde(default)]
    pub leader: Option<NodeName>,
    /// Its nodes, by name.
    pub nodes: Vec<Node>,
    /// Its services and tasks, by project and name.
    pub services: Vec<Service>,
    /// Deploys that haven't ended.
    pub deploys: Vec<Deploy>,
    /// Problems that an operator should know of, such as an almost full disk or a clock that jumped.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// All that is wrong in the cluster.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Problems {
    /// The urgent ones first.
    pub problems: Vec<Problem>,
    /// Nodes that didn't answer. Problems of their disks and volumes are missing.
    pub silent_nodes: BTreeSet<NodeName>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Alarm {
    /// The log can't be read or written.
    LogTrouble,
    NoLeader,
    /// The node applies the log no more.
    Halted,
    /// The node's kernel maps no ports.
    Unmapped,
    /// The node doesn't serve all routes.
    Ingress,
    /// A website gets no certificate, or its certificate isn't renewed.
    Certificate,
    /// The node couldn't write a scheduled backup.
    Backup,
    /// A backup to the store has failed or is late.
    StoreBackup,
    /// Two living nodes don't reach each other.
    Apart,
    /// The container runtime of a node doesn't answer.
    Runtime,
    /// A volume has little room left.
    VolumeFull,
    /// A volume has next to no room left.
    VolumeCritical,
    /// The file system of a volume has errors.
    VolumeDamaged,
    /// A node had foreign data under the name of a new volume.
    VolumeSetAside,
    /// A cloud volume doesn't get to its node.
    VolumeWaits,
    /// An NFS server doesn't answer a node.
    FileServer,
    /// The node lacks the root key.
    Sealed,
    /// A node's disk has little room left.
    DiskFilling,
    /// A node's disk has next to no room left.
    DiskFull,
    /// The password of a registry login expires, or has.
    PasswordExpires,
    /// The node's clock was set.
    ClockSet,
    /// A receiver of notifications can't be reached.
    Notification,
    /// The collector doesn't take logs or traces.
    Shipping,
}

mill_model::every!(Alarm: LogTrouble, NoLeader, Halted, Unmapped, Ingress, Certificate, Backup, StoreBackup, Apart, Runtime, VolumeFull, VolumeCritical, VolumeDamaged, VolumeSetAside, VolumeWaits, FileServer, Sealed, DiskFilling, DiskFull, PasswordExpires, ClockSet, Notification, Shipping);

impl Alarm {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::LogTrouble => "the log is in trouble",
            Self::NoLeader => "the cluster has no leader",
            Self::Halted => "this node applies the log no more",
            Self::Unmapped => "this node's kernel maps no ports",
            Self::Ingress => "this node doesn't serve all routes",
            Self::Certificate => "a website's certificate is missing or isn't renewed",
            Self::Backup => "this node's last backup failed",
            Self::StoreBackup => "a backup is missing",
            Self::Apart => "two nodes don't reach each other",
            Self::Runtime => "a node's containerd doesn't answer",
            Self::VolumeFull => "a volume is nearly full",
            Self::VolumeCritical => "a volume is nearly full, and its writes are about to fail",
            Self::VolumeDamaged => "a volume is damaged",
            Self::VolumeSetAside => "foreign data had a volume's name",
            Self::VolumeWaits => "a cloud volume waits",
            Self::FileServer => "a file server doesn't answer",
            Self::Sealed => "this node is sealed",
            Self::DiskFilling => "a node's disk is filling up",
            Self::DiskFull => "a node's disk is nearly full",
            Self::PasswordExpires => "a registry's password expires",
            Self::ClockSet => "this node's clock was set",
            Self::Notification => "a notification can't be delivered",
            Self::Shipping => "logs or traces can't be shipped",
        }
    }

    /// Returns its word in [`Problem::kind`]. Two degrees of one problem have the same.
    pub const fn kind(self) -> &'static str {
        match self {
            Self::LogTrouble => "log",
            Self::NoLeader => "no_leader",
            Self::Halted => "halted",
            Self::Unmapped => "unmapped",
            Self::Ingress => "ingress",
            Self::Certificate => "certificate",
            Self::Backup => "node_backup",
            Self::StoreBackup => "backup",
            Self::Apart => "nodes_apart",
            Self::Runtime => "runtime",
            Self::VolumeFull | Self::VolumeCritical => "volume_full",
            Self::VolumeDamaged => "volume_damaged",
            Self::VolumeSetAside => "volume_set_aside",
            Self::VolumeWaits => "volume_waits",
            Self::FileServer => "file_server",
            Self::Sealed => "sealed",
            Self::DiskFilling | Self::DiskFull => "disk_full",
            Self::PasswordExpires => "password_expires",
            Self::ClockSet => "clock_set",
            Self::Notification => "notification",
            Self::Shipping => "shipping",
        }
    }

    /// Returns true if it always affects users, or is about to.
    pub const fn is_urgent(self) -> bool {
        matches!(
            self,
            Self::LogTrouble
                | Self::NoLeader
                | Self::Halted
                | Self::Ingress
                | Self::Apart
                | Self::Runtime
                | Self::VolumeCritical
                | Self::VolumeDamaged
                | Self::FileServer
                | Self::Sealed
                | Self::DiskFull
        )
    }

    /// Returns the meaning of the state, and advice for the user.
    pub const fn advice(self) -> Advice {
        match self {
            Self::LogTrouble => Advice::mend(
                "the disk under the data directory is full, read-only, or fails: what runs goes on, writes are refused",
                "make room, mount it writable, or see `dmesg`; the node goes on by itself when it can write again",
            ),
            Self::NoLeader => Advice::mend(
                "what runs goes on, writes are refused",
                "for longer than some seconds: `mill doctor`, and `journalctl -u mill` on the node",
            ),
            Self::Halted => Advice::mend(
                "it met an entry that it can't apply, of a newer version or damaged: it takes no part until that is mended",
                "install the version of Mill that the other nodes run; on a single node, the one that ran before",
            ),
            Self::Unmapped => Advice::mend(
                "programs must listen on $PORT, and service addresses aren't served",
                "`mill doctor` says what the kernel lacks",
            ),
            Self::Ingress => Advice::mend(
                "visitors who come to this node don't reach every site, or see a certificate that browsers don't trust",
                "if another program has port 80, 443 or one of `listen`, the warning names it: stop it, and the node goes on by itself. If \
                 places for visitors run out, let the hosts point to more nodes",
            ),
            Self::Certificate => Advice::mend(
                "it is tried again, after a longer pause each time; without a valid certificate visitors come by HTTP, and \
                 browsers warn of the HTTPS address",
                "`mill cert list` says why: most often the host's DNS record doesn't lead to a node, or port 80 is closed. A \
                 certificate of your own is replaced by `mill cert add`",
            ),
            Self::Backup => Advice::mend(
                "the backups from before are still there; it is tried again every ten minutes",
                "make room, mount the directory, or mend the `backup-…` settings in `/etc/mill/node.kdl`",
            ),
            Self::Apart => Advice::mend(
                "others reach both, so neither is down; but what one of them asks of the other waits or fails: the leader's \
                 orders, visitors' requests, connections between services",
                "let UDP port 51820 through in both directions between them, and all that comes by mill0; without a mesh \
                 TCP 4401, UDP 4402 and 20000–29999; `mill mesh --node NODE` shows each one's view",
            ),
            Self::Runtime => Advice::mend(
                "what runs there goes on; the node gets no replicas, and after half a minute its replicas are replaced on others",
                "`systemctl restart containerd` on the node: containers outlive that; `mill doctor` there says more",
            ),
            Self::VolumeFull | Self::VolumeCritical => volumes::VOLUME_FULL,
            Self::StoreBackup => backups::BACKUP_MISSING,
            Self::VolumeDamaged => volumes::VOLUME_DAMAGED,
            Self::VolumeSetAside => volumes::VOLUME_SET_ASIDE,
            Self::VolumeWaits => provider::VOLUME_WAITS,
            Self::FileServer => volumes::FILE_SERVER,
            Self::Sealed => seal::SEALED,
            Self::Notification => notify::UNDELIVERED,
            Self::Shipping => crate::shipping::UNSHIPPED,
            Self::DiskFilling => Advice::mend(
                "nothing is refused yet; containers share the disk, and one alone can fill it",
                "`mill top --sort disk` shows who takes it; `disk \"10G\"` in a service limits it",
            ),
            Self::DiskFull => Advice::mend(
                "once it is full, programs on the node can't write, their output is dropped, and it starts no containers",
                "stop or restart who takes most, which removes what it wrote outside of its volumes, and give it a `disk` limit",
            ),
            Self::PasswordExpires => Advice::mend(
                "from then on no node gets images of that registry that it doesn't have, say to replace a replica",
                "`mill registry login HOST` with a new one. With `credential-helpers` in /etc/mill/node.kdl each node gets \
                 its own in time; then `mill registry logout HOST`",
            ),
            Self::ClockSet => Advice::mend(
                "deadlines and failure detection don't mind; expiry and retention go by the new time, never backwards",
                "is a time service running (`timedatectl`)? The warning goes away after a day",
            ),
        }
    }
}
