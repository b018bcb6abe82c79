//! Lists the warnings of `GET /v1/status`, each with its text and its advice.

use mill_model::Advice;

use crate::{backups, notify, provider, seal, volumes};

const LOG_TROUBLE: Advice = Advice::mend(
    "the data directory's disk is full, read-only or failing: containers keep running, but writes are refused",
    "free disk space, remount the disk writable, or check `dmesg`; the node recovers automatically once it can write",
);

const NO_LEADER: Advice = Advice::mend(
    "containers keep running, but writes are refused",
    "if this lasts more than a few seconds, run `mill doctor` and `journalctl -u mill` on the node",
);

const PUBLIC_DATABASE: Advice = Advice::mend(
    "anyone who reaches a node can connect to the database",
    "close it with `mill up --close-port SERVICE:PORT`, or confirm it with `--open-port SERVICE:PORT`",
);

const AVAILABILITY: Advice = Advice::mend(
    "the project requires high availability, but the failure of one more node would stop it",
    "bring back or replace the nodes that are down; `mill status --availability` lists each cause with its remedy",
);

const PLACEMENT: Advice = Advice::mend(
    "a service with `beside` keeps running on its old node, because it doesn't fit on the other service's new one",
    "`mill why SERVICE` names the obstacle; it follows as soon as that is gone",
);

const IMAGE_UPDATE: Advice = Advice::mend(
    "the service's tag has moved to another image, and the service keeps the earlier one",
    "to deploy it now, run `mill up --pull always` in the project's directory",
);

const IMAGE_CHECK: Advice = Advice::mend(
    "the service keeps its image; Mill retries for an hour, and at the next scheduled time",
    "check that the registry still has the tag; a private one, or a higher rate limit, needs `mill registry login HOST`",
);

const RUNTIME: Advice = Advice::mend(
    "containers keep running, but the node gets no new replicas, and after 30 seconds its replicas are replaced on other nodes",
    "run `systemctl restart containerd` on the node, which keeps containers running, or reboot if its disk is read-only; `mill doctor` there shows details",
);

const CLOCK_SET: Advice = Advice::mend(
    "deadlines and failure detection aren't affected; expiry and retention use the new time, but never move backwards",
    "check with `timedatectl` that time synchronization is on; the warning clears after a day",
);

const NODES_APART: Advice = Advice::mend(
    "other nodes reach both, so neither is marked down, but traffic between the two hangs or fails: the \
     leader's commands, client requests and connections between services",
    "allow UDP port 51820 in both directions between the nodes, and all traffic on mill0; without a mesh, \
     allow TCP 4401, UDP 4401–4402 and 20000–29999; `mill mesh --node NODE` shows each node's view",
);

const APPARMOR: Advice = Advice::mend(
    "new containers on the node run without the profile `mill-default`",
    "install the package apparmor, version 3 or later, and run `systemctl restart mill`; `mill restart` then confines a service again",
);
const CONTAINER_PATHS: Advice = Advice::mend(
    "connections of containers fail or hang, although they may be healthy",
    "`mill doctor` on the node names the firewall rule or the setting that is missing",
);
const NETWORK_OVERLAP: Advice = Advice::mend(
    "each of the shared addresses is reachable in only one of the two networks",
    "narrow the route, or choose another range with `mill settings container-network=RANGE` while no container runs in private mode",
);
const PASSWORD_EXPIRES: Advice = Advice::mend(
    "after the password expires, nodes can't pull images from that registry, for example to replace a replica",
    "run `mill registry login HOST` with a new password. Or set `credential-helpers` in \
     /etc/mill/node.kdl so that each node renews its credentials, then run `mill registry logout HOST`",
);
const TOKEN_EXPIRES: Advice = Advice::mend(
    "pipelines and other clients with this token will fail",
    "find it in `mill token list`, replace it with one from `mill token create`, and revoke it",
);
const CA_EXPIRES: Advice =
    Advice::mend("clients and nodes won't trust the cluster afterwards", "run `mill cert rotate-ca`");
const DISK_FILLING: Advice = Advice::mend(
    "nothing is failing yet, but containers share the disk, and a single one can fill it",
    "`mill volume list` shows the volumes, and `mill top --sort disk` the layers; `disk \"10G\"` limits a service",
);

const DISK_FULL: Advice = Advice::mend(
    "once the disk is full, programs on the node can't write, their logs are dropped, and no containers start",
    "enlarge the disk, or reduce the largest part that the warning names. For layers, restart the service with the largest, which deletes it unless `keep-writes` is on, and give it a `disk` limit",
);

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
    /// A volume's backup is under a tenth of the one before.
    BackupShrunk,
    /// A volume in use has lost its schedule, or gets fewer backups than before.
    BackupsStopped,
    /// The backup store lacks files, or can't be pruned.
    Store,
    /// A node doesn't find the repository in the store's directory.
    StoreDirectory,
    /// The scheduled verification couldn't read a backup.
    Verification,
    /// A verification couldn't start a project from its backups.
    BackupStart,
    /// Two living nodes don't reach each other.
    Apart,
    /// The container runtime of a node doesn't answer.
    Runtime,
    /// A volume has little room left.
    VolumeFull,
    /// A volume has next to no room left.
    VolumeCritical,
    /// A node doesn't find the data of a volume.
    VolumeMissing,
    /// The file system of a volume has errors.
    VolumeDamaged,
    /// A node had foreign data under the name of a new volume.
    VolumeSetAside,
    /// A cloud volume doesn't get to its node.
    VolumeWaits,
    /// Work on a volume keeps failing.
    VolumeStuck,
    /// A standby copy is stale, missing or unusable.
    Standby,
    /// A node can't tell whether its volume has failed over.
    VolumeUnconfirmed,
    /// A node has the data of a volume from before a failover.
    VolumeDiverged,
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
    /// A Compose project publishes a database port, and no user has confirmed that.
    PublicDatabase,
    /// Containers in private mode don't reach their DNS server, the outside or other nodes.
    ContainerPaths,
    /// A node has a route to addresses that the cluster uses.
    NetworkOverlap,
    /// A token ends soon, or the CA that it was made with.
    TokenExpires,
    /// The cluster's CA ends soon.
    CaExpires,
    /// The node can't load the default AppArmor profile.
    AppArmor,
    /// A long run of a scheduled task holds up the later ones.
    JobStuck,
    /// Docker runs a project that Mill runs too.
    DockerTwin,
    /// A node that led lacks changes that another node has.
    Restored,
    /// The records of a domain can't be updated.
    Domain,
    /// A project doesn't meet its `availability`.
    Availability,
    /// A volume's mirror makes no progress.
    Mirror,
    /// The distance to a mirror slows its commits.
    MirrorFar,
    /// A replica can't follow the service that it must run beside.
    Placement,
    /// A project is between Docker and Mill, and may be offline.
    AdoptionUnfinished,
    /// The tag of a service with `auto-update` has a newer image, which isn't deployed.
    ImageUpdate,
    /// Such a tag can't be resolved.
    ImageCheck,
    /// A replica keeps failing, and runs in between.
    Crashes,
    /// A node has nearly used up its memory, its inodes, or a limit of its kernel.
    Exhaustion,
    /// A node has installed updates that need a reboot.
    Reboot,
}

mill_model::every!(Alarm: LogTrouble, NoLeader, Halted, Unmapped, Ingress, Certificate, Backup, StoreBackup, BackupShrunk, BackupsStopped, Store, StoreDirectory, Verification, BackupStart, Apart, Runtime, VolumeFull, VolumeCritical, VolumeMissing, VolumeDamaged, VolumeSetAside, VolumeWaits, VolumeStuck, Standby, VolumeUnconfirmed, VolumeDiverged, FileServer, Sealed, DiskFilling, DiskFull, PasswordExpires, ClockSet, Notification, Shipping, PublicDatabase, ContainerPaths, NetworkOverlap, TokenExpires, CaExpires, AppArmor, JobStuck, DockerTwin, Mirror, MirrorFar, Placement, Availability, Domain, Restored, AdoptionUnfinished, ImageUpdate, ImageCheck, Crashes, Exhaustion, Reboot);

impl Alarm {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::LogTrouble => "the Raft log has a disk error",
            Self::NoLeader => "the cluster has no leader",
            Self::Halted => "this node no longer applies the Raft log",
            Self::Unmapped => "this node's kernel can't map ports",
            Self::Ingress => "this node doesn't serve all routes",
            Self::Certificate => "a website's certificate is missing or isn't renewed",
            Self::Backup => "this node's last backup failed",
            Self::StoreBackup => "a backup is missing",
            Self::BackupShrunk => "a backup is much smaller than the one before",
            Self::BackupsStopped => "a volume's backups have stopped",
            Self::Store => "the backup store has a problem",
            Self::StoreDirectory => "a node can't use the backup directory",
            Self::Verification => "a backup has failed its verification",
            Self::BackupStart => "a project hasn't started from its backups",
            Self::Apart => "two nodes don't reach each other",
            Self::Runtime => "a node's containerd doesn't answer",
            Self::VolumeFull => "a volume is nearly full",
            Self::VolumeCritical => "a volume is nearly full, and its writes are about to fail",
            Self::VolumeMissing => "a volume's data is missing",
            Self::VolumeDamaged => "a volume is damaged",
            Self::VolumeSetAside => "foreign data had a volume's name",
            Self::VolumeWaits => "a cloud volume waits",
            Self::VolumeStuck => "a volume is stuck",
            Self::Standby => "a standby copy isn't ready",
            Self::VolumeUnconfirmed => "a volume may have failed over",
            Self::VolumeDiverged => "a failover has left data behind",
            Self::FileServer => "a file server doesn't answer",
            Self::Sealed => "this node is sealed",
            Self::DiskFilling => "a node's disk is filling up",
            Self::DiskFull => "a node's disk is nearly full",
            Self::PasswordExpires => "a registry's password expires",
            Self::ClockSet => "this node's clock was set",
            Self::Notification => "a notification can't be delivered",
            Self::PublicDatabase => "a database port is public",
            Self::TokenExpires => "a token expires",
            Self::CaExpires => "the cluster's CA expires",
            Self::AppArmor => "this node can't load its AppArmor profile",
            Self::DockerTwin => "Docker runs a second copy of a project",
            Self::AdoptionUnfinished => "a switch between Docker and Mill isn't finished",
            Self::Restored => "a node was restored to an earlier state",
            Self::Domain => "DNS records can't be updated",
            Self::Availability => "high availability is lost",
            Self::Mirror => "a mirror isn't ready",
            Self::MirrorFar => "a distant mirror slows commits",
            Self::Placement => "a placement rule is broken",
            Self::ImageUpdate => "a newer image is available",
            Self::ImageCheck => "an image can't be checked for updates",
            Self::Reboot => "a node needs a reboot for its updates",
            Self::Exhaustion => "a node is running out of a resource",
            Self::Crashes => "a service keeps crashing",
            Self::JobStuck => "a cron job doesn't end",
            Self::ContainerPaths => "a path of the container network is blocked",
            Self::NetworkOverlap => "two networks overlap",
            Self::Shipping => "logs or traces can't be shipped",
        }
    }

    /// Returns its word in [`mill_model::problem::Problem::kind`]. Two degrees of one problem have the same.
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
            Self::BackupShrunk => "backup_shrunk",
            Self::BackupsStopped => "backups_stopped",
            Self::Store => "backup_store",
            Self::StoreDirectory => "backup_directory",
            Self::Verification => "backup_verification",
            Self::BackupStart => "backup_start",
            Self::Apart => "nodes_apart",
            Self::Runtime => "runtime",
            Self::VolumeFull | Self::VolumeCritical => "volume_full",
            Self::VolumeMissing => "volume_missing",
            Self::VolumeDamaged => "volume_damaged",
            Self::VolumeSetAside => "volume_set_aside",
            Self::VolumeWaits => "volume_waits",
            Self::VolumeStuck => "volume_stuck",
            Self::Standby => "standby",
            Self::VolumeUnconfirmed => "volume_unconfirmed",
            Self::VolumeDiverged => "volume_diverged",
            Self::FileServer => "file_server",
            Self::Sealed => "sealed",
            Self::DiskFilling | Self::DiskFull => "disk_full",
            Self::PasswordExpires => "password_expires",
            Self::ClockSet => "clock_set",
            Self::Notification => "notification",
            Self::Shipping => "shipping",
            Self::PublicDatabase => "public_database",
            Self::TokenExpires => "token_expires",
            Self::CaExpires => "ca_expires",
            Self::AppArmor => "apparmor",
            Self::Restored => "restored",
            Self::Domain => "domain",
            Self::Availability => "availability",
            Self::Mirror => "mirror",
            Self::MirrorFar => "mirror_far",
            Self::Placement => "placement",
            Self::ImageUpdate => "image_update",
            Self::ImageCheck => "image_check",
            Self::Reboot => "reboot",
            Self::Exhaustion => "exhaustion",
            Self::Crashes => "crashes",
            Self::JobStuck => "job_stuck",
            Self::DockerTwin => "docker_twin",
            Self::AdoptionUnfinished => "adoption_unfinished",
            Self::ContainerPaths => "container_paths",
            Self::NetworkOverlap => "network_overlap",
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
                | Self::BackupShrunk
                | Self::VolumeCritical
                | Self::VolumeMissing
                | Self::VolumeDamaged
                | Self::FileServer
                | Self::Sealed
                | Self::DiskFull
                | Self::DockerTwin
                | Self::Restored
                | Self::AdoptionUnfinished
        )
    }

    /// Returns the meaning of the state, and advice for the user.
    pub const fn advice(self) -> Advice {
        match self {
            Self::LogTrouble => LOG_TROUBLE,
            Self::NoLeader => NO_LEADER,
            Self::Halted => Advice::mend(
                "a Raft log entry is damaged or from a newer version; the node doesn't participate in the cluster until this is fixed",
                "install the version of Mill that the other nodes run; on a single node, the one that ran before",
            ),
            Self::Unmapped => Advice::mend(
                "programs must listen on $PORT, and service addresses don't work",
                "`mill doctor` shows which kernel feature is missing",
            ),
            Self::Ingress => Advice::mend(
                "clients of this node can't reach every route, or get a certificate that browsers don't trust",
                "if the warning names a program that uses port 80, 443 or a published port, stop it; the node \
                 recovers automatically. If the node is at its connection limit, point the DNS records to more nodes",
            ),
            Self::Certificate => Advice::mend(
                "Mill retries with increasing delays; without a valid certificate, clients are served over HTTP, and \
                 browsers show a warning for HTTPS",
                "`mill cert list` shows the cause: usually the host's DNS record doesn't point to a node, or port 80 \
                 is closed. Replace a custom certificate with `mill cert add`",
            ),
            Self::Backup => backups::FILE_NOT_WRITTEN,
            Self::Apart => NODES_APART,
            Self::Runtime => RUNTIME,
            Self::VolumeFull | Self::VolumeCritical => volumes::VOLUME_FULL,
            Self::StoreBackup => backups::BACKUP_MISSING,
            Self::BackupShrunk => backups::BACKUP_SHRUNK,
            Self::BackupsStopped => backups::BACKUPS_STOPPED,
            Self::Store => backups::STORE_DAMAGED,
            Self::StoreDirectory => backups::DIRECTORY_NOT_SHARED,
            Self::Verification => backups::VERIFICATION_FAILED,
            Self::BackupStart => crate::rehearsals::START_FAILED,
            Self::VolumeMissing => volumes::VOLUME_MISSING,
            Self::VolumeDamaged => volumes::VOLUME_DAMAGED,
            Self::VolumeSetAside => volumes::VOLUME_SET_ASIDE,
            Self::VolumeWaits => provider::VOLUME_WAITS,
            Self::VolumeStuck => volumes::VOLUME_STUCK,
            Self::Standby => crate::standbys::STANDBY_UNUSABLE,
            Self::VolumeUnconfirmed => crate::standbys::UNCONFIRMED,
            Self::VolumeDiverged => crate::standbys::DATA_DIVERGED,
            Self::FileServer => volumes::FILE_SERVER,
            Self::Sealed => seal::SEALED,
            Self::Notification => notify::UNDELIVERED,
            Self::PublicDatabase => PUBLIC_DATABASE,
            Self::TokenExpires => TOKEN_EXPIRES,
            Self::CaExpires => CA_EXPIRES,
            Self::AppArmor => APPARMOR,
            Self::Restored => crate::recovery::RESTORED,
            Self::Domain => crate::domains::NOT_UPDATED,
            Self::Availability => AVAILABILITY,
            Self::Mirror => crate::mirrors::MIRROR_STUCK,
            Self::MirrorFar => crate::mirrors::MIRROR_FAR,
            Self::Placement => PLACEMENT,
            Self::ImageUpdate => IMAGE_UPDATE,
            Self::ImageCheck => IMAGE_CHECK,
            Self::Reboot => crate::nodes::REBOOT_NEEDED,
            Self::Exhaustion => crate::nodes::EXHAUSTION,
            Self::Crashes => crate::services::CRASHES,
            Self::JobStuck => crate::tasks::JOB_STUCK,
            Self::DockerTwin => crate::adoption::DOCKER_TWIN,
            Self::AdoptionUnfinished => crate::adoption::UNFINISHED,
            Self::ContainerPaths => CONTAINER_PATHS,
            Self::NetworkOverlap => NETWORK_OVERLAP,
            Self::Shipping => crate::shipping::UNSHIPPED,
            Self::DiskFilling => DISK_FILLING,
            Self::DiskFull => DISK_FULL,
            Self::PasswordExpires => PASSWORD_EXPIRES,
            Self::ClockSet => CLOCK_SET,
        }
    }
}
