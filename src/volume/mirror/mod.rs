//! Runs this node's side of its mirrors (see `mill_fsm::mirror`).

mod comparison;
mod connection;
mod decision;
#[cfg(any(test, feature = "fakes"))]
pub mod drbd_model;
mod growth;
mod hang;
mod inflow;
#[cfg(test)]
mod model;
mod room;
mod schedule;
mod side;
mod sizing;
mod stray;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use mill_fsm::mirror::Mirror;
use mill_model::mirror::{MirrorConnection, MirrorCopy, MirrorEpoch, MirrorId};
use mill_model::volume::percent_full;
use mill_model::{Bytes, ProjectName, Timestamp, VolumeId};

use crate::context::Context;
use crate::runner::{ActivityStatus, Effect, Input, Procedure, Runner};

/// Work on the mirrors of a node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum MirrorTask {
    /// Plays this node's part in a mirror.
    Side(MirrorId),
    /// Gives sizes to a project's mirrored volumes that have none in their config.
    Size(ProjectName),
    /// Plays this node's part in enlarging a volume whose mirror is in sync.
    Grow(VolumeId),
    /// Compares the copies of this node's secondaries with their primaries.
    Compare,
    /// Reports this node's disk space for further mirrors.
    Room,
    /// Makes a plain volume of one that has lost its mirror.
    Dissolve(VolumeId),
    /// Stops the device of a copy that is no longer the volume or its mirror.
    Abandon(VolumeId),
}

/// An operation on this node's copies. Each may be repeated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MirrorOperation {
    /// Replies with [`crate::Reply::Copies`].
    Inspect(Vec<MirrorCopy>),
    /// Ends the connection, and writes the copies to disk. A primary also records the epoch beside them.
    Close(Vec<MirrorCopy>, Option<MirrorEpoch>),
    /// Lets the copies be mounted and written without a peer.
    Serve(Vec<MirrorCopy>),
    /// Connects the primary's copies, once in each epoch.
    Connect(Vec<MirrorCopy>, MirrorConnection),
    /// Prepares the secondary's copies to be overwritten, and connects them, once in each epoch.
    Receive(Vec<MirrorCopy>, MirrorConnection),
    /// Compares a part of the secondary's copy with the primary's. If they differ, the primary then sees a failed peer.
    Compare(VolumeId, Range<Bytes>),
    /// Gives the primary's image the copy's size. Its device keeps its own.
    Reserve(MirrorCopy),
    /// The same for the secondary, which then enlarges the devices on both nodes.
    Resize(MirrorCopy),
    /// Gives the primary's file system the size of its device.
    Expand(VolumeId),
    /// Unmounts the volumes, so that the secondary takes over at once.
    Release(Vec<VolumeId>),
    /// Kills the volumes' containers, fails their writes, and removes the devices.
    Stop(Vec<VolumeId>),
    /// Takes DRBD out from under a volume, which stays mounted.
    Dissolve(VolumeId),
    /// Replies with [`crate::Reply::Uses`], for the volumes whose use is known.
    Measure(Vec<VolumeId>),
    /// Replies with [`crate::Reply::Room`]. Deleted data counts as free, because it gives way.
    MeasureRoom,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeUse {
    pub volume: VolumeId,
    pub size: Option<Bytes>,
    pub used: Bytes,
    pub free: Option<Bytes>,
    /// The share of its inodes that are taken.
    pub inodes_percent: u64,
    /// The space that volumes may still reserve on its disk.
    pub room: Option<Bytes>,
}

impl VolumeUse {
    /// Returns the share of its space or of its inodes that is taken, whichever is larger.
    fn percent_full(&self) -> Option<u64> {
        Some(percent_full(self.used, self.free?).max(self.inodes_percent))
    }

    /// Returns the part of its size that its files need. A file system gets inodes in proportion to its size.
    fn needed(&self) -> Bytes {
        self.used.max(Bytes(self.size.unwrap_or_default().0 / 100 * self.inodes_percent))
    }
}

/// The state machine of a node's mirrors.
pub struct MirrorStateMachine {
    runner: Runner<MirrorTask>,
}

impl Default for MirrorStateMachine {
    fn default() -> Self {
        Self { runner: Runner::new() }
    }
}

impl MirrorStateMachine {
    /// `marked` has the stamps of the copies on this node that are marked as mirrored.
    #[must_use = "an effect that isn't executed leaves a mirror stuck"]
    pub fn step(
        &mut self,
        context: &Context<'_>,
        marked: &BTreeMap<VolumeId, Option<Timestamp>>,
        input: Input<MirrorTask>,
    ) -> Vec<Effect<MirrorTask>> {
        let mut effects = vec![];
        if let Input::Finished(task, result) = input {
            self.runner.finish(context, &task, result, &mut effects);
        }

        let mut due = BTreeSet::new();
        let own = context.cluster.mirrors.values().filter(|mirror| mirror.pair.has(context.node));
        due.extend(own.map(|mirror| MirrorTask::Side(mirror.id)));
        due.extend(sizing::due_projects(context).map(MirrorTask::Size));
        due.extend(growth::due_volumes(context).map(MirrorTask::Grow));
        due.extend(comparison::secondaries(context).next().map(|_| MirrorTask::Compare));
        due.extend(room::is_due(context).then_some(MirrorTask::Room));
        due.extend(marked.iter().filter_map(|(id, stamp)| stray::due_task(context, id, *stamp)));
        self.runner.advance(context, &due, procedure, &mut effects);
        effects
    }

    pub fn activities(&self) -> impl Iterator<Item = ActivityStatus<'_, MirrorTask>> {
        self.runner.statuses()
    }
}

impl MirrorTask {
    /// Names the task for `mill actors` and for logs.
    pub fn describe(&self, context: &Context<'_>) -> String {
        match self {
            Self::Side(id) => match context.cluster.mirrors.get(id) {
                Some(Mirror { project, pair, .. }) if pair.primary == context.node => {
                    format!("primary of {project}")
                }
                Some(Mirror { project, .. }) => format!("secondary of {project}"),
                None => "former mirror".to_owned(),
            },
            Self::Size(project) => format!("sizes of {project}"),
            Self::Grow(id) => format!("growth of {id}"),
            Self::Compare => "weekly comparison".to_owned(),
            Self::Room => "disk space".to_owned(),
            Self::Dissolve(id) | Self::Abandon(id) => format!("former mirror of {id}"),
        }
    }
}

impl MirrorOperation {
    /// Lists its volumes for logs.
    pub fn volume_names(&self) -> String {
        let names: Vec<String> = match self {
            Self::Inspect(copies)
            | Self::Close(copies, _)
            | Self::Serve(copies)
            | Self::Connect(copies, _)
            | Self::Receive(copies, _) => copies.iter().map(|copy| copy.volume.to_string()).collect(),
            Self::Release(ids) | Self::Stop(ids) | Self::Measure(ids) => {
                ids.iter().map(ToString::to_string).collect()
            }
            Self::Reserve(copy) | Self::Resize(copy) => vec![copy.volume.to_string()],
            Self::Compare(id, _) | Self::Dissolve(id) | Self::Expand(id) => vec![id.to_string()],
            Self::MeasureRoom => vec![],
        };
        names.join(", ")
    }

    pub const fn phase(&self) -> &'static str {
        match self {
            Self::Inspect(_) => "reading the devices' state",
            Self::Close(..) => "disconnecting",
            Self::Serve(_) => "continuing alone",
            Self::Connect(..) | Self::Receive(..) => "connecting",
            Self::Compare(..) => "comparing the copies",
            Self::Reserve(_) => "reserving space",
            Self::Resize(_) => "enlarging the devices",
            Self::Expand(_) => "enlarging the file system",
            Self::Release(_) => "handing over",
            Self::Stop(_) => "stopping the devices",
            Self::Dissolve(_) => "removing the mirror",
            Self::Measure(_) | Self::MeasureRoom => "measuring",
        }
    }
}

fn procedure(task: &MirrorTask) -> Box<dyn Procedure> {
    match task.clone() {
        MirrorTask::Side(id) => Box::new(side::Side::new(id)),
        MirrorTask::Size(project) => Box::new(sizing::Sizing::new(project)),
        MirrorTask::Grow(id) => Box::new(growth::Enlargement::new(id)),
        MirrorTask::Compare => Box::new(comparison::Comparison::default()),
        MirrorTask::Room => Box::new(room::RoomReport::default()),
        MirrorTask::Dissolve(id) => Box::new(stray::Cleanup::new(MirrorOperation::Dissolve(id))),
        MirrorTask::Abandon(id) => Box::new(stray::Cleanup::new(MirrorOperation::Stop(vec![id]))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_files_fill_a_volume_by_its_inodes() {
        let found = VolumeUse {
            volume: "shop/data".parse().unwrap(),
            size: Some(Bytes(1000)),
            used: Bytes(10),
            free: Some(Bytes(990)),
            inodes_percent: 80,
            room: None,
        };
        assert_eq!((found.percent_full(), found.needed()), (Some(80), Bytes(800)));
    }
}
