//! Shows transfers of volumes, and the outcomes of backups.

use mill_api::backups::BackupStatus;
use mill_api::transfers::{Transfer, TransferKind, TransferState};
use mill_fsm::Alloc;
use mill_fsm::transfer::{self as stored, TransferKind as Kind, TransferState as State};
use mill_model::{Timestamp, Workload, WorkloadName};

use crate::View;
use crate::readiness::counts_as_healthy;

pub fn transfer(view: &View<'_>, transfer: &stored::Transfer) -> Transfer {
    let (kind, backup) = match &transfer.kind {
        Kind::Move { .. } | Kind::Failover { .. } => (TransferKind::Move, None),
        Kind::Restore { backup } => (TransferKind::Restore, Some(backup.clone())),
        Kind::Verify { backup } => (TransferKind::Verify, Some(backup.clone())),
        Kind::Import => (TransferKind::Import, None),
    };
    let (state, reason) = match &transfer.state {
        State::Copying => (TransferState::Copying, obstacle(view, transfer)),
        State::Copied => (TransferState::Copied, obstacle(view, transfer)),
        State::Paused { .. } => (TransferState::Paused, obstacle(view, transfer)),
        State::Done { .. } => (TransferState::Done, awaited_directory(view, transfer)),
        State::Failed { reason, .. } => (TransferState::Failed, Some(reason.clone())),
        State::Cancelled { .. } => (TransferState::Cancelled, None),
    };
    let (starting, gap_ms) = match transfer.state {
        State::Done { paused_at: Some(paused_at), .. } => recovery(view, transfer, paused_at),
        _ => (vec![], None),
    };
    let from = if let Kind::Failover { from } = transfer.kind { Some(from) } else { transfer.from() };
    Transfer {
        id: transfer.id,
        project: transfer.project.clone(),
        volumes: transfer.volumes.keys().cloned().collect(),
        kind,
        from: from.map(|node| view.node_name(node)),
        to: view.node_name(transfer.to),
        backup,
        state,
        reason,
        bytes: transfer.bytes,
        begun_at: transfer.id.stamp(),
        ended_at: transfer.ended_at(),
        starting,
        gap_ms,
        failover: transfer.is_failover(),
        secrets: vec![],
    }
}

fn obstacle(view: &View<'_>, transfer: &stored::Transfer) -> Option<String> {
    let down = transfer.from().into_iter().chain([transfer.to]).find(|node| view.down.contains(node));
    let task =
        || view.cluster.transfer_users(transfer).find(|user| user.is_task && transfer.state == State::Copied);
    let sync_failure = || {
        let id = transfer
            .volume_ids()
            .next()
            .filter(|_| transfer.standby.is_some() && transfer.from().is_some())?;
        view.cluster.standby(&id)?.failure.clone().filter(|_| transfer.state == State::Copying)
    };
    let mirror_state = || {
        let id = transfer.volume_ids().next().filter(|_| transfer.is_switch)?;
        let status = crate::mirrors::status(view, &id)?;
        status
            .problem
            .or_else(|| Some(format!("the mirror on {} is {}% copied", status.node?, status.copied_percent?)))
    };
    down.map(|node| format!("{} is down", view.node_name(node)))
        .or_else(|| Some(format!("the task {} uses the volume", task()?.id)))
        .or_else(sync_failure)
        .or_else(mirror_state)
}

/// A directory gets its new files only after the transfer has completed, when its node cleans up.
fn awaited_directory(view: &View<'_>, transfer: &stored::Transfer) -> Option<String> {
    let cluster = view.cluster;
    let leftovers = cluster.leftovers.iter().filter(|it| it.node == transfer.to && transfer.has(&it.volume));
    let mut volumes = leftovers.filter_map(|leftover| cluster.volumes.get(&leftover.volume));
    let path = volumes.find_map(|volume| volume.directory.as_ref().filter(|_| transfer.makes_copies()))?;
    Some(format!("{} hasn't put the files into {path} yet", view.node_name(transfer.to)))
}

/// The services that aren't healthy again yet. If there are none, the milliseconds for which any was away.
fn recovery(
    view: &View<'_>,
    transfer: &stored::Transfer,
    paused_at: Timestamp,
) -> (Vec<WorkloadName>, Option<u64>) {
    let Some(project) = view.cluster.projects.get(&transfer.project) else { return (vec![], None) };
    let keeps_data = matches!(transfer.kind, Kind::Move { .. } | Kind::Failover { .. });
    let (mut starting, mut healthy_at) = (vec![], None);
    for service in project.services.values() {
        let spec = &service.spec;
        let owner = spec.container.network_owner().and_then(|name| project.services.get(name));
        if owner.is_some_and(|owner| owner.target().replicas == 0) {
            continue;
        }
        let has_anonymous = view
            .cluster
            .anonymous_volumes(&transfer.project)
            .any(|(id, _, owner)| transfer.has(id) && owner.service == spec.name);
        let directories = view.cluster.directories_of(&transfer.project, &spec.container, &spec.place);
        if !has_anonymous
            && !directories.iter().any(|(id, ..)| transfer.has(id))
            && !spec.container.persistent_volumes().any(|mount| transfer.volumes.contains_key(&mount.name))
        {
            continue;
        }
        let workload = Workload { project: transfer.project.clone(), name: spec.name.clone() };
        // A move leaves a crashed replica as it was, but new data is meant to work.
        let has_ended_well =
            |alloc: &Alloc| alloc.completed_with().is_some_and(|end| end.failure.is_none() || keeps_data);
        let healthy = view
            .cluster
            .allocs_of(&workload)
            .filter(|alloc| counts_as_healthy(view, alloc) || has_ended_well(alloc));
        let times: Vec<Timestamp> = healthy.map(|alloc| alloc.status.since).collect();
        starting.extend((times.len() < service.target().replicas as usize).then_some(workload.name));
        healthy_at = healthy_at.max(times.into_iter().max());
    }
    let gap = healthy_at.filter(|_| starting.is_empty()).map(|at| at.0.saturating_sub(paused_at.0));
    (starting, gap)
}

pub fn backup_status(status: &mill_fsm::backup::BackupStatus, next_at: Option<Timestamp>) -> BackupStatus {
    let attempts =
        status.last.iter().map(|it| it.begun_at).chain(status.failure.iter().map(|it| it.begun_at));
    let cancelled = status.cancelled_at > attempts.max();
    let failure = status.failure.as_ref().map(|failure| failure.reason.clone());
    BackupStatus {
        last: status.last.as_ref().map(|last| last.id.clone()),
        last_at: status.last.as_ref().map(|last| last.begun_at),
        // Without it, a client of version 0.1 would take the previous backup for the one that it has requested.
        failure: if cancelled { Some("it was cancelled".to_owned()) } else { failure },
        next_at,
        requested: status.requested_at.is_some(),
        cancelled,
        running: None,
        state_failed: false,
        excluded: false,
        paused_ms: status.last.as_ref().and_then(|last| Some(last.pause?.milliseconds)),
        long_pause: None,
    }
}
