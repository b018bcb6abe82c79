//! Decides which activities one volume needs on this node.

use std::collections::{BTreeMap, BTreeSet};

use mill_fsm::Cluster;
use mill_fsm::transfer::{Leftover, TransferKind};
use mill_fsm::volume::Volume;
use mill_model::{NodeId, Timestamp, TransferId, VolumeId};

use crate::adoption::{Adoption, may_be_here};
use crate::backup::{self, Backup};
use crate::cleanup::{Removal, due_leftover};
use crate::context::Context;
use crate::disk::{DiskMount, own_disk};
use crate::presence::{self, Creation, PresenceCheck};
use crate::receive;
use crate::runner::{ActivityStatus, Effect, Input, Procedure, Runner};
use crate::send::Sender;
use crate::standby::{self, Keeper, Promotion, Syncer};

/// Work on a volume. An activity starts again when its value changes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Activity {
    /// Creates the data of a new volume, with this stamp.
    Create(Option<Timestamp>),
    /// Checks that the data with this stamp is still there.
    Check(Option<Timestamp>),
    /// Looks for the data with this stamp, whose node was removed.
    Adopt(Option<Timestamp>),
    /// Keeps a cloud volume mounted, and unmounts it for a move.
    Mount,
    /// Unmounts a cloud volume that this node has lost.
    Unmount,
    /// Makes the copies of a transfer. Its first volume does that for all of them.
    Receive(TransferId),
    /// Puts the copy of a complete transfer in place, even if no container is about to use it.
    Install(Timestamp),
    /// Sends the data to the node that it moves to.
    Send(NodeId),
    /// Sends changes to the standby copies of the volumes that are synced together. The first of them does that for all.
    Sync,
    /// Takes the syncs of the volume's node, from this serial on.
    KeepStandby(NodeId, u64),
    /// Backs up the volumes that share a writer. The first of them does that for all.
    BackUp,
    CleanUp(Leftover),
    /// Removes the data of a deleted volume.
    Remove(Option<Timestamp>),
}

/// The state machine of one volume on one node.
pub struct VolumeStateMachine {
    id: VolumeId,
    runner: Runner<Activity>,
    /// The activities that serve a connection of another node.
    connections: BTreeSet<Activity>,
    /// The stamp of the copy that this node receives, until the copy is installed.
    incoming: Option<Timestamp>,
}

/// Returns the volumes for which a node needs a state machine. `disks` is [`Context::disks`].
pub fn volumes_of_node(
    cluster: &Cluster,
    node: NodeId,
    disks: &BTreeMap<VolumeId, bool>,
) -> BTreeSet<VolumeId> {
    let has_standby = |volume: &Volume| volume.standby.as_ref().is_some_and(|it| it.node == node);
    let own = cluster
        .volumes
        .iter()
        .filter(|(_, it)| it.node == node || has_standby(it) || may_be_here(cluster, node, it));
    let incoming = cluster.active_transfers().filter(|it| it.to == node).flat_map(|it| it.volume_ids());
    let leftovers = cluster.leftovers.iter().filter(|it| it.node == node).map(|it| &it.volume);
    let mirrors = cluster.mirrors.values().filter(|it| it.pair.secondary == Some(node));
    let mut ids = BTreeSet::new();
    ids.extend(own.map(|(id, _)| id).chain(leftovers).chain(disks.keys()).cloned().chain(incoming));
    ids.extend(mirrors.flat_map(|mirror| mirror.volume_ids()));
    ids
}

impl VolumeStateMachine {
    pub const fn new(id: VolumeId) -> Self {
        Self { id, runner: Runner::new(), connections: BTreeSet::new(), incoming: None }
    }

    #[must_use = "an effect that isn't executed leaves the volume stuck"]
    pub fn step(&mut self, context: &Context<'_>, input: Input<Activity>) -> Vec<Effect<Activity>> {
        let mut effects = vec![];
        if let Input::Finished(activity, result) = input {
            self.runner.finish(context, &activity, result, &mut effects);
        }
        let transfer = context.cluster.transfer_of(&self.id);
        if let Some(transfer) = transfer.filter(|it| it.to == context.node && !it.is_switch) {
            self.incoming = Some(transfer.stamp());
        }
        let due = self.due_activities(context);
        let begin = |activity: &Activity| procedure(context, &self.id, activity);
        for complete in self.runner.advance(context, &due, begin, &mut effects) {
            self.connections.remove(&complete);
            if matches!(complete, Activity::Install(_)) {
                self.incoming = None;
            }
        }
        effects
    }

    /// Notes a connection of another node, for [`Activity::Send`] or [`Activity::KeepStandby`]. The caller releases that activity
    /// if it runs already, and the next step serves the new connection.
    pub fn connect(&mut self, activity: Activity) {
        let is_standby = |it: &Activity| matches!(it, Activity::KeepStandby(..));
        self.connections.retain(|earlier| !(is_standby(earlier) && is_standby(&activity)));
        self.runner.remove(&activity);
        self.connections.insert(activity);
    }

    /// Describes the volume's state for `mill actors`.
    pub fn phase(&self, context: &Context<'_>) -> String {
        let cluster = context.cluster;
        let volume = cluster.volumes.get(&self.id);
        let moving_to = cluster.transfer_of(&self.id).filter(|it| it.changes_node()).map(|it| it.to);
        match (volume, moving_to.or_else(|| volume?.next_node())) {
            (None, _) if cluster.transfer_of(&self.id).is_some() => "new".to_owned(),
            (None, _) => "deleted".to_owned(),
            (Some(volume), _) if volume.is_deleted => "deleted".to_owned(),
            (_, Some(to)) if to == context.node => "arriving".to_owned(),
            (Some(volume), _) if volume.node != context.node => format!("on {}", volume.node_name),
            (_, Some(to)) => format!("leaving for {}", context.name_of(to)),
            (Some(volume), _) if volume.is_missing() => "missing".to_owned(),
            _ if cluster.data_users(&self.id).next().is_some() => "in use".to_owned(),
            _ => "unused".to_owned(),
        }
    }

    pub fn activities(&self) -> impl Iterator<Item = ActivityStatus<'_, Activity>> {
        self.runner.statuses()
    }

    fn due_activities(&self, context: &Context<'_>) -> BTreeSet<Activity> {
        let Context { cluster, node, .. } = *context;
        let volume = cluster.volumes.get(&self.id);
        let own = volume.filter(|volume| volume.node == node);
        let mut due = self.connections.clone();
        due.extend(own.and_then(|volume| presence::due_activity(context, &self.id, volume)));
        if let Some(volume) = volume.filter(|volume| may_be_here(cluster, node, volume)) {
            due.insert(Activity::Adopt(volume.stamp()));
        }
        if own_disk(context, &self.id).is_some() {
            due.insert(Activity::Mount);
        } else if context.disks.contains_key(&self.id) {
            due.insert(Activity::Unmount);
        }
        for transfer in cluster.active_transfers().filter(|it| it.to == node && !it.is_switch) {
            if transfer.volume_ids().next().as_ref() == Some(&self.id) {
                due.insert(Activity::Receive(transfer.id));
            }
        }
        let is_complete =
            |stamp: &Timestamp| own.is_some_and(|it| !it.is_deleted && it.stamp() == Some(*stamp));
        due.extend(self.incoming.filter(is_complete).map(Activity::Install));
        if standby::is_due(context, &self.id) {
            due.insert(Activity::Sync);
        }
        if backup::is_due(context, &self.id) {
            due.insert(Activity::BackUp);
        }
        if let Some(leftover) = due_leftover(context, &self.id) {
            due.insert(Activity::CleanUp(leftover.clone()));
        } else if let Some(volume) = own.filter(|volume| volume.is_deleted && volume.backing().is_on_node())
            && cluster.volume_users(&self.id).next().is_none()
        {
            due.insert(Activity::Remove(volume.stamp()));
        }
        due
    }
}

impl Activity {
    /// Names the activity for `mill actors` and for logs.
    pub fn describe(&self, context: &Context<'_>) -> String {
        let name = match self {
            Self::Create(_) => "creation",
            Self::Check(_) => "data check",
            Self::Adopt(_) => "adoption",
            Self::Mount => "cloud disk",
            Self::Unmount => "former cloud disk",
            Self::Receive(id) => match context.cluster.transfers.get(id).map(|transfer| &transfer.kind) {
                Some(TransferKind::Move { from, .. }) => {
                    return format!("move from {}", context.name_of(*from));
                }
                Some(TransferKind::Restore { .. }) => "restore",
                Some(TransferKind::Verify { .. }) => "verification",
                Some(TransferKind::Import) => "import",
                Some(TransferKind::Failover { .. }) => "failover",
                None => "transfer",
            },
            Self::Install(_) => "transfer",
            Self::Send(to) => return format!("move to {}", context.name_of(*to)),
            Self::Sync => "standby sync",
            Self::KeepStandby(..) => "standby copy",
            Self::BackUp => "backup",
            Self::CleanUp(_) => "cleanup",
            Self::Remove(_) => "deletion",
        };
        name.to_owned()
    }
}

fn procedure(context: &Context<'_>, id: &VolumeId, activity: &Activity) -> Box<dyn Procedure> {
    let id = id.clone();
    match activity {
        Activity::Create(stamp) => Box::new(Creation::new(id, *stamp)),
        Activity::Check(_) => Box::new(PresenceCheck::new(id)),
        Activity::Adopt(stamp) => Box::new(Adoption::new(id, *stamp)),
        Activity::Mount => Box::new(DiskMount::new(context, id)),
        Activity::Unmount => Box::new(Removal::of_mount(id)),
        Activity::Receive(transfer)
            if context.cluster.transfers.get(transfer).is_some_and(|it| it.standby.is_some()) =>
        {
            Box::new(Promotion::new(*transfer))
        }
        Activity::Receive(transfer) => Box::new(receive::Receiver::new(*transfer)),
        Activity::Install(stamp) => Box::new(receive::Installation::new(id, *stamp)),
        Activity::Send(to) => Box::new(Sender::new(id, *to)),
        Activity::Sync => Box::new(Syncer::new(context, id)),
        Activity::KeepStandby(from, serial) => Box::new(Keeper::new(id, *from, *serial)),
        Activity::BackUp => Box::new(Backup::new(id)),
        Activity::CleanUp(leftover) => Box::new(Removal::of_leftover(leftover.clone())),
        Activity::Remove(stamp) => Box::new(Removal::of_volume(id, *stamp)),
    }
}
