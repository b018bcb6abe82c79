//! Defines the status of standby copies, and the routes of a failover.

use mill_model::names::VolumeName;
use mill_model::{Advice, NodeName, Timestamp, VolumeId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::endpoint::{Effect, Endpoint, Route};
use crate::error::Code;
use crate::transfers::Transfer;
use crate::volumes::Volume;

const PATH: &str = "/v1/projects/{project}/volumes/{volume}/failover";

pub const PREVIEW: Endpoint<VolumeId, (), FailoverPreview> =
    Endpoint::get(PATH, "Show what a failover of a volume would do")
        .refusals(&[Code::Conflict, Code::Unplaceable]);
pub const FAIL_OVER: Endpoint<VolumeId, (), Transfer> = Endpoint::post(PATH, "Start a failover to a volume's standby copy or mirror")
    .details("The volume's node must be down or removed, or its data must be missing. Writes since the last sync are lost. Volumes that are synced together fail over together.")
    .effect(Effect::Write)
    .refusals(&[Code::Unplaceable]);
pub const CONFIRM: Endpoint<VolumeId, (), Volume> = Endpoint::post(
    "/v1/projects/{project}/volumes/{volume}/confirm",
    "Confirm that a volume hasn't failed over",
)
.details("Its services then start after a boot, without a leader. Send the request to the volume's node.")
.access(Access::Admin)
.effect(Effect::Write);

pub(crate) const ROUTES: &[Route] = &[PREVIEW.route, FAIL_OVER.route, CONFIRM.route];

pub(crate) const UNCONFIRMED: Advice = Advice::mend(
    "since its start, the node has reached no leader, and the standby node hasn't confirmed the volume: its stopped containers wait, because their data may be outdated",
    "reconnect the node. If you are sure that there was no failover, run `mill volume confirm VOLUME` on it",
);

pub(crate) const STANDBY_UNUSABLE: Advice = Advice::mend(
    "the volume is unaffected, but if its node fails now, a failover loses more than usual or isn't possible",
    "fix the cause that the warning names; Mill retries automatically, and `mill actors` on the volume's node shows the progress of a sync",
);

pub(crate) const DATA_DIVERGED: Advice = Advice::mend(
    "the directory has the writes that a failover has lost, the last copy of a lost node's volume, or the mirror's copy from before a move, as `data` or as the ext4 image `data.img`",
    "copy any data that you need, then delete the directory",
);

/// The copy of a volume on a second node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StandbyStatus {
    /// `None` if no node has the copy yet.
    pub node: Option<NodeName>,
    /// Milliseconds between two syncs.
    pub every_ms: u64,
    /// The instant that the copy's data is from. `None` until the first sync is complete.
    pub synced_at: Option<Timestamp>,
    /// The cause of the latest failure since the last sync.
    pub failure: Option<String>,
    /// Says why the copy is stale, missing or unusable.
    pub problem: Option<String>,
}

/// The effect of a failover.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FailoverPreview {
    /// The volumes that fail over together.
    pub volumes: Vec<VolumeName>,
    pub from: NodeName,
    pub to: NodeName,
    /// The instant that the copies are from.
    pub synced_at: Timestamp,
    /// Milliseconds from then until the cluster lost the volumes' containers, or else until now.
    pub lost_ms: u64,
    /// True if only the old node's daemon is down. Its containers may still serve clients.
    pub may_still_run: bool,
    /// True if the copies are from before a restore or an import, which the failover undoes.
    #[serde(default)]
    pub undoes_restore: bool,
}
