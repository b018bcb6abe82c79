//! Defines the routes and types of the backup store and its backups.

use mill_model::{Advice, Bytes, Timestamp, VolumeId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::endpoint::{Effect, EmptyAnswer, Endpoint, Route};
use crate::error::Code;
use crate::secrets::Value;

pub const LIST: Endpoint<(), (), Vec<StoredBackup>> =
    Endpoint::get("/v1/backups", "List the backups in the store").refusals(&[Code::Conflict]);
pub const REQUEST: Endpoint<VolumeId, (), EmptyAnswer> =
    Endpoint::post("/v1/projects/{project}/volumes/{volume}/backup", "Back up a volume now")
        .details("The volume's `backup` shows the outcome once `requested` is false again.");
pub const STORE: Endpoint<(), (), Store> = Endpoint::get("/v1/backup-store", "Show the backup store")
    .refusals(&[Code::NotFound])
    .access(Access::SeeAll);
pub const SET_STORE: Endpoint<(), StoreRequest, Store> =
    Endpoint::put("/v1/backup-store", "Set the backup store, and create its repository if needed")
        .access(Access::Admin)
        .effect(Effect::Write)
        .secret();
pub const REMOVE_STORE: Endpoint<(), (), EmptyAnswer> =
    Endpoint::delete("/v1/backup-store", "Stop using the backup store, without deleting its backups")
        .access(Access::Admin);

pub(crate) const ROUTES: &[Route] =
    &[LIST.route, REQUEST.route, STORE.route, SET_STORE.route, REMOVE_STORE.route];

pub(crate) const BACKUP_MISSING: Advice = Advice::mend(
    "earlier backups are intact; a failed backup is retried every ten minutes",
    "fix the reported cause, then retry with `mill volume backup VOLUME`",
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
    /// True if a restore takes it by default: the newest of its volume that this cluster has saved, else that any has.
    pub latest: bool,
}
