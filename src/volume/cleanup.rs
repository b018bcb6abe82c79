//! Removes what a node must no longer have: the data of a deleted volume, a copy that a transfer has left over, or the mount of a
//! cloud volume that has gone to another node.

use std::collections::VecDeque;

use mill_fsm::level::DATA_ORIGINS;
use mill_fsm::transfer::{Leftover, LeftoverKind, Transfer, TransferState};
use mill_fsm::volume::Volume;
use mill_fsm::{Command, DataCommand};
use mill_model::volume::FormerRole;
use mill_model::{Timestamp, TransferId, VolumeId};

use crate::context::Context;
use crate::operation::{Operation, OperationError, Reply, StorageOperation};
use crate::runner::{Next, Procedure, Recovery};

pub(crate) struct Removal {
    target: Target,
    /// `None` until the node has caught up. An old state may name data that is in use again.
    remaining: Option<VecDeque<Operation>>,
}

enum Target {
    Volume(VolumeId, Option<Timestamp>),
    Leftover(Leftover),
    Mount(VolumeId),
}

/// Returns the next copy of a volume that this node can remove. Those of a cloud volume are on its disk.
pub(crate) fn due_leftover<'a>(context: &Context<'a>, id: &VolumeId) -> Option<&'a Leftover> {
    let leftovers = &context.cluster.leftovers;
    let first = leftovers.iter().find(|it| it.node == context.node && it.volume == *id)?;
    // While a node runs 0.4, the same data can be listed both for removal and to be set aside.
    let to_set_aside = Leftover { kind: LeftoverKind::Diverged, ..first.clone() };
    let leftover = leftovers.iter().find(|it| **it == to_set_aside).unwrap_or(first);

    let is_reachable = context
        .cluster
        .disk(id)
        .is_none_or(|(volume, _)| volume.is_in_place() && context.disks.contains_key(id));
    (is_reachable || was_on_earlier_disk(context, leftover)).then_some(leftover)
}

/// Returns true if a copy is older than the cloud volume that has its name now on another node. It went with its own disk.
fn was_on_earlier_disk(context: &Context<'_>, leftover: &Leftover) -> bool {
    context.cluster.disk(&leftover.volume).is_some_and(|(volume, _)| {
        leftover.kind == LeftoverKind::Copy
            && volume.node != leftover.node
            && leftover.stamp.is_some_and(|stamp| stamp < volume.created_at)
    })
}

impl Removal {
    pub(crate) const fn of_volume(id: VolumeId, stamp: Option<Timestamp>) -> Self {
        Self { target: Target::Volume(id, stamp), remaining: None }
    }

    pub(crate) const fn of_leftover(leftover: Leftover) -> Self {
        Self { target: Target::Leftover(leftover), remaining: None }
    }

    pub(crate) const fn of_mount(id: VolumeId) -> Self {
        Self { target: Target::Mount(id), remaining: None }
    }

    fn operations(&self, context: &Context<'_>) -> VecDeque<Operation> {
        match &self.target {
            Target::Volume(id, stamp) => [
                Operation::Storage(id.clone(), deletion(context, id, *stamp)),
                Operation::write(Command::ForgetVolume(id.clone())),
            ]
            .into(),
            Target::Leftover(leftover) => leftover_operations(context, leftover)
                .into_iter()
                .map(|operation| Operation::Storage(leftover.volume.clone(), operation))
                .chain([Operation::write(DataCommand::ForgetLeftover(leftover.clone()))])
                .collect(),
            Target::Mount(id) => [Operation::Storage(id.clone(), StorageOperation::UnmountDisk)].into(),
        }
    }
}

impl Procedure for Removal {
    fn next(&mut self, _: &Context<'_>) -> Result<Next, OperationError> {
        Ok(match &mut self.remaining {
            None => Next::Run(Operation::CatchUp),
            Some(remaining) => remaining.pop_front().map_or(Next::Done, Next::Run),
        })
    }

    fn finish(&mut self, context: &Context<'_>, _: Reply) -> Result<(), OperationError> {
        if self.remaining.is_none() {
            self.remaining = Some(self.operations(context));
        }
        Ok(())
    }

    fn fail(&mut self, _: &Context<'_>, _: &OperationError) -> Recovery {
        self.remaining = None;
        Recovery::Backoff
    }
}

fn deletion(context: &Context<'_>, id: &VolumeId, stamp: Option<Timestamp>) -> StorageOperation {
    match context.cluster.deletions.get(id) {
        Some(deletion) => StorageOperation::KeepDeleted { stamp, at: deletion.at },
        // A directory is only forgotten. The files that a restore has taken from it are nowhere else.
        None if context.cluster.volumes.get(id).is_some_and(Volume::is_host_path) => {
            StorageOperation::KeepDeleted { stamp, at: context.now }
        }
        None => StorageOperation::Remove(stamp),
    }
}

fn standby_removal(context: &Context<'_>, id: &VolumeId, stamp: Timestamp) -> StorageOperation {
    let cluster = context.cluster;
    if cluster.volumes.get(id).is_some_and(|volume| !volume.is_deleted) {
        return StorageOperation::KeepStandby { stamp, at: context.now };
    }
    match cluster.deletions.get(id) {
        // The time is a copy's id, so it must differ from that of the volume's own data.
        Some(deletion) => {
            StorageOperation::KeepStandby { stamp, at: Timestamp(deletion.at.0.saturating_sub(1)) }
        }
        None => StorageOperation::DiscardStandby(stamp),
    }
}

fn leftover_operations(context: &Context<'_>, leftover: &Leftover) -> Vec<StorageOperation> {
    match (leftover.kind, leftover.stamp) {
        (LeftoverKind::Diverged, stamp) => {
            return vec![StorageOperation::KeepDiverged { stamp, at: context.now }];
        }
        (LeftoverKind::Mirror { replaced_at }, stamp) => {
            return vec![StorageOperation::KeepReclaimable {
                stamp,
                at: replaced_at,
                source: FormerRole::Mirror,
            }];
        }
        (LeftoverKind::Disposable { discarded_at }, stamp) => {
            let keep =
                StorageOperation::KeepReclaimable { stamp, at: discarded_at, source: FormerRole::Volume };
            return vec![keep, StorageOperation::Discard(stamp)];
        }
        (LeftoverKind::Standby, stamp) => {
            return stamp
                .map(|stamp| standby_removal(context, &leftover.volume, stamp))
                .into_iter()
                .collect();
        }
        (LeftoverKind::Copy, _) if was_on_earlier_disk(context, leftover) => return vec![],
        (LeftoverKind::Copy, _) => {}
    }
    let transfer_of = |stamp: Timestamp| context.cluster.transfers.get(&TransferId(stamp.0));
    let is_abandoned = |stamp: &Timestamp| {
        transfer_of(*stamp).is_some_and(|it| {
            matches!(it.state, TransferState::Failed { .. } | TransferState::Cancelled { .. })
        })
    };
    // After `mill recover` the state may lack the entry that made this copy the volume. Then it is the only one.
    if let Some(stamp) = leftover.stamp.filter(is_abandoned) {
        return vec![StorageOperation::DiscardIncoming(stamp)];
    }
    let discard = StorageOperation::Discard(leftover.stamp);
    // After a move, the same data is on the volume's new node. A new volume replaces none that had data.
    let volume = context.cluster.volumes.get(&leftover.volume);
    let Some(volume) = volume.filter(|it| it.node == leftover.node && !it.is_blank()) else {
        return vec![discard];
    };
    let successor = volume.copied_at.unwrap_or_default();
    // By the transfer's time a revert finds the data's origin, and the volumes that were restored with it.
    let shared_time = transfer_of(successor)
        .filter(|it| it.volumes.len() > 1 || context.cluster.level >= DATA_ORIGINS)
        .and_then(Transfer::ended_at);
    // The clock of the node that began the transfer may be ahead.
    let at = shared_time.unwrap_or(context.now).max(successor);
    // A directory's old files become a copy only when the new ones are installed.
    let install = volume.is_host_path().then_some(StorageOperation::Install(successor));
    install
        .into_iter()
        .chain([StorageOperation::KeepReplaced { stamp: leftover.stamp, at }, discard])
        .collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use mill_fsm::Cluster;
    use mill_fsm::presence::Presence;
    use mill_model::{NodeId, Timings};

    use super::*;

    #[test]
    fn forgotten_directory_keeps_its_replaced_files() {
        let id: VolumeId = "shop/dir-uploads".parse().unwrap();
        let directory = Volume {
            node: NodeId(1),
            node_name: "node-1".parse().unwrap(),
            size: None,
            created_at: Timestamp(1),
            is_deleted: true,
            is_stamped: true,
            copied_at: None,
            clean_task: None,
            copied_from: None,
            data_created_at: None,
            awaits_mirror: false,
            written_until: None,
            owner: None,
            directory: Some("/srv/uploads".to_owned()),
            standby: None,
            backups: Default::default(),
            disk: None,
            presence: Presence::Present,
            fingerprint: None,
        };
        let mut cluster = Cluster::default();
        cluster.volumes.insert(id.clone(), directory);
        let context = Context {
            cluster: &cluster,
            node: NodeId(1),
            now: Timestamp(2),
            uptime: Duration::ZERO,
            timings: &Timings::default(),
            is_sealed: false,
            disks: &BTreeMap::new(),
        };
        assert!(matches!(deletion(&context, &id, None), StorageOperation::KeepDeleted { .. }));
    }
}
