//! Defines the routes and types of the backup store and its backups.

use mill_model::names::VolumeName;
use mill_model::retention::Tiers;
use mill_model::{Advice, Bytes, ProjectName, Timestamp, VolumeId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::endpoint::{Effect, EmptyAnswer, Endpoint, Route};
use crate::error::Code;
use crate::secrets::Value;

pub const LIST: Endpoint<(), (), Vec<StoredBackup>> =
    Endpoint::get("/v1/backups", "List the backups in the store")
        .details("A node's first listing of a large store may time out. It continues in the background, so repeat the request.")
        .refusals(&[Code::Conflict, Code::Deadline]);
pub const OF_PROJECT: Endpoint<ProjectName, BackupQuery, ProjectBackups> =
    Endpoint::get("/v1/projects/{project}/backups", "List the backups that return a project to one time")
        .refusals(&[Code::Conflict, Code::Deadline]);
pub const REQUEST: Endpoint<VolumeId, (), EmptyAnswer> =
    Endpoint::post("/v1/projects/{project}/volumes/{volume}/backup", "Back up a volume now")
        .details("The volume's `backup` shows the outcome once `requested` is false again. The other volumes that its services write to are saved at the same instant.");
pub const CANCEL: Endpoint<VolumeId, (), EmptyAnswer> = Endpoint::delete(
    "/v1/projects/{project}/volumes/{volume}/backup",
    "Cancel a volume's backup that is running or due",
)
.details("A schedule continues at its next time.");
pub const DISMISS: Endpoint<VolumeId, (), EmptyAnswer> = Endpoint::delete(
    "/v1/projects/{project}/volumes/{volume}/backup-problems",
    "Accept that a volume's backups have shrunk or stopped",
)
.details("The last good backup may then expire.")
.access(Access::Admin);
pub const STORE: Endpoint<(), (), Store> = Endpoint::get("/v1/backup-store", "Show the backup store")
    .refusals(&[Code::NotFound])
    .access(Access::SeeAll);
pub const VERIFY_STATE: Endpoint<(), (), StoredBackup> =
    Endpoint::get("/v1/backup-store/state", "Read the latest backup of the cluster state in full")
        .refusals(&[Code::NotFound, Code::Conflict, Code::Deadline])
        .access(Access::Admin);
pub const SET_STORE: Endpoint<(), StoreRequest, Store> =
    Endpoint::put("/v1/backup-store", "Set the backup store, and create its repository if needed")
        .access(Access::Admin)
        .effect(Effect::Write)
        .secret();
pub const REMOVE_STORE: Endpoint<(), (), EmptyAnswer> =
    Endpoint::delete("/v1/backup-store", "Stop using the backup store, without deleting its backups")
        .access(Access::Admin);

pub const SET_SCHEDULE: Endpoint<(), ScheduleChange, Store> =
    Endpoint::put("/v1/backup-store/schedule", "Change the default backup schedule, or that of verification")
        .access(Access::Admin)
        .effect(Effect::Write);

pub(crate) const ROUTES: &[Route] = &[
    LIST.route,
    OF_PROJECT.route,
    REQUEST.route,
    CANCEL.route,
    DISMISS.route,
    STORE.route,
    SET_STORE.route,
    VERIFY_STATE.route,
    REMOVE_STORE.route,
    SET_SCHEDULE.route,
];

/// The schedule that `mill backup store set` offers.
pub const NIGHTLY: &str = "0 3 * * *";

/// The verification schedule of a new store. Each run downloads all data once.
pub const WEEKLY: &str = "0 5 * * sun";

/// The remedy for a node that doesn't find the store's directory.
pub const SHARE_DIRECTORY: &str = "mount the same shared directory on every node, or choose SFTP or S3 with `mill backup store set LOCATION`";

pub(crate) const BACKUP_MISSING: Advice = Advice::mend(
    "earlier backups are intact; a failed backup is retried every ten minutes",
    "fix the reported cause, then retry with `mill volume backup VOLUME`",
);

pub(crate) const BACKUP_SHRUNK: Advice = Advice::mend(
    "the volume may have lost its data; the backup before stays until an admin dismisses this",
    "`mill volume restore VOLUME --from BACKUP` brings the data back. Then, or if nothing is lost, run `mill backup dismiss VOLUME` as an admin",
);

pub(crate) const BACKUPS_STOPPED: Advice = Advice::mend(
    "earlier backups are intact, but newer data isn't saved",
    "deploy the volume with its former schedule, and run `mill backup now`; if the change is intended, run `mill backup dismiss VOLUME` as an admin",
);

pub(crate) const DIRECTORY_NOT_SHARED: Advice = Advice::mend(
    "that node can't make or restore backups; if the directory is on another node's disk, the backups are lost with that node",
    SHARE_DIRECTORY,
);

pub(crate) const STORE_DAMAGED: Advice = Advice::mend(
    "backups that need a missing or damaged file can't be restored, and the store isn't pruned while there are any; new backups send the lost data again",
    "run `mill volume backup VOLUME` for each volume, then `mill backup verify`; check the store's disk",
);

pub(crate) const VERIFICATION_FAILED: Advice = Advice::mend(
    "a restore from this backup would fail; it is verified again after the next backup, or after a day",
    "fix the reported cause, run `mill volume backup VOLUME`, which sends lost data again, and then `mill backup verify`",
);

pub(crate) const FILE_NOT_WRITTEN: Advice = Advice::mend(
    "earlier backups are intact; the backup is retried every ten minutes",
    "free disk space, mount the directory, or fix the `backup-…` settings in `/etc/mill/node.kdl`",
);

/// The place where a cluster keeps its backups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Store {
    pub location: String,
    /// The name under which this cluster saves, which restic shows as the host.
    pub series: String,
    /// True if this request has created the repository.
    #[serde(default)]
    pub created: bool,
    /// Backups of the cluster's own state.
    pub state: BackupStatus,
    /// Missing or damaged files, images that aren't saved, a failed prune, and failed verifications.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<String>,
    /// `None` until all nodes run Mill 0.2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<StoreSchedule>,
    /// Beginning of the last scheduled verification.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verified_at: Option<Timestamp>,
    /// `None` unless a restore of all volumes is running, or has left some out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<VolumeRecovery>,
}

/// The restore of all volumes after the loss of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeRecovery {
    /// The volumes whose restore hasn't ended. Their projects wait.
    pub pending: Vec<VolumeId>,
    pub failures: Vec<RecoveryFailure>,
    /// True until the backup store is set.
    pub awaits_store: bool,
    /// True if the restore is a rehearsal.
    pub rehearsal: bool,
}

/// A volume that wasn't restored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RecoveryFailure {
    pub volume: VolumeId,
    pub reason: String,
}

/// The cluster's own schedules for its store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoreSchedule {
    /// Cron expression or `never`, for the volumes that have no schedule in their config.
    pub backups: String,
    /// Number of backups that it keeps of each volume.
    pub keep: u32,
    /// Older backups that it keeps too.
    #[serde(default, skip_serializing_if = "Tiers::is_empty")]
    pub tiers: Tiers,
    /// Days for which each day's first backup of a volume stays, whatever its config says. Absent if no admin has chosen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protected_days: Option<u32>,
    /// Cron expression or `never`, for reading the latest backups in full.
    pub verification: String,
    /// The projects that each verification starts from their backups, in a sealed copy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rehearsed: Vec<ProjectName>,
    /// The time zone of both schedules, such as `Europe/Berlin`.
    pub time_zone: String,
}

/// A change of the store's schedules. Absent fields stay as they are.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ScheduleChange {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backups: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tiers: Option<Tiers>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protected_days: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verification: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rehearsed: Option<Vec<ProjectName>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
}

/// A store that the cluster should use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StoreRequest {
    /// `/DIRECTORY`, `sftp:USER@HOST:/DIRECTORY` or `s3:https://HOST/BUCKET/PREFIX`.
    pub location: String,
    /// The passphrase of the repository. The cluster doesn't keep it.
    pub passphrase: Value,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub s3: Option<S3Key>,
}

/// An access key of S3.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct S3Key {
    pub id: String,
    pub secret: Value,
    pub region: String,
}

/// The latest backups of a volume, or of the cluster's state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct BackupStatus {
    /// Id of the last backup that succeeded.
    pub last: Option<String>,
    /// Beginning of that backup.
    pub last_at: Option<Timestamp>,
    /// Reason for which the latest attempt failed.
    pub failure: Option<String>,
    /// The next scheduled time. It is past if the backup is late.
    pub next_at: Option<Timestamp>,
    /// True if a user's request has had no outcome yet.
    pub requested: bool,
    /// True if the latest attempt was cancelled. `failure` says so too.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub cancelled: bool,
    /// `None` if no backup is running, or its node doesn't answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub running: Option<RunningBackup>,
    /// True if the store lacks the cluster's current state or a pushed image, which a restore on a new machine needs too.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub state_failed: bool,
    /// True if no backup is expected, as with the schedule `never` or in a preview.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub excluded: bool,
    /// Time for which the last backup has paused the volume's containers, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paused_ms: Option<u64>,
    /// Describes that pause and its remedy, if it was long.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub long_pause: Option<String>,
}

/// The progress of a volume's backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RunningBackup {
    pub phase: BackupPhase,
    pub begun_at: Timestamp,
    /// Bytes of changed files that were read for the upload so far.
    pub bytes: Bytes,
}

/// Stage of a volume's backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum BackupPhase {
    /// The node lists the store's backups.
    Connecting,
    /// The `before` command runs.
    Command,
    /// Other backups of the node have just started.
    Queued,
    /// The files are copied on the node's disk.
    Copying,
    Uploading,
    /// The volume is saved. The cluster's state and images are being saved, and old backups are removed.
    Finishing,
}

/// A snapshot in the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoredBackup {
    /// Its id, as restic has it.
    pub id: String,
    /// `None`: it has the cluster's state.
    #[serde(default)]
    pub volume: Option<VolumeId>,
    /// The name under which its cluster has saved it.
    pub series: String,
    pub at: Timestamp,
    /// Sum of the sizes of its files.
    pub bytes: Bytes,
    /// True if a restore takes it by default: the newest of this very volume that this cluster has saved. If there is none, the
    /// clusters that it was restored from come first, then earlier volumes with its name, then other clusters.
    pub latest: bool,
    /// The project's other volumes that were saved at the same instant.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub with: Vec<VolumeName>,
}

/// The time to which a project returns.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BackupQuery {
    /// Absent: the latest backups of the volumes' present data.
    #[serde(default)]
    pub at: Option<Timestamp>,
}

/// The last backups of a project up to one time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProjectBackups {
    /// One for each volume that the project had.
    pub backups: Vec<StoredBackup>,
    /// Those of volumes that it had stopped using by then.
    pub left_out: Vec<StoredBackup>,
    /// The anonymous volumes whose replicas had another volume at that time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub displaced: Vec<VolumeId>,
}
