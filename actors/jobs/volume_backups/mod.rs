//! Backs up this node's volumes, one at a time, when their schedules say so or a user has asked.

mod snapshot;

use std::sync::Arc;

use mill_control::backups::due;
use mill_drivers::containers::{ContainerError, Containers as _};
use mill_drivers::error_chain;
use mill_drivers::node_drivers::{Drivers as _, NodeDrivers};
use mill_drivers::seal::Seal as _;
use mill_drivers::store::{Label, Snapshot, StoreError, StoreTask};
use mill_drivers::volumes::{VolumeError, Volumes as _};
use mill_fsm::{Cluster, DataCommand};
use mill_model::{AllocId, ContainerName, Phase, Timestamp, VolumeId, Workload};
use thiserror::Error;
use tokio::time::sleep;
use tracing::{info, warn};

use super::{Log, Work, wait_until};
use crate::backups::store::{OpenStore, outcome};
use crate::member::MemberContext;
use crate::secrets::redactor_of;

#[derive(Debug, Error)]
enum BackupError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Volume(#[from] VolumeError),
    #[error("`before` can't run, because {0} doesn't. After `mill stop {0}` it is left out")]
    NotRunning(Workload),
    #[error("`before` can't run")]
    Command(#[source] ContainerError),
    #[error("`before` has ended with {code}: {output}")]
    CommandFailed { code: u8, output: String },
    #[error("its files can't be copied on the node's disk")]
    Copy(#[from] std::io::Error),
    #[error("its containers can't be paused")]
    Pause(#[from] ContainerError),
    #[error(
        "its last changes take longer than {0} s to copy, for which its containers are paused. `pause=#false` with a dump by `before` needs no pause"
    )]
    PauseTooLong(u64),
    #[error("a container has started or ended while its files were read")]
    Disturbed,
}

pub(super) fn plan<O: NodeDrivers>(node: Arc<MemberContext<O>>, log: Log) -> Option<Work> {
    let cluster = node.cluster();
    let (due, _) = next(&node, &cluster).filter(|_| !node.outside.drivers().seal().is_sealed())?;
    if due > node.now() {
        return Some(wait_until(&node, cluster, due));
    }
    Some(Box::pin(async move {
        // After a restart the state may lack the report of the last backup.
        if log.catch_up().await.is_err() {
            return sleep(node.timings.leader_round).await;
        }
        let cluster = node.cluster();
        let begun_at = node.now().max(cluster.time);
        let Some((_, id)) = next(&node, &cluster).filter(|(due, _)| *due <= begun_at) else { return };
        let facts = |cluster: &Cluster| {
            let volume = cluster.volumes.get(&id).filter(|volume| {
                !volume.is_deleted && volume.is_in_place() && cluster.blocking_transfer(&id).is_none()
            })?;
            Some((volume.stamp(), cluster.backup_store.as_ref()?.location.clone()))
        };
        let before = facts(&cluster);
        let result = tokio::select! {
            result = back_up(&node, &cluster, &id) => result.map_err(|error| format!("{}: {}", node.identity.name, error_chain(&error))),
            () = node.until(|cluster| facts(cluster) != before) => return,
        };
        match &result {
            Ok(saved) => info!(volume = %id, backup = saved.id, "a volume is backed up"),
            Err(reason) => warn!(volume = %id, reason, "a volume isn't backed up"),
        }
        let report =
            DataCommand::ReportBackup { volume: Some(id), result: outcome(result, begun_at, node.now()) };
        while log.write(report.clone().into()).await.is_err() {
            sleep(node.timings.leader_round).await;
        }
    }))
}

/// The volume whose backup is due first. A request is due whatever this node's clock says.
fn next<O: NodeDrivers>(node: &MemberContext<O>, cluster: &Cluster) -> Option<(Timestamp, VolumeId)> {
    let own = cluster.volumes.iter().filter(|(_, volume)| {
        cluster.backup_store.is_some() && volume.node == node.identity.node && volume.is_in_place()
    });
    own.filter_map(|(id, volume)| {
        let due = due(cluster, id, volume, &node.timings)?;
        Some((volume.backups.requested_at.map_or(due, |at| at.min(node.now())), id.clone()))
    })
    .min()
}

async fn back_up<O: NodeDrivers>(
    node: &MemberContext<O>,
    cluster: &Cluster,
    id: &VolumeId,
) -> Result<Snapshot, BackupError> {
    let (drivers, policy) = (node.outside.drivers(), cluster.backup_policy(id).map(|(_, policy)| policy));
    let (store, volume) = (
        OpenStore::of(cluster, drivers.stores(), drivers.seal())?,
        cluster.volumes.get(id).ok_or(VolumeError::NoData)?,
    );
    let mounted = drivers.volumes().open(id, volume.stamp()).await?;
    // A store that is away is no reason to dump or pause anything.
    store.run(StoreTask::List, Arc::default()).await?;
    run_before(node, cluster, id).await?;
    let label = Label { series: store.series.clone(), volume: Some(id.clone()), size: volume.size };
    let save = |directory| {
        store.save(StoreTask::Save { directory, label, keep: policy.map_or(u32::MAX, |policy| policy.keep) })
    };
    if policy.is_some_and(|policy| !policy.pause) {
        return Ok(save(mounted.path.clone()).await?);
    }
    if writers(&node.cluster(), id).is_empty() {
        return tokio::select! {
            saved = save(mounted.path.clone()) => Ok(saved?),
            () = node.until(|cluster| !writers(cluster, id).is_empty()) => Err(BackupError::Disturbed),
        };
    }
    let snapshot = snapshot::take(node, id, &mounted.path).await?;
    Ok(save(snapshot.path().to_owned()).await?)
}

async fn run_before<O: NodeDrivers>(
    node: &MemberContext<O>,
    cluster: &Cluster,
    id: &VolumeId,
) -> Result<(), BackupError> {
    let Some((service, policy)) = cluster.backup_policy(id).filter(|(service, _)| service.spec.replicas > 0)
    else {
        return Ok(());
    };
    let Some(command) = &policy.before else { return Ok(()) };
    let workload = Workload { project: id.project.clone(), name: service.spec.name.clone() };
    let runs = cluster
        .allocs_of(&workload)
        .find(|alloc| matches!(alloc.status.phase, Phase::Healthy | Phase::Running | Phase::Unhealthy));
    let container =
        runs.map(|alloc| ContainerName { alloc: alloc.id.clone(), incarnation: alloc.status.incarnation });
    let container = container.ok_or_else(|| BackupError::NotRunning(workload.clone()))?;
    let (argv, deadline) =
        (["/bin/sh", "-c", command].map(str::to_owned), node.timings.backup_command_deadline);
    let ended = node
        .outside
        .drivers()
        .containers()
        .exec(&container, &argv, deadline)
        .await
        .map_err(BackupError::Command)?;
    if ended.code == 0 {
        return Ok(());
    }
    // Every viewer sees the reason. The last line mostly has the cause, and no more is kept.
    let output = redactor_of(cluster, node.outside.drivers().seal(), &container.alloc).last_line(&ended);
    Err(BackupError::CommandFailed { code: ended.code, output })
}

/// The allocs that may write to a volume.
fn writers(cluster: &Cluster, id: &VolumeId) -> Vec<AllocId> {
    cluster
        .volume_users(id)
        .filter(|(_, mount)| !mount.read_only)
        .map(|(alloc, _)| alloc.id.clone())
        .collect()
}
