//! Backs up this node's volumes when their schedules say so or a user has asked. Each project makes one backup at a time.

mod save;
mod snapshot;

use std::collections::BTreeSet;
use std::sync::Arc;

use mill_control::backups::{due, is_wanted, set_of};
use mill_drivers::error_chain;
use mill_drivers::node_drivers::{Drivers as _, NodeDrivers};
use mill_drivers::seal::Seal as _;
use mill_fsm::{Cluster, DataCommand};
use mill_model::backup::Snapshot;
use mill_model::{ProjectName, Timestamp, VolumeId};
use tokio::sync::Semaphore;
use tokio::time::sleep;
use tracing::{info, warn};

use super::each::each;
use super::{Log, Work, wait_until};
use crate::backups::store::{location, outcome};
use crate::member::MemberContext;
use save::{Backup, BackupError};

/// Backups that start to copy and upload at a time. All schedules may name the same minute, and each upload takes up to 256 MB.
const SLOTS: usize = 2;

pub(super) fn plan<O: NodeDrivers>(node: Arc<MemberContext<O>>, log: Log) -> Option<Work> {
    if node.outside.drivers().seal().is_sealed() || due_times(&node, &node.cluster()).next().is_none() {
        return None;
    }
    Some(Box::pin(async move {
        let slots = Semaphore::new(SLOTS);
        let projects =
            |cluster: &Cluster| due_times(&node, cluster).map(|(_, id)| id.project.clone()).collect();
        each(&node, projects, |project| back_up_next(&node, &log, &slots, project)).await;
    }))
}

/// The volumes of this node that will be backed up, with their times. A request is due whatever this node's clock says.
fn due_times<'a, O: NodeDrivers>(
    node: &'a MemberContext<O>,
    cluster: &'a Cluster,
) -> impl Iterator<Item = (Timestamp, &'a VolumeId)> {
    let own = cluster
        .volumes
        .iter()
        .filter(|(_, volume)| volume.node == node.identity.node && volume.is_in_place());
    own.filter_map(|(id, volume)| {
        let due = due(cluster, id, volume, &node.timings)?;
        Some((volume.backups.requested_at.map_or(due, |at| at.min(node.now())), id))
    })
}

/// Waits for a project's next backup, makes it, and reports its outcome.
async fn back_up_next<O: NodeDrivers>(
    node: &MemberContext<O>,
    log: &Log,
    slots: &Semaphore,
    project: ProjectName,
) {
    let next = |cluster: &Cluster| {
        let own = due_times(node, cluster).filter(|(_, id)| id.project == project);
        own.map(|(due, id)| (due, set_of(cluster, id))).filter(|(_, set)| facts(cluster, set).is_some()).min()
    };
    loop {
        let cluster = node.cluster();
        match next(&cluster) {
            Some((due, _)) if due <= node.now() => break,
            later => wait_until(node, cluster, later.map_or(Timestamp(u64::MAX), |(due, _)| due)).await,
        }
    }
    // After a restart the state may lack the report of the last backup.
    if log.catch_up().await.is_err() {
        return sleep(node.timings.leader_round).await;
    }
    let cluster = node.cluster();
    let begun_at = node.now().max(cluster.time);
    let Some((_, volumes)) = next(&cluster).filter(|(due, _)| *due <= begun_at) else { return };
    let wanted: BTreeSet<VolumeId> =
        volumes.iter().filter(|id| is_wanted(&cluster, id, begun_at)).cloned().collect();
    let progress = node.channels.backups.begin(&volumes, begun_at);
    let backup = Backup { node, cluster: &cluster, volumes: &volumes, wanted: &wanted, progress: &progress };
    let before = facts(&cluster, &volumes);
    let result = tokio::select! {
        result = backup.run(slots) => result,
        () = node.until(|cluster| facts(cluster, &volumes) != before) => return,
    };
    for (id, result) in outcomes(node, result, &wanted) {
        match &result {
            Ok(saved) => info!(volume = %id, backup = saved.id, "a volume is backed up"),
            Err(reason) => warn!(volume = %id, reason, "a volume isn't backed up"),
        }
        let report =
            DataCommand::ReportBackup { volume: Some(id), result: outcome(result, begun_at, node.now()) };
        while log.write(report.clone().into()).await.is_err() {
            sleep(node.timings.leader_round).await;
        }
    }
}

/// The facts whose change ends a backup.
#[derive(PartialEq)]
struct Facts {
    store: String,
    /// The stamp of each volume, and the time of its last cancellation.
    volumes: Vec<(Option<Timestamp>, Option<Timestamp>)>,
}

/// `None` if the volumes can't be read now.
fn facts(cluster: &Cluster, volumes: &BTreeSet<VolumeId>) -> Option<Facts> {
    let of_volume = |id| {
        let volume = cluster.volumes.get(id)?;
        let is_readable =
            !volume.is_deleted && volume.is_in_place() && cluster.blocking_transfer(id).is_none();
        is_readable.then(|| (volume.stamp(), volume.backups.cancelled_at))
    };
    Some(Facts { store: location(cluster)?, volumes: volumes.iter().map(of_volume).collect::<Option<_>>()? })
}

/// The wanted volumes come last, because this work is dropped as soon as its project has nothing due.
fn outcomes<O: NodeDrivers>(
    node: &MemberContext<O>,
    result: Result<Vec<Snapshot>, BackupError>,
    wanted: &BTreeSet<VolumeId>,
) -> Vec<(VolumeId, Result<Snapshot, String>)> {
    match result {
        Ok(saved) => {
            let mut all: Vec<_> =
                saved.into_iter().filter_map(|it| Some((it.volume()?.id.clone(), Ok(it)))).collect();
            all.sort_by_key(|(id, _)| wanted.contains(id));
            all
        }
        Err(error) => {
            let reason = format!("{}: {}", node.identity.name, error_chain(&error));
            wanted.iter().map(|id| (id.clone(), Err(reason.clone()))).collect()
        }
    }
}
