//! Defines the routes and types by which volumes are moved, restored and imported, and backups are verified.

use std::collections::BTreeMap;

use mill_model::names::VolumeName;
use mill_model::{Bytes, NodeName, ProjectName, Timestamp, TransferId, VolumeId, WorkloadName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::archives::{ArchiveAsk, ArchiveTold};
use crate::endpoint::{Effect, Endpoint, Messages, Route};
use crate::error::Code;

const PATH: &str = "/v1/projects/{project}/volumes/{volume}/transfer";

pub const BEGIN: Endpoint<VolumeId, TransferRequest, Transfer> =
    Endpoint::post(PATH, "Start moving, restoring or importing a volume, or verifying its backup")
        .details(
            "Containers that use the volume keep running until the new data is complete. A move includes all other volumes that they need.",
        )
        .effect(Effect::Write)
        .refusals(&[Code::Unplaceable]);
pub const GET: Endpoint<VolumeId, TransferQuery, Transfer> = Endpoint::get(PATH, "Show a volume transfer");
pub const CANCEL: Endpoint<VolumeId, (), Transfer> =
    Endpoint::delete(PATH, "Cancel a volume transfer; the volume keeps its current data");
pub const UPLOAD: Endpoint<VolumeId, UploadQuery, Messages<ArchiveAsk, ArchiveTold>> = Endpoint::get(
    "/v1/projects/{project}/volumes/{volume}/transfer/archive",
    "Upload the files of an import, over a WebSocket",
)
.access(Access::Deploy)
.effect(Effect::Write)
.details("Binary messages carry the chunks of a tar archive.");

const REPLACED_PATH: &str = "/v1/projects/{project}/volumes/{volume}/replaced";

pub const REPLACED: Endpoint<VolumeId, (), Vec<ReplacedData>> =
    Endpoint::get(REPLACED_PATH, "List a volume's replaced and deleted data").details(
        "Standby copies come first, and then the rest, oldest first. The volume needn't exist any more.",
    );
pub const ALL_REPLACED: Endpoint<(), (), Vec<ReplacedData>> =
    Endpoint::get("/v1/replaced-data", "List the replaced and deleted data on all nodes that answer");
pub const DELETE_REPLACED: Endpoint<VolumeId, (), Vec<ReplacedData>> =
    Endpoint::delete(REPLACED_PATH, "Delete a volume's replaced data before it expires")
        .effect(Effect::Write);
pub const REVERT: Endpoint<VolumeId, RevertRequest, Transfer> = Endpoint::post(
    "/v1/projects/{project}/volumes/{volume}/revert",
    "Start reverting a volume to its replaced data",
)
.details("The transfer is an import that needs no upload. The current data is kept as replaced data. Volumes that were restored together are reverted together. A deleted volume is created again, and a purged project gets its secrets back.")
.effect(Effect::Write);

pub(crate) const ROUTES: &[Route] = &[
    BEGIN.route,
    GET.route,
    CANCEL.route,
    UPLOAD.route,
    REPLACED.route,
    ALL_REPLACED.route,
    DELETE_REPLACED.route,
    REVERT.route,
];

/// Source of a volume's new data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TransferKind {
    /// Its present node.
    Move,
    /// A backup in the store.
    Restore,
    /// A backup is read, and nothing is changed.
    Verify,
    /// An archive that the client sends next.
    Import,
}

/// A transfer that should begin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TransferRequest {
    pub kind: TransferKind,
    /// The node that gets the data. `None`: the volume's own, else the one with the most room for its users.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeName>,
    /// Size of the new copy. `None`: the volume's, else its config's, else its backup's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<Bytes>,
    /// The beginning of a backup's id. `None`: the volume's latest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
    /// True if a restore also replaces the volumes that were saved at the same instant. A database on several volumes needs that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub together: bool,
    /// The volumes that `together` leaves out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub except: Vec<VolumeName>,
    /// True if a restored anonymous volume goes to its replica even if that has a newer one, which is then kept unused.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub displaces: bool,
    /// True if an import may only create the volume, and is refused if it exists.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub only_new: bool,
    /// A task that cleans the new data. The project must have no services, and gets no route or public port until a deploy has run it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clean_task: Option<WorkloadName>,
}

/// Selects one of a volume's transfers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TransferQuery {
    /// `None`: the latest.
    #[serde(default)]
    pub id: Option<TransferId>,
    /// For a restore, also list the secrets that differ from its backup. This reads the store, and requires the deployer role.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub secrets: bool,
}

impl TransferQuery {
    #[must_use]
    pub const fn of(id: TransferId) -> Self {
        Self { id: Some(id), secrets: false }
    }
}

/// Options of an upload. Without an owner, the files keep those of the archive.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UploadQuery {
    /// The number of the user.
    #[serde(default)]
    pub uid: Option<u32>,
    /// The number of the group. `None`: the same as `uid`.
    #[serde(default)]
    pub gid: Option<u32>,
    /// True if an archive without files may create the volume. It never replaces data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_empty: bool,
}

/// Stage of a transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TransferState {
    /// The users run with the old data meanwhile.
    Copying,
    /// The copy is ready, and the users are about to be stopped.
    Copied,
    /// The users are stopped.
    Paused,
    /// The copy is the volume.
    Done,
    /// The volume has its old data.
    Failed,
    /// The volume has its old data.
    Cancelled,
}

/// New data on its way to volumes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Transfer {
    pub id: TransferId,
    pub project: ProjectName,
    pub volumes: Vec<VolumeName>,
    pub kind: TransferKind,
    /// The node that a move leaves.
    #[serde(default)]
    pub from: Option<NodeName>,
    /// The node that gets the data.
    pub to: NodeName,
    /// Id of the backup that is read.
    #[serde(default)]
    pub backup: Option<String>,
    pub state: TransferState,
    /// The cause of its failure, or the obstacle that it waits for.
    #[serde(default)]
    pub reason: Option<String>,
    /// Bytes that were copied so far.
    pub bytes: Bytes,
    pub begun_at: Timestamp,
    #[serde(default)]
    pub ended_at: Option<Timestamp>,
    /// Services that aren't healthy again after it is done.
    #[serde(default)]
    pub starting: Vec<WorkloadName>,
    /// Milliseconds from the order to stop its services until all were healthy again.
    #[serde(default)]
    pub gap_ms: Option<u64>,
    /// True if this move is a failover: the volumes get the data of their standby copies.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub failover: bool,
    /// In the answer that begins a restore, and on request: the secrets that were deleted or changed since the backup.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub secrets: Vec<BackupSecret>,
}

/// The version that a secret had at the time of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupSecret {
    pub secret: mill_model::SecretId,
    pub version: u32,
    /// True if the secret was deleted, and now has that value again.
    pub restored: bool,
}

/// Former data of a volume, which its node keeps after an import, a restore or a revert.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplacedData {
    /// Identifies the copy among those of its volume.
    pub id: u64,
    pub replaced_at: Timestamp,
    pub expires_at: Timestamp,
    /// Until this time, the volume had other data. Absent if that is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub in_use_after: Option<Timestamp>,
    /// Absent if the node runs a version before 0.3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<VolumeId>,
    /// The node that has the copy. Absent if that runs a version before 0.3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeName>,
    /// The size that the volume had. Absent if it had none, or if the node runs a version before 0.4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<Bytes>,
    /// The space that deleted data takes. Such data is removed early if its node needs the space.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reclaimable: Option<Bytes>,
    /// True for a former standby copy, which lacks the writes after its last sync.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub standby: bool,
}

/// Selects the data that a volume gets back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RevertRequest {
    /// The id of the replaced data.
    pub to: u64,
    /// Other volumes of the project that are reverted in the same transfer, with the ids of their data on the same node.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub with: BTreeMap<VolumeName, u64>,
}
