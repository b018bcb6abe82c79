//! Transfers: a volume gets new data, from its old node, a backup or an upload.
//!
//! The receiving node makes a copy beside whatever it has, while the volume's users run. Then they are stopped, a move copies
//! the last changes, and one entry of the log makes the copy the volume.
//!
//! # Why
//! - **One entry decides.** Before it the old data is the volume and isn't touched, after it the new. So an interruption
//!   anywhere leaves one complete copy, and the state says which.
//! - **The copy has a stamp of its own.** The old data can't pass for the volume again, even on a machine that joins anew.
//! - **Data is removed only as a [`Leftover`]**, which the same entry names.
//! - **A move takes all volumes along that need one node.** Else their users could run nowhere.

use std::collections::{BTreeMap, BTreeSet};

use mill_model::names::VolumeName;
use mill_model::{AllocId, Bytes, NodeId, ProjectName, Timestamp, TransferId, VolumeId, WorkloadName};

use crate::alloc::Alloc;
use crate::cluster::Cluster;
use crate::data_origin::DataOrigin;
use crate::level::MIRROR_CHANGES;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transfer {
    pub id: TransferId,
    pub project: ProjectName,
    /// The volumes, with the sizes that their copies get.
    pub volumes: BTreeMap<VolumeName, Option<Bytes>>,
    /// The node that makes the copies.
    pub to: NodeId,
    pub kind: TransferKind,
    pub state: TransferState,
    /// Bytes that were copied, as last reported.
    pub bytes: Bytes,
    /// The stamp of the standby copies that become the volumes. The state sets it when the transfer begins.
    pub standby: Option<Timestamp>,
    /// True if the volumes' mirror has the copies already. The state sets it when the transfer begins.
    pub is_switch: bool,
    /// The task that must run before the copies are served.
    pub clean_task: Option<WorkloadName>,
    /// The origins of the copies. A volume without one keeps its own.
    pub origins: BTreeMap<VolumeName, DataOrigin>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TransferKind {
    Move {
        from: NodeId,
        is_for_drain: bool,
    },
    Restore {
        backup: String,
    },
    /// Reads a backup and changes nothing.
    Verify {
        backup: String,
    },
    Import,
    /// Makes the standby copies the volumes, without the node that has the present data.
    Failover {
        from: NodeId,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TransferState {
    Copying,
    /// The copy is on disk. That of a move lacks only the latest changes.
    Copied,
    /// The volumes' users are told to stop, and none is placed.
    Paused {
        at: Timestamp,
    },
    Done {
        paused_at: Option<Timestamp>,
        at: Timestamp,
    },
    Failed {
        reason: String,
        at: Timestamp,
    },
    Cancelled {
        at: Timestamp,
    },
}

/// A change of a transfer's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TransferStep {
    Copied(Bytes),
    Pause,
    /// Lets the users run with the old data again. A move goes back to copying.
    Resume,
    /// Counts only for the pause that it names: the old data may have been written since.
    Complete {
        paused_at: Option<Timestamp>,
        bytes: Bytes,
    },
    Fail(String),
    Cancel,
}

/// A copy of a volume that its node is to remove: the old one after a transfer, the new one after a failure.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Leftover {
    pub volume: VolumeId,
    pub node: NodeId,
    pub stamp: Option<Timestamp>,
    pub kind: LeftoverKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LeftoverKind {
    Copy,
    Standby,
    /// The data from before a failover. It has writes that the volume lacks, so it is only set aside.
    Diverged,
    /// A mirror's copy of the data that a transfer has replaced. It is kept for a day, like a dropped standby copy.
    Mirror {
        replaced_at: Timestamp,
    },
    /// The old data of a disposable volume. Its node may only have been cut off, so it is kept like deleted data.
    Disposable {
        discarded_at: Timestamp,
    },
}

impl Transfer {
    pub const fn is_active(&self) -> bool {
        self.ended_at().is_none()
    }

    pub const fn ended_at(&self) -> Option<Timestamp> {
        match self.state {
            TransferState::Copying | TransferState::Copied | TransferState::Paused { .. } => None,
            TransferState::Done { at, .. }
            | TransferState::Failed { at, .. }
            | TransferState::Cancelled { at } => Some(at),
        }
    }

    /// The node that has the data of a move. A move that only changes a volume's size has it as its target too.
    pub const fn from(&self) -> Option<NodeId> {
        match self.kind {
            TransferKind::Move { from, .. } => Some(from),
            _ => None,
        }
    }

    /// Returns true for a move to another node.
    pub fn changes_node(&self) -> bool {
        self.from().is_some_and(|from| from != self.to)
    }

    pub const fn is_failover(&self) -> bool {
        matches!(self.kind, TransferKind::Failover { .. })
    }

    /// The stamp that its volumes have once it is done.
    pub fn stamp(&self) -> Timestamp {
        self.standby.unwrap_or(self.id.stamp())
    }

    pub fn volume_ids(&self) -> impl Iterator<Item = VolumeId> {
        self.volumes.keys().map(|name| VolumeId::new(&self.project, name))
    }

    pub fn has(&self, volume: &VolumeId) -> bool {
        self.project == volume.project && self.volumes.contains_key(&volume.name)
    }

    /// The tasks that must run before its copies are served.
    pub fn clean_tasks(&self) -> impl Iterator<Item = &WorkloadName> {
        self.clean_task.iter().chain(self.origins.values().filter_map(|origin| origin.clean_task.as_ref()))
    }

    pub const fn makes_copies(&self) -> bool {
        !matches!(self.kind, TransferKind::Verify { .. })
    }
}

impl Cluster {
    pub fn active_transfers(&self) -> impl Iterator<Item = &Transfer> {
        self.transfers.values().filter(|transfer| transfer.is_active())
    }

    /// The transfer that is about to replace a volume's data.
    pub fn transfer_of(&self, volume: &VolumeId) -> Option<&Transfer> {
        self.active_transfers().find(|transfer| transfer.makes_copies() && transfer.has(volume))
    }

    /// The transfer for which a volume's users must wait. They don't create a volume that is about to be filled.
    pub fn blocking_transfer(&self, volume: &VolumeId) -> Option<&Transfer> {
        self.transfer_of(volume).filter(|transfer| {
            matches!(transfer.state, TransferState::Paused { .. }) || !self.volumes.contains_key(volume)
        })
    }

    /// The allocs that may write to the volumes of a transfer.
    pub fn transfer_users<'a>(&'a self, transfer: &'a Transfer) -> impl Iterator<Item = &'a Alloc> {
        let live = self
            .allocs
            .values()
            .filter(|alloc| alloc.is_live() && alloc.workload.project == transfer.project);
        let of_directories: BTreeSet<&AllocId> = transfer
            .volume_ids()
            .flat_map(|id| self.directory_users(&id))
            .map(|(alloc, _)| &alloc.id)
            .collect();
        live.map(AsRef::as_ref).filter(move |alloc| {
            of_directories.contains(&alloc.id)
                || self.mounts_of(alloc).any(|mount| transfer.volumes.contains_key(&mount.name))
        })
    }

    /// The id for a transfer that begins now.
    pub fn next_transfer(&self, now: Timestamp) -> TransferId {
        let last = self.transfers.get_max().map(|(id, _)| id.stamp()).max(self.standby_stamps().max());
        let after = last.map_or(0, |stamp| stamp.0.saturating_add(1));
        TransferId(now.max(self.time).0.saturating_add(1).max(after))
    }

    /// Transfers and standby copies must differ in their stamps.
    pub(crate) fn standby_stamps(&self) -> impl Iterator<Item = Timestamp> {
        self.volumes.values().filter_map(|volume| Some(volume.standby.as_ref()?.stamp))
    }

    /// A volume and all others that need the same node, because of their users or their mirror.
    pub fn tied_volumes(&self, volume: &VolumeId) -> BTreeSet<VolumeName> {
        self.with_mirrors(volume, self.groups_by_use(volume, OneOffTasks::Tie))
    }

    /// As [`Self::tied_volumes`], for a failover. A task that was started by hand ends with its node.
    pub(crate) fn volumes_failing_over_together(&self, volume: &VolumeId) -> BTreeSet<VolumeName> {
        self.with_mirrors(volume, self.groups_by_use(volume, OneOffTasks::Ignore))
    }

    fn with_mirrors(&self, volume: &VolumeId, mut groups: Vec<BTreeSet<VolumeName>>) -> BTreeSet<VolumeName> {
        for mirror in self.mirrors.values().filter(|mirror| mirror.project == volume.project) {
            groups.push_mut(BTreeSet::new()).extend(mirror.volumes.keys().cloned());
        }
        connected(volume, groups)
    }

    /// As [`Self::volumes_failing_over_together`], without the ties of mirrors.
    pub(crate) fn volumes_used_together(&self, volume: &VolumeId) -> BTreeSet<VolumeName> {
        connected(volume, self.groups_by_use(volume, OneOffTasks::Ignore))
    }

    /// The volumes that each user in a volume's project needs: by the present config, a deploy's, or as it runs.
    fn groups_by_use(&self, volume: &VolumeId, one_off: OneOffTasks) -> Vec<BTreeSet<VolumeName>> {
        let project = self.projects.get(&volume.project).into_iter();
        let present = project.flat_map(|project| {
            let services = project.services.values().map(|service| &service.spec.container);
            services.chain(project.tasks.values().map(|task| &task.spec.container))
        });
        let deploys = self
            .deploys
            .values()
            .filter(|deploy| deploy.outcome.is_none() && deploy.project == volume.project);
        let live =
            self.allocs.values().filter(|alloc| alloc.is_live() && alloc.workload.project == volume.project);
        let has_tasks = one_off == OneOffTasks::Tie || self.level < MIRROR_CHANGES;
        let live = live.filter(|alloc| has_tasks || !alloc.is_task);
        let running = live.filter_map(|alloc| Some(self.runnables.get(&alloc.version.hash)?.container()));
        let containers = present.chain(deploys.flat_map(|deploy| deploy.target.containers())).chain(running);
        containers
            .map(|container| container.persistent_volumes().map(|mount| mount.name.clone()).collect())
            .chain(self.slot_groups(&volume.project))
            .chain(self.network_groups(&volume.project))
            .chain(self.directory_groups(&volume.project))
            .filter(|names: &BTreeSet<_>| names.len() > 1)
            .collect()
    }
}

/// Says whether a running task ties its volumes although the config doesn't.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OneOffTasks {
    Tie,
    Ignore,
}

/// Returns a volume with all that a chain of groups connects it to.
fn connected(volume: &VolumeId, mut groups: Vec<BTreeSet<VolumeName>>) -> BTreeSet<VolumeName> {
    let mut tied = BTreeSet::from([volume.name.clone()]);
    while let Some(at) = groups.iter().position(|names| !names.is_disjoint(&tied)) {
        tied.extend(groups.swap_remove(at));
    }
    tied
}
