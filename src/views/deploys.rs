//! Presents deploys in API answers.

use mill_api::deploys::{Action, Deploy, DeployService, DeployState, ServiceOutcome, Trial};
use mill_control::leader::in_order;
use mill_fsm::{Change, Cluster, DeployKind, EventKind, Outcome, Step, StepReason, StepState};
use mill_model::{DeployId, ProjectSpec, RunAction, WorkloadName};

pub fn deploy(cluster: &Cluster, deploy: &mill_fsm::Deploy) -> Deploy {
    Deploy {
        id: deploy.id,
        project: deploy.project.clone(),
        action: action(&deploy.kind, &deploy.target),
        state: state(deploy),
        started_at: deploy.created_at,
        ended_at: deploy.ended_at,
        behind: behind(cluster, deploy),
        services: services(cluster, deploy),
        by: by(&deploy.by),
        warnings: vec![],
        trials: deploy.trials().map(|it| trial(&it)).collect(),
    }
}

pub fn trial(trial: &mill_fsm::trial::Trial<'_>) -> Trial {
    Trial {
        service: trial.step.name.clone(),
        is_canary: trial.is_canary,
        since: trial.since,
        until: trial.until,
    }
}

pub fn action(kind: &DeployKind, target: &ProjectSpec) -> Action {
    let replicas = |name: &WorkloadName| target.service(name).map_or(0, |spec| spec.replicas);
    match kind {
        DeployKind::Deploy | DeployKind::Remove | DeployKind::Up { .. } => Action::Deploy,
        DeployKind::Rollback { to } => Action::Rollback { to: *to },
        DeployKind::Scale { service } => {
            Action::Scale { service: service.clone(), replicas: replicas(service), services: vec![] }
        }
        DeployKind::Restart { service } => Action::Restart { service: service.clone(), services: vec![] },
        DeployKind::RunState { action, services } => {
            let Some(service) = services.first().cloned() else { return Action::Deploy };
            let services = services.iter().cloned().collect();
            match action {
                RunAction::Stop => Action::Scale { service, replicas: 0, services },
                // A task has no replicas, but 0 would mean a stop.
                RunAction::Start => Action::Scale { replicas: replicas(&service).max(1), service, services },
                RunAction::Restart => Action::Restart { service, services },
            }
        }
        DeployKind::Undeploy => Action::Undeploy,
        DeployKind::Roll { secret } => Action::Roll { secret: secret.clone() },
    }
}

/// Returns the name of the requester, if there is one.
pub fn by(name: &str) -> Option<String> {
    (!name.is_empty()).then(|| name.to_owned())
}

/// Converts the outcome of an ended deploy to its state.
pub const fn ended(outcome: Outcome) -> DeployState {
    match outcome {
        Outcome::Succeeded => DeployState::Succeeded,
        Outcome::Failed => DeployState::Failed,
        Outcome::Cancelled => DeployState::Cancelled,
        Outcome::Replaced => DeployState::Replaced,
    }
}

pub fn state(deploy: &mill_fsm::Deploy) -> DeployState {
    let going_back = || deploy.steps.values().any(|step| step.state == StepState::RollingBack);
    match deploy.outcome {
        Some(outcome) => ended(outcome),
        None if deploy.is_waiting() => DeployState::Queued,
        None if deploy.cancelled.is_some() || going_back() => DeployState::RollingBack,
        None => DeployState::Running,
    }
}

/// The deploy that has to end before this one begins: the last of the project's that were asked for before it.
pub fn behind(cluster: &Cluster, deploy: &mill_fsm::Deploy) -> Option<DeployId> {
    let before = |other: &&std::sync::Arc<mill_fsm::Deploy>| {
        other.project == deploy.project && other.id < deploy.id && other.outcome.is_none()
    };
    let mut open = cluster.deploys.values().filter(before);
    deploy.is_waiting().then(|| open.next_back().map(|other| other.id)).flatten()
}

/// Names of a deploy's services and tasks in the order in which they are dealt with; those that left the config last.
pub fn order(deploy: &mill_fsm::Deploy) -> Vec<WorkloadName> {
    let mut names = in_order(&deploy.target);
    let gone: Vec<WorkloadName> = deploy.steps.keys().filter(|name| !names.contains(name)).cloned().collect();
    names.extend(gone);
    names
}

fn services(cluster: &Cluster, deploy: &mill_fsm::Deploy) -> Vec<DeployService> {
    let outcome = |name: &WorkloadName| {
        deploy.steps.get(name).map_or(ServiceOutcome::Pending, |step| outcome(cluster, deploy, step))
    };
    let names = order(deploy).into_iter();
    names.map(|name| DeployService { outcome: outcome(&name), name }).collect()
}

/// Explains a step that failed. After a deadline, the text ends with the last failure of the step's replicas.
pub fn reason(cluster: &Cluster, deploy: &mill_fsm::Deploy, step: &Step) -> String {
    let said = step.reason.as_ref().map(ToString::to_string).unwrap_or_default();
    let complaint = |event: &mill_fsm::Event| match &event.kind {
        EventKind::AllocChanged { deploy: of, workload, alloc, failure: Some(failure), .. }
            if *of == deploy.id && workload.name == step.name =>
        {
            Some(format!("{said} ({alloc}: {failure})"))
        }
        _ => None,
    };
    let is_late = matches!(step.reason, Some(StepReason::Deadline { obstacle: None, .. }));
    let found = cluster.events.iter().rev().filter(|_| is_late).find_map(complaint);
    found.unwrap_or(said)
}

fn outcome(cluster: &Cluster, deploy: &mill_fsm::Deploy, step: &Step) -> ServiceOutcome {
    let reason = || reason(cluster, deploy, step);
    match (step.state, step.change) {
        (StepState::Done, Change::Nothing) => ServiceOutcome::Unchanged,
        (StepState::Done, Change::Remove) => ServiceOutcome::Removed,
        (StepState::Done, _) => ServiceOutcome::Done,
        (StepState::Waiting, _) => ServiceOutcome::Pending,
        (StepState::Rolling | StepState::RollingBack, _) => ServiceOutcome::Running,
        (StepState::RolledBack, _) => ServiceOutcome::RolledBack { reason: reason() },
        (StepState::Skipped, _) => ServiceOutcome::Skipped { because: reason() },
    }
}

/// The steps that were rolled back or skipped. Those that only followed another step's failure come last.
pub fn failed(deploy: &mill_fsm::Deploy) -> Vec<&Step> {
    let failed = |step: &&Step| matches!(step.state, StepState::RolledBack | StepState::Skipped);
    let mut steps: Vec<&Step> =
        order(deploy).iter().filter_map(|name| deploy.steps.get(name)).filter(failed).collect();
    steps.sort_by_key(|step| matches!(step.reason, Some(StepReason::TakenBackWith { .. })));
    steps
}

/// The answer to a deploy that finds everything as it asks for: that which brought it there, with nothing changed.
pub fn unchanged(current: Deploy, kind: &DeployKind, target: &ProjectSpec) -> Deploy {
    let services = in_order(target).into_iter();
    Deploy {
        action: action(kind, target),
        state: DeployState::Succeeded,
        services: services.map(|name| DeployService { name, outcome: ServiceOutcome::Unchanged }).collect(),
        behind: None,
        ..current
    }
}
