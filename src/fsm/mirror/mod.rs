//! Mirrors: a second node has every write of some volumes before it is acknowledged.
//!
//! The kernel's DRBD replicates the images. This state decides which of the two nodes continues when they lose each other
//! ([`Pair`]), and `mill_volume` has each node's side of that. Both copies have the volume's place and stamp, so a failover only
//! changes the volumes' node.
//!
//! # Why
//! - **One mirror has all of a project's mirrored volumes on a node,** so they fail over together.
//! - **A further volume first gets a mirror of its own.** The two are merged when both are in sync, so the others never wait for it.
//! - **New data is served only once it has its mirror,** be it a new volume's or that of a restore. Else the first writes would have
//!   one copy.
//! - **A replaced secondary keeps its copy** until its successor is in sync.
//! - **The leader only plans.** The primary applies the plan when it next continues alone, because only it knows that its own copy
//!   is complete.
//! - **A planned switch is a [`Transfer`] that copies nothing.** Its target first becomes the secondary, if it isn't. Its users
//!   are stopped as for a move, and then the secondary takes over as after a failure.

mod growth;
mod pair;
mod required;

use std::collections::{BTreeMap, BTreeSet};

use mill_model::mirror::{MirrorCopy, MirrorEpoch, MirrorId, MirrorKey};
use mill_model::names::VolumeName;
use mill_model::{Bytes, NodeId, ProjectName, Timestamp, VolumeId};

pub use growth::{Growth, GrowthPhase};
pub use pair::{MirrorPhase, MirrorStep, Pair};
pub use required::{keeps_anonymous_volume, mirrored_by, required_users};

use crate::cluster::Cluster;
use crate::level::MIRROR_CHANGES;
use crate::transfer::{Transfer, TransferState};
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
    /// The copy of an earlier secondary, until the present one is in sync.
    pub former: Option<OldCopy>,
    /// True if the primary's disk hangs, or it can't start containers. The secondary then takes over although it is connected.
    pub is_primary_given_up: bool,
    /// Its nodes that were unreachable in a forced recovery. One may have continued alone in the lost part of the log.
    pub absent_in_recovery: BTreeSet<NodeId>,
    /// The time at which the secondary was chosen, or has fallen behind.
    pub unprotected_since: Timestamp,
    pub primary_report: MirrorReport,
    pub secondary_report: MirrorReport,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MirroredVolume {
    pub port: u16,
    /// The size that both images get.
    pub size: Bytes,
    pub growth: Option<Growth>,
    pub renumbering: Option<Renumbering>,
}

/// A merge begins a new epoch, so that earlier requests are refused, but keeps the connections. The epochs from `first` on that the
/// nodes have written beside the volume then stand for `last`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Renumbering {
    pub first: MirrorEpoch,
    pub last: MirrorEpoch,
}

/// A copy of all volumes of a mirror that lacks the later writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OldCopy {
    pub node: NodeId,
    /// The last time at which it had every write.
    pub complete_at: Timestamp,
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
    /// Records a node's part in enlarging a volume while the mirror stays in sync.
    AdvanceGrowth {
        volume: VolumeId,
        node: NodeId,
        growth: Growth,
    },
    /// Makes one mirror of two that are in sync between the same nodes.
    Merge {
        into: MirrorId,
        from: MirrorId,
    },
    /// Takes out the volumes that the plan lacks, while the others stay in sync. The primary has found its copy complete.
    Shrink {
        id: MirrorId,
        epoch: MirrorEpoch,
    },
    /// Sets [`Mirror::is_primary_given_up`], if the mirror is still in sync in this epoch.
    GiveUp {
        id: MirrorId,
        epoch: MirrorEpoch,
    },
    /// Lets the containers of a volume with new data start.
    EndWait(VolumeId),
    /// Records the disk space that a node has for further mirrors.
    ReportRoom(NodeId, Option<Bytes>),
}

/// A node's request for a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MirrorRequest {
    pub id: MirrorId,
    pub node: NodeId,
    pub epoch: MirrorEpoch,
    pub phase: MirrorPhase,
    pub step: MirrorStep,
    /// The sizes of the primary's images. A planned volume is added only if it is among them. A secondary
    /// leaves before it creates a new image, and names that with the size 0.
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

    /// Returns true if the volumes' users could start on another node's copy, perhaps only at a person's request.
    pub fn has_usable_copy(&self) -> bool {
        self.is_in_sync() || self.old_copy().is_some()
    }

    /// Returns the newest copy to which a person could fail over. `None` while the mirror is in sync.
    pub fn old_copy(&self) -> Option<OldCopy> {
        let own = self.pair.secondary.zip(self.copy_complete_at);
        let own = own.map(|(node, complete_at)| OldCopy { node, complete_at });
        own.or(self.former).filter(|_| !self.is_in_sync())
    }

    /// Returns the epoch for which one that is written beside a volume stands.
    pub fn epoch_of_mark(&self, name: &VolumeName, mark: MirrorEpoch) -> MirrorEpoch {
        let renumbering = self.volumes.get(name).and_then(|volume| volume.renumbering);
        renumbering.filter(|it| mark >= it.first).map_or(mark, |it| it.last.max(mark))
    }

    /// Returns true if the plan lacks some of its volumes.
    pub fn is_to_shrink(&self) -> bool {
        self.volumes.keys().any(|name| !self.plan.volumes.contains(name))
    }

    /// Returns true if it is in sync, and its plan asks for nothing else.
    pub fn is_settled(&self) -> bool {
        self.is_in_sync()
            && self.plan.secondary == self.pair.secondary
            && self.plan.volumes.iter().eq(self.volumes.keys())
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
        let is_first_epoch = mirror.pair.epoch == MirrorEpoch(mirror.id.0).next();
        let is_new = is_first_epoch && self.volumes.get(&volume).is_some_and(|it| it.awaits_mirror);
        MirrorCopy {
            new_in: is_new.then_some(mirror.id),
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

    /// Returns true if the disks of two nodes take the same writes. DRBD passes each on as it is.
    pub fn have_equal_sectors(&self, first: NodeId, second: NodeId) -> bool {
        let is_large = |node| self.nodes.get(&node).is_some_and(|node| node.facts.offer.large_sectors);
        is_large(first) == is_large(second)
    }

    /// Returns the disk space that a node lacks for copies of some volumes. `None` if it has enough, or hasn't said.
    pub fn missing_room(&self, node: NodeId, ids: impl Iterator<Item = VolumeId>) -> Option<Bytes> {
        let room = self.nodes.get(&node)?.volume_room?;
        let has_copy =
            |mirror: &Mirror| mirror.pair.has(node) || mirror.former.is_some_and(|it| it.node == node);
        let new = ids.filter(|id| !self.mirror_of(id).is_some_and(has_copy));
        let needed =
            new.filter_map(|id| self.volumes.get(&id)?.size).fold(0, |sum, it| it.0.saturating_add(sum));
        Bytes(needed.saturating_sub(room.0)).nonzero()
    }

    /// Returns true if the primary has to disconnect, in order to apply a new plan or a new size.
    pub fn mirror_needs_change(&self, mirror: &Mirror) -> bool {
        // A copy that is being overwritten is of no use. Once it is complete, it covers the time until its successor is.
        let is_only_copy_due = self.level >= MIRROR_CHANGES
            && mirror.pair.phase == MirrorPhase::Copying
            && mirror.former.is_none();
        let changes_secondary = mirror.plan.secondary != mirror.pair.secondary && !is_only_copy_due;
        if changes_secondary || mirror.planned_ids().next().is_some() {
            return true;
        }
        if self.level >= MIRROR_CHANGES && mirror.is_in_sync() {
            let mut growths = mirror.volumes.values().filter_map(|volume| volume.growth.as_ref());
            return growths.any(|growth| growth.phase == GrowthPhase::Alone);
        }
        mirror.is_to_shrink() || mirror.volume_ids().any(|id| self.coming_size(mirror, &id).is_some())
    }

    /// Returns the size to which a mirrored volume has yet to grow.
    pub fn coming_size(&self, mirror: &Mirror, id: &VolumeId) -> Option<Bytes> {
        let present = mirror.volumes.get(&id.name)?.size;
        self.volumes.get(id)?.size.filter(|size| *size > present)
    }

    /// Returns true if [`MirrorCommand::Merge`] would succeed.
    pub fn can_merge(&self, into: &Mirror, from: &Mirror) -> bool {
        let nodes = |mirror: &Mirror| (mirror.pair.primary, mirror.pair.secondary);
        let is_ready = |mirror: &Mirror| {
            mirror.is_settled()
                && !self.mirror_needs_change(mirror)
                && mirror.volume_ids().all(|id| self.transfer_of(&id).is_none())
        };
        into.id != from.id
            && into.project == from.project
            && nodes(into) == nodes(from)
            && is_ready(into)
            && is_ready(from)
    }

    /// Returns a volume outside of a mirror that its users need on the same node. It prevents a failover.
    ///
    /// A directory doesn't count. Only tasks and exempt services can have one, and they wait for its node. Nor does a new
    /// volume without data, which is created again, or one that only a spawned task ties to it.
    pub fn unmirrored_neighbour(&self, mirror: &Mirror) -> Option<VolumeId> {
        let tied = self.volumes_failing_over_together(&mirror.volume_ids().next()?);
        let mut others = tied.iter().map(|name| VolumeId::new(&mirror.project, name));
        others.find(|id| {
            let is_apart = |node| Some(node) != mirror.pair.secondary && self.nodes.contains_key(&node);
            !mirror.has(id)
                && self.volumes.get(id).is_some_and(|it| {
                    !it.is_deleted && !it.is_host_path() && !it.is_blank() && is_apart(it.node)
                })
        })
    }

    /// Returns the command that lets the secondary take over from a primary that hangs, if that is possible and still to do.
    pub fn give_up_primary(&self, mirror: &Mirror) -> Option<MirrorCommand> {
        let is_due = self.level >= MIRROR_CHANGES && mirror.is_in_sync() && !mirror.is_primary_given_up;
        is_due.then_some(MirrorCommand::GiveUp { id: mirror.id, epoch: mirror.pair.epoch })
    }

    /// Returns true if a transfer depends on a volume's size. A switch may wait hours for its mirror, and doesn't.
    pub fn is_growth_blocked(&self, id: &VolumeId) -> bool {
        let is_waiting = |it: &Transfer| it.is_switch && it.state == TransferState::Copying;
        self.transfer_of(id).is_some_and(|transfer| self.level < MIRROR_CHANGES || !is_waiting(transfer))
    }

    /// Returns the transfer that makes a mirror's secondary its primary.
    pub fn switch_of(&self, mirror: &Mirror) -> Option<&Transfer> {
        self.transfer_of(&mirror.volume_ids().next()?).filter(|transfer| transfer.is_switch)
    }
}
