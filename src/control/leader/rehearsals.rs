//! Moves each rehearsal on: it restores the volumes in turn, deploys the copy, and waits until all services are healthy.

use std::sync::Arc;
use std::time::Duration;

use mill_fsm::rehearsal::{REHEARSAL_MAX, Rehearsal, RehearsalStep};
use mill_fsm::transfer::{Transfer, TransferKind, TransferState};
use mill_fsm::{Alloc, Cluster, Command, DataCommand, Deploy, Outcome};
use mill_model::limits::FAILURES_BEFORE_ROLLBACK;
use mill_model::spec::defaults::UPDATE_DEADLINE;
use mill_model::{Ended, Phase, ProjectName, ServiceSpec, Timestamp, VolumeId, Workload, WorkloadName};

use super::transfers::new_transfer;
use super::{Decision, LeaderInput, desired_target};
use crate::health::{counts_as_healthy, has_succeeded};

/// Time for which a replica must stay healthy. Without a health check, a program that fails on its first query is healthy at first.
const STABLE_FOR: Duration = Duration::from_secs(10);

/// Failures after which a replica counts as broken, although other services may still be starting. They take over half a minute, in which its database has started.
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
        match judge_service(facts, original, (deploy, ended_at), service) {
            Progress::Passed => {}
            Progress::Waiting => progress = Progress::Waiting,
            failed => return failed,
        }
    }
    progress
}

fn judge_service(
    facts: &LeaderInput<'_>,
    original: &ProjectName,
    (deploy, ended_at): (&Deploy, Timestamp),
    service: &ServiceSpec,
) -> Progress {
    let cluster = facts.cluster;
    let name = &service.name;
    let workload = Workload { project: deploy.project.clone(), name: name.clone() };
    let wanted = desired_target(cluster, facts.down, &workload).map_or(0, |target| target.replicas);
    if wanted == 0 && service.replicas > 0 {
        return Progress::Failed(format!("`{name}` was stopped"));
    }
    let replicas: Vec<&Arc<Alloc>> = cluster.allocs_of(&workload).filter(|it| it.is_wanted()).collect();
    let is_overdue = facts.now.since(ended_at) >= UPDATE_DEADLINE;
    let is_running = replicas.iter().any(|it| matches!(it.status.phase, Phase::Running | Phase::Healthy));
    let started_at = others_started_at(facts, deploy, name).map(|at| at.max(ended_at));
    if is_running && is_awaited(cluster, original, service, is_overdue) {
        // An earlier failure may have met a database that wasn't ready.
        let is_final = |end: &&Ended| started_at.is_some_and(|at| end.at >= at.after(STABLE_FOR));
        let mut ends = replicas.iter().filter_map(|it| it.status.last_end.as_ref()).filter(is_final);
        let failure = ends.find_map(|end| end.failure.as_ref());
        return failure.map_or(Progress::Waiting, |failure| Progress::Failed(format!("`{name}`: {failure}")));
    }
    let ready = replicas.iter().filter(|it| is_ready(facts, original, it));
    if ready.count() >= usize::try_from(wanted).unwrap_or(usize::MAX) {
        return Progress::Passed;
    }

    // A new image gets the limits of its update, once the rest of the copy has started.
    let deployed = cluster.projects.get(original).and_then(|project| project.services.get(name));
    let is_updated =
        deployed.is_some_and(|it| it.spec.container.image.digest != service.container.image.digest);
    let started_at = started_at.filter(|_| is_updated);
    let failures_max = if started_at.is_some() { FAILURES_BEFORE_ROLLBACK } else { FAILURES_MAX };
    let is_broken = |it: &&&Arc<Alloc>| {
        it.status.is_out_of_restarts()
            || it.status.failures >= failures_max && it.status.phase != Phase::Healthy
    };
    if let Some(broken) = replicas.iter().find(is_broken) {
        let failure = broken.status.last_end.as_ref().and_then(|end| end.failure.as_ref());
        let cause = failure.map_or_else(|| "keeps exiting".to_owned(), ToString::to_string);
        return Progress::Failed(format!("`{name}`: {} {cause}", broken.id));
    }

    let deadline = service.update.deadline;
    let is_starting = replicas.iter().any(|it| !has_started(facts, it));
    let is_late = is_starting && started_at.is_some_and(|at| facts.now.since(at) >= deadline);
    if is_late || facts.now.since(ended_at) >= deadline.max(UPDATE_DEADLINE) {
        let waited = if is_late { deadline } else { deadline.max(UPDATE_DEADLINE) };
        return Progress::Failed(format!("`{name}` isn't healthy after {} s", waited.as_secs()));
    }
    Progress::Waiting
}

/// Returns the time at which the last replica of the copy's other services has started. `None` until all have.
fn others_started_at(facts: &LeaderInput<'_>, deploy: &Deploy, name: &WorkloadName) -> Option<Timestamp> {
    let mut latest = Timestamp(0);
    for other in deploy.target.services.iter().filter(|other| other.name != *name) {
        let workload = Workload { project: deploy.project.clone(), name: other.name.clone() };
        for replica in facts.cluster.allocs_of(&workload).filter(|it| it.is_wanted()) {
            latest = latest.max(has_started(facts, replica).then_some(replica.status.since)?);
        }
    }
    Some(latest)
}

fn has_started(facts: &LeaderInput<'_>, alloc: &Alloc) -> bool {
    has_succeeded(alloc) || counts_as_healthy(facts.cluster, alloc, facts.now)
}

/// Returns true if a service may be a migration on which nothing depends, and must therefore exit first. The original shows whether it
/// does. A new one that is still running at the deadline counts as a worker.
fn is_awaited(cluster: &Cluster, original: &ProjectName, service: &ServiceSpec, is_overdue: bool) -> bool {
    if !service.may_end || service.health.is_some() || !service.container.ports.is_empty() {
        return false;
    }
    let deployed = Workload { project: original.clone(), name: service.name.clone() };
    let mut replicas = cluster.allocs_of(&deployed).filter(|it| it.is_wanted()).peekable();
    match replicas.peek() {
        Some(_) => replicas.all(|it| has_succeeded(it)),
        None => {
            !is_overdue
                && cluster.projects.get(original).is_none_or(|it| !it.services.contains_key(&service.name))
        }
    }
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
