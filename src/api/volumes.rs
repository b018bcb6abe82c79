//! Defines the routes and types of persistent volumes.

use mill_model::limits::{VOLUME_CRITICAL_PERCENT, VOLUME_NEARLY_FULL_PERCENT};
use mill_model::names::VolumeName;
use mill_model::volume::percent_full;
use mill_model::{Advice, Bytes, NodeName, ProjectName, Timestamp, VolumeId, WorkloadName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::backups::BackupStatus;
use crate::client::{Api, ClientError};
use crate::endpoint::{Effect, Endpoint, Route};
use crate::error::Code;
use crate::mirrors::MirrorStatus;
use crate::standbys::StandbyStatus;
use crate::status::Alarm;

pub const LIST: Endpoint<(), (), Vec<Volume>> = Endpoint::get("/v1/volumes", "List the persistent volumes");
pub const GET: Endpoint<VolumeId, (), Volume> =
    Endpoint::get("/v1/projects/{project}/volumes/{volume}", "Show a persistent volume");
pub const DELETE: Endpoint<VolumeId, (), Volume> =
    Endpoint::delete("/v1/projects/{project}/volumes/{volume}", "Delete an unused volume and its data");
pub const RESET: Endpoint<VolumeId, (), Volume> = Endpoint::post(
    "/v1/projects/{project}/volumes/{volume}/reset",
    "Abandon a volume's data, so that its containers start with an empty volume",
);

pub const RELEASE: Endpoint<VolumeId, ReleaseRequest, Volume> =
    Endpoint::post("/v1/projects/{project}/volumes/{volume}/release", "Move a cloud volume to another node")
        .details("Containers that use the volume are stopped, and their other volumes move too. The move is complete when `moving_to` is absent again.")
        .effect(Effect::Write)
        .refusals(&[Code::Unplaceable]);

pub(crate) const ROUTES: &[Route] = &[LIST.route, GET.route, DELETE.route, RESET.route, RELEASE.route];

pub(crate) const FILE_SERVER: Advice = Advice::mend(
    "reads and writes block until the NFS server is back; containers that mount the volume don't start",
    "start the NFS server, and let the nodes reach its TCP port 2049",
);

pub(crate) const VOLUME_STUCK: Advice = Advice::mend(
    "a move, a restore or a removal fails again and again; the volume keeps its data, and other volumes aren't affected",
    "fix the cause that the warning names; Mill retries every few seconds, and `mill volume cancel VOLUME` cancels a move or a restore",
);

pub(crate) const VOLUME_MISSING: Advice = Advice::mend(
    "a disk isn't mounted, or a directory was removed: containers with the volume don't start, and its backups and standby copy are left as they are",
    "mount the disk or put the directory back, and the services start. If the data is lost, run `mill volume failover VOLUME` for a standby copy, `mill volume restore VOLUME` for a backup, or `mill volume reset VOLUME` to start empty",
);
pub(crate) const VOLUME_FULL: Advice = Advice::mend(
    "once the volume is full, the service's writes fail; the node and other services aren't affected",
    "delete unneeded files, or increase the volume's `size` and deploy",
);

pub(crate) const VOLUME_DAMAGED: Advice = Advice::mend(
    "the kernel found a file system error and made the volume read-only; `dmesg` on its node shows details",
    "`mill restart SERVICE` repairs the volume; if it is shared, first stop all services that use it. If the error recurs, replace the disk",
);

pub(crate) const VOLUME_SET_ASIDE: Advice = Advice::mend(
    "the data is from another cluster, or from a volume that was abandoned while the node was down",
    "copy any data that you need, then delete it or move it elsewhere",
);

impl Api {
    pub async fn volumes(&self) -> Result<Vec<Volume>, ClientError> {
        self.call(LIST, &(), &()).await
    }

    pub async fn delete_volume(&self, id: &VolumeId) -> Result<Volume, ClientError> {
        self.call(DELETE, id, &()).await
    }
}

/// A persistent volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Volume {
    /// The project that it belongs to.
    pub project: ProjectName,
    /// Its name there.
    pub name: VolumeName,
    /// The node that has its data.
    pub node: NodeName,
    /// True if that node was removed from the cluster.
    #[serde(default)]
    pub node_removed: bool,
    /// Size of the volume; 0: it has none, and shares its node's disk.
    pub size: Bytes,
    /// Space taken by the volume's data. `None` if the volume isn't in use or its node doesn't answer.
    #[serde(default)]
    pub used: Option<Bytes>,
    /// Space that is left in a volume with a size. Its file system takes some of the size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub free: Option<Bytes>,
    /// The service or task whose config mounts it; `None`: nothing does.
    #[serde(default)]
    pub used_by: Option<WorkloadName>,
    /// Further services and tasks that run with it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shared_with: Vec<WorkloadName>,
    /// Creation time of the volume.
    pub created_at: Timestamp,
    /// True if the volume's data is being removed.
    #[serde(default)]
    pub deleted: bool,
    /// True in the answer to a deletion or a reset if the node keeps the data for a day.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub recoverable: bool,
    /// True if its file system has errors, and can't be written until it is repaired.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub damaged: bool,
    /// True if its node doesn't find its data. No container starts with it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub missing: bool,
    /// True if its node can't tell whether it has failed over.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unconfirmed: bool,
    /// Paths on its node of foreign data that had its name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub set_aside: Vec<String>,
    /// The node to which it is being moved, or will be because its own is drained.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moving_to: Option<NodeName>,
    /// Reason for which it stays on a drained node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stays_because: Option<String>,
    /// Describes a move, a restore or a removal that keeps failing. It is retried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stuck: Option<String>,
    /// `None` if it has had no backup and has no schedule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupStatus>,
    /// `None` if it is on its node's own disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cloud: Option<CloudVolume>,
    /// The path on its node, if it is the source of a bind mount. Mill never moves or deletes those files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory: Option<String>,
    /// `None` if it has no standby copy, and its config asks for none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby: Option<StandbyStatus>,
    /// `None` if it has no mirror, and needs none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mirror: Option<MirrorStatus>,
    /// Directories with its data from before a failover, as `NODE:PATH`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub diverged: Vec<String>,
}

/// A volume at the cluster's provider.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CloudVolume {
    /// Its name at the provider.
    pub name: String,
    pub region: String,
    /// The step that it waits for. `None` if its node has mounted it.
    pub waits_for: Option<String>,
    /// The reason for which that step hasn't been taken.
    pub trouble: Option<String>,
}

/// The next node of a cloud volume.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReleaseRequest {
    /// `None`: the one with the most free memory. Its present node calls a move off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeName>,
    /// True if the provider needn't confirm that its node has lost it. If that node still writes to it, it may be ruined.
    #[serde(default)]
    pub force: bool,
}

impl Volume {
    pub fn id(&self) -> VolumeId {
        VolumeId::new(&self.project, &self.name)
    }

    /// Returns false if the volume is being deleted, or is excluded from backups.
    pub fn expects_backup(&self) -> bool {
        !self.deleted && self.backup.as_ref().is_none_or(|status| !status.excluded)
    }

    /// Returns the used share of the volume, in percent. `None` if it has no size, or its use is unknown.
    pub fn percent(&self) -> Option<u64> {
        let (used, size) = (self.used?, self.size.nonzero()?);
        // Nodes of earlier versions don't say what is free.
        Some(percent_full(used, self.free.unwrap_or(Bytes(size.0.saturating_sub(used.0)))))
    }
}

/// Returns the worst trouble of a volume that is so full.
pub const fn alarm(percent: Option<u64>, is_damaged: bool) -> Option<Alarm> {
    match percent {
        _ if is_damaged => Some(Alarm::VolumeDamaged),
        Some(VOLUME_CRITICAL_PERCENT..) => Some(Alarm::VolumeCritical),
        Some(VOLUME_NEARLY_FULL_PERCENT..) => Some(Alarm::VolumeFull),
        _ => None,
    }
}
