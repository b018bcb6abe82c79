//! Presents placed instances in API answers.

use std::net::Ipv4Addr;

use mill_model::spec::VolumeMount;
use mill_model::{
    AllocId, AllocStatus, DeployId, Ended, NodeId, Phase, Resources, SpecHash, Timestamp, Workload,
};
use serde::{Deserialize, Serialize};

/// Version of the spec that a replica runs. Equal versions need no restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version {
    /// Hash of the spec.
    pub hash: SpecHash,
    /// Number of earlier manual restarts of the service. It makes the same spec a new version.
    pub restarts: u64,
}

/// Reason for stopping an alloc.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StopReason {
    /// A newer version took its place.
    Replaced,
    /// Its version failed.
    RolledBack,
    /// Fewer replicas are wanted.
    Surplus,
    /// Its service left the config.
    Removed,
    /// Killed by a user; applies only to tasks.
    Killed,
    /// A replica on another node took its place.
    Moved,
}

/// One placed instance of a service or task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Alloc {
    pub id: AllocId,
    /// Service or task of which the alloc is an instance.
    pub workload: Workload,
    pub is_task: bool,
    /// Number of the replica, from 0. Two versions may have the same during an update.
    pub index: u32,
    pub version: Version,
    pub node: NodeId,
    pub deploy: DeployId,
    pub placed_at: Timestamp,
    /// Resources that the alloc reserves on its node while it lives.
    pub resources: Resources,
    /// Devices of its node that it has for itself while it lives, as `KIND=NAME`.
    pub devices: Vec<String>,
    /// Its address in the container network, which it holds while it lives. `None` in other modes, or if its node had no free one.
    pub address: Option<Ipv4Addr>,
    /// Of a sidecar: the alloc on its node whose network it uses.
    pub network_of: Option<AllocId>,
    /// The volumes that it got for the anonymous volumes of its spec.
    pub anonymous_volumes: Vec<VolumeMount>,
    /// The earlier alloc in whose directory its writable layer is. `None`: it has its own.
    pub layer_of: Option<AllocId>,
    /// The alloc whose files its new anonymous volumes start with.
    pub seeded_from: Option<AllocId>,
    /// True if it was told to stop, and its writable layer is kept for a successor.
    pub is_layer_retained: bool,
    /// Its end, if it had completed when it had to leave its node. Its successor then doesn't run.
    pub completion: Option<Ended>,
    /// True while its node isn't told to run it, because it replaces another replica and must start after its dependencies.
    pub awaits_dependencies: bool,
    /// Set: it shall stop.
    pub stop: Option<StopReason>,
    /// Last status that the node reported.
    pub status: AllocStatus,
}

impl Alloc {
    /// Returns true if the alloc should run and hasn't ended.
    pub fn is_wanted(&self) -> bool {
        self.stop.is_none() && !self.status.phase.is_terminal()
    }

    /// Returns the end of a replica that its node won't start again.
    pub fn completed_with(&self) -> Option<&Ended> {
        self.status.last_end.as_ref().filter(|_| self.status.phase == Phase::Completed)
    }

    /// Returns true if sidecars can join the alloc's network.
    pub fn offers_network(&self) -> bool {
        let is_up = matches!(self.status.phase, Phase::Running | Phase::Healthy | Phase::Unhealthy);
        is_up && self.is_wanted() && !self.is_task && self.address.is_some()
    }

    /// Returns true if the alloc belongs to a preview. Every other container reserves some memory.
    pub fn is_preview(&self) -> bool {
        self.resources == Resources::default()
    }

    /// Returns true if the alloc takes resources on its node.
    pub fn is_live(&self) -> bool {
        !self.status.phase.is_terminal()
    }
}
