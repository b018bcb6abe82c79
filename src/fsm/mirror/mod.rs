//! Mirrors: a second node has every write of some volumes before it is acknowledged.
//!
//! The kernel's DRBD replicates the images. This state decides which of the two nodes continues when they lose each other
//! ([`Pair`]), and `mill_volume` has each node's side of that. Both copies have the volume's place and stamp, so a failover only
//! changes the volumes' node.
//!
//! # Why
//! - **One mirror has all of a project's mirrored volumes on a node,** so they fail over together.
//! - **The leader only plans.** The primary applies the plan when it next continues alone, because only it knows that its own copy
//!   is complete.
//! - **A planned switch is a [`Transfer`] that copies nothing.** Its users are stopped as for a move, and then the secondary takes
//!   over as after a failure.

mod pair;
mod required;

use std::collections::{BTreeMap, BTreeSet};

use mill_model::mirror::{MirrorCopy, MirrorEpoch, MirrorId, MirrorKey};
use mill_model::names::VolumeName;
use mill_model::{Bytes, NodeId, ProjectName, Timestamp, VolumeId};

pub use pair::{MirrorPhase, MirrorStep, Pair};

use crate::cluster::Cluster;
use crate::transfer::Transfer;
use crate::volume::Volume;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mirror {
    pub id: MirrorId,
    pub project: ProjectName,
    pub key: MirrorKey,
    pub pair: Pair,
    pub volumes: BTreeMap<VolumeName, MirroredVolume>,
    pub plan: MirrorPlan,
    /// The last time at which the secondary had every write, while it has no more. `None` if its copy is unusable.
    pub copy_complete_at: Option<Timestamp>,
    /// The time at which the secondary was chosen, or has fallen behind.
    pub unprotected_since: Timestamp,
    pub primary_report: MirrorReport,
    pub secondary_report: MirrorReport,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MirroredVolume {
    pub port: u16,
    /// The size that both images get.
    pub size: Bytes,
}

/// The volumes and the secondary that a mirror should have.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct MirrorPlan {
    pub volumes: BTreeSet<VolumeName>,
    pub secondary: Option<NodeId>,
}

/// A node's account of its side. No decision about the roles depends on it.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct MirrorReport {
    /// The reason for which the node makes no progress.
    pub trouble: Option<String>,
    /// The progress of the running copy.
    pub copied_percent: Option<u8>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MirrorCommand {
    Create {
        project: ProjectName,
        primary: NodeId,
        key: MirrorKey,
        plan: MirrorPlan,
    },
    Plan(MirrorId, MirrorPlan),
    Advance(MirrorRequest),
    Report {
        id: MirrorId,
        node: NodeId,
        report: MirrorReport,
    },
    /// Enlarges a volume whose config has no size.
    Grow(VolumeId, Bytes),
}

/// A node's request for a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MirrorRequest {
    pub id: MirrorId,
    pub node: NodeId,
    pub epoch: MirrorEpoch,
    pub phase: MirrorPhase,
    pub step: MirrorStep,
    /// The sizes of the node's images. A planned volume is added only if it is among them.
    pub sizes: BTreeMap<VolumeName, Bytes>,
}

impl Mirror {
    pub fn volume_ids(&self) -> impl Iterator<Item = VolumeId> {
        self.volumes.keys().map(|name| VolumeId::new(&self.project, name))
    }

    /// The volumes that the primary has yet to add.
    pub fn planned_ids(&self) -> impl Iterator<Item = VolumeId> {
        let new = self.plan.volumes.iter().filter(|name| !self.volumes.contains_key(*name));
        new.map(|name| VolumeId::new(&self.project, name))
    }

    pub fn has(&self, id: &VolumeId) -> bool {
        self.project == id.project && self.volumes.contains_key(&id.name)
    }

    pub fn has_or_plans(&self, id: &VolumeId) -> bool {
        self.has(id) || self.project == id.project && self.plan.volumes.contains(&id.name)
    }

    pub fn is_in_sync(&self) -> bool {
        self.pair.phase == MirrorPhase::InSync
    }

    /// Returns true if a person could start the volumes' users on the secondary's copy.
    pub fn has_usable_copy(&self) -> bool {
        self.is_in_sync() || self.copy_complete_at.is_some()
    }
}

impl Cluster {
    /// Returns the mirror that has a volume, or is planned to get it.
    pub fn mirror_of(&self, id: &VolumeId) -> Option<&Mirror> {
        self.mirrors.values().find(|mirror| mirror.has_or_plans(id))
    }

    /// Describes a node's copy of a volume. A planned one has no port and no size yet.
    pub fn mirror_copy(&self, mirror: &Mirror, volume: VolumeId, node: NodeId) -> MirrorCopy {
        let mirrored = mirror.volumes.get(&volume.name);
        MirrorCopy {
            stamp: self.volumes.get(&volume).and_then(Volume::stamp),
            node,
            size: mirrored.map(|it| it.size).unwrap_or_default(),
            port: mirrored.map(|it| it.port).unwrap_or_default(),
            volume,
        }
    }

    pub fn can_mirror(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.facts.offer.mirrors)
    }

    /// Returns true if the primary has to apply a new plan or a new size.
    pub fn mirror_needs_change(&self, mirror: &Mirror) -> bool {
        let has_grown = |(id, mirrored): (VolumeId, &MirroredVolume)| {
            self.volumes.get(&id).is_some_and(|volume| volume.size > Some(mirrored.size))
        };
        mirror.plan.secondary != mirror.pair.secondary
            || !mirror.plan.volumes.iter().eq(mirror.volumes.keys())
            || mirror.volume_ids().zip(mirror.volumes.values()).any(has_grown)
    }

    /// Returns a volume outside of a mirror that its users need on the same node. It prevents a failover.
    ///
    /// A directory doesn't count. Only tasks and exempt services can have one, and they wait for its node.
    pub fn unmirrored_neighbour(&self, mirror: &Mirror) -> Option<VolumeId> {
        let tied = self.tied_volumes(&mirror.volume_ids().next()?);
        let mut others = tied.iter().map(|name| VolumeId::new(&mirror.project, name));
        others.find(|id| {
            let is_apart = |node| Some(node) != mirror.pair.secondary && self.nodes.contains_key(&node);
            !mirror.has(id)
                && self
                    .volumes
                    .get(id)
                    .is_some_and(|it| !it.is_deleted && it.directory.is_none() && is_apart(it.node))
        })
    }

    /// Returns the transfer that makes a mirror's secondary its primary.
    pub fn switch_of(&self, mirror: &Mirror) -> Option<&Transfer> {
        self.transfer_of(&mirror.volume_ids().next()?).filter(|transfer| transfer.is_switch)
    }
}
