//! Moves each rehearsal on: it restores the volumes in turn, deploys the copy, and waits until all services are healthy.

use std::sync::Arc;
use std::time::Duration;

use mill_fsm::rehearsal::{REHEARSAL_MAX, Rehearsal, RehearsalStep};
use mill_fsm::transfer::{Transfer, TransferKind, TransferState};
use mill_fsm::{Alloc, Command, DataCommand, Deploy, Outcome};
use mill_model::spec::defaults::UPDATE_DEADLINE;
use mill_model::{Phase, ProjectName, VolumeId, Workload};

use super::transfers::new_transfer;
use super::{Decision, LeaderInput, desired_target};
use crate::health::{counts_as_healthy, has_succeeded};

/// Time for which a replica must stay healthy. Without a health check, a program that fails on its first query is healthy at first.
const STABLE_FOR: Duration = Duration::from_secs(10);

/// Failures after which a replica counts as broken. They take over half a minute, in which its database has started.
const FAILURES_MAX: u32 = 4;

/// Interval between two looks at the replicas' ages.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

enum Progress {
    Waiting,
    Next(Box<Command>),
    Passed,
    Failed(String),
}

pub(super) fn advance(facts: &LeaderInput<'_>, decision: &mut Decision) {
    for (project, rehearsal) in facts.cluster.rehearsals.iter().filter(|(_, it)| it.end.is_none()) {
        let end =
            |failure| Command::Rehearse(project.clone(), RehearsalStep::End(rehearsal.begun_at, failure));
        match progress(facts, project, rehearsal) {
            Progress::Waiting => decision.wake_at(facts.now.after(LOOK_INTERVAL)),
            Progress::Next(command) => decision.commands.push(*command),
            Progress::Passed => decision.commands.push(end(None)),
            Progress::Failed(reason) => decision.commands.push(end(Some(reason))),
        }
    }
}

fn progress(facts: &LeaderInput<'_>, project: &ProjectName, rehearsal: &Rehearsal) -> Progress {
    let cluster = facts.cluster;
    if facts.now.since(rehearsal.begun_at) >= REHEARSAL_MAX {
        return Progress::Failed(format!("it wasn't done after {} hours", REHEARSAL_MAX.as_secs() / 3600));
    }
    let deleted = || Progress::Failed("its copy was deleted".to_owned());
    let Some(copy) = project.rehearsal_copy().filter(|copy| cluster.is_preview(copy)) else {
        return deleted();
    };
    match rehearsal.deploy {
        None => restore(facts, &copy, rehearsal).unwrap_or_else(|| {
            Progress::Next(Box::new(Command::Rehearse(
                project.clone(),
                RehearsalStep::Deploy(rehearsal.begun_at),
            )))
        }),
        Some(id) => cluster.deploys.get(&id).map_or_else(deleted, |deploy| judge(facts, project, deploy)),
    }
}

/// `None` when all volumes are restored.
fn restore(facts: &LeaderInput<'_>, copy: &ProjectName, rehearsal: &Rehearsal) -> Option<Progress> {
    let cluster = facts.cluster;
    let next =
        rehearsal.volumes.iter().find(|it| !cluster.volumes.contains_key(&VolumeId::new(copy, &it.name)))?;
    let id = VolumeId::new(copy, &next.name);
    let failed =
        |reason: &str| Progress::Failed(format!("the volume {} wasn't restored: {reason}", next.name));
    if !cluster.nodes.contains_key(&next.node) || facts.down.contains(&next.node) {
        return Some(failed("its node is down"));
    }

    let begun = cluster.transfers.values().rfind(|it| it.has(&id) && it.stamp() >= rehearsal.begun_at);
    Some(match begun.map(|transfer| &transfer.state) {
        Some(_) if begun.is_some_and(Transfer::is_active) => Progress::Waiting,
        Some(TransferState::Failed { reason, .. }) => failed(reason),
        Some(_) => failed("it was cancelled or deleted"),
        None => {
            let group = (copy.clone(), [(next.name.clone(), next.size)].into());
            let kind = TransferKind::Restore { backup: next.backup.clone() };
            let mut transfer = new_transfer(cluster.next_transfer(facts.now), group, next.node, kind);
            transfer.origins.insert(next.name.clone(), next.origin.clone());
            Progress::Next(Box::new(DataCommand::BeginTransfer(transfer).into()))
        }
    })
}

fn judge(facts: &LeaderInput<'_>, original: &ProjectName, deploy: &Deploy) -> Progress {
    let cluster = facts.cluster;
    let (Some(outcome), Some(ended_at)) = (deploy.outcome, deploy.ended_at) else { return Progress::Waiting };
    if outcome != Outcome::Succeeded {
        let step =
            deploy.failed_step().and_then(|step| Some(format!("`{}`: {}", step.name, step.reason.as_ref()?)));
        return Progress::Failed(step.unwrap_or_else(|| "its deploy was cancelled".to_owned()));
    }
    if cluster.revision(&deploy.project) != deploy.id {
        return Progress::Failed("its copy was removed".to_owned());
    }

    let mut progress = Progress::Passed;
    for service in &deploy.target.services {
        let name = &service.name;
        let workload = Workload { project: deploy.project.clone(), name: name.clone() };
        let wanted = desired_target(cluster, facts.down, &workload).map_or(0, |target| target.replicas);
        if wanted == 0 && service.replicas > 0 {
            return Progress::Failed(format!("`{name}` was stopped"));
        }
        let replicas: Vec<&Arc<Alloc>> = cluster.allocs_of(&workload).filter(|it| it.is_wanted()).collect();
        if replicas.iter().filter(|it| is_ready(facts, original, it)).count()
            >= usize::try_from(wanted).unwrap_or(usize::MAX)
        {
            continue;
        }

        let is_broken = |it: &&&Arc<Alloc>| {
            it.status.is_out_of_restarts()
                || it.status.failures >= FAILURES_MAX && it.status.phase != Phase::Healthy
        };
        if let Some(broken) = replicas.iter().find(is_broken) {
            let failure = broken.status.last_end.as_ref().and_then(|end| end.failure.as_ref());
            let cause = failure.map_or_else(|| "keeps exiting".to_owned(), ToString::to_string);
            return Progress::Failed(format!("`{name}`: {} {cause}", broken.id));
        }
        if facts.now.since(ended_at) >= UPDATE_DEADLINE {
            let minutes = UPDATE_DEADLINE.as_secs() / 60;
            return Progress::Failed(format!("`{name}` isn't healthy after {minutes} minutes"));
        }
        progress = Progress::Waiting;
    }
    progress
}

/// The copy's deploy is a first one, which protects nothing. But the real deploy waits for a service that is healthy now.
fn is_ready(facts: &LeaderInput<'_>, original: &ProjectName, alloc: &Alloc) -> bool {
    let cluster = facts.cluster;
    let service = Workload { project: original.clone(), name: alloc.workload.name.clone() };
    let is_healthy = if cluster.allocs_of(&service).any(|it| it.status.phase == Phase::Healthy) {
        alloc.status.phase == Phase::Healthy
    } else {
        counts_as_healthy(cluster, alloc, facts.now)
    };
    has_succeeded(alloc) || is_healthy && facts.now.since(alloc.status.since) >= STABLE_FOR
}
