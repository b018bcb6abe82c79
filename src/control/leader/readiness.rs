//! Decides when a replica counts as ready in a deploy, and when a dependency is met.
//!
//! # Why
//! With Docker's lifecycle, health only protects an old version that is healthy at some time in the deploy. Without one there is nothing to
//! roll back to, and waiting can deadlock: a database may become healthy only after a dependent service has set it up.

use std::sync::Arc;

use mill_fsm::{Alloc, Change, Cluster, Deploy, Step, StepState, Target};
use mill_model::limits::FAILURES_BEFORE_ROLLBACK;
use mill_model::spec::defaults;
use mill_model::{Failure, Phase, Timestamp, Workload, WorkloadName};
use mill_scheduler::{Health, Replica, ReplicaFailure};

use super::deploys::DeployContext;

/// State of one dependency of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Dependency {
    Met,
    Pending,
    /// It is pending, and fails at this time.
    PendingUntil(Timestamp),
    Failed,
}

/// Returns an alloc as a rollout sees it.
pub(super) fn replica(cluster: &Cluster, alloc: &Alloc) -> Replica {
    let health = match health(alloc) {
        health @ (Health::Starting | Health::Failing(_)) => in_deploy(cluster, alloc, health),
        health => health,
    };
    Replica { id: alloc.id.clone(), index: alloc.index, health }
}

fn health(alloc: &Alloc) -> Health {
    let status = &alloc.status;
    let failing = |failures| {
        Health::Failing(ReplicaFailure {
            failures,
            last: status.last_failure().cloned().unwrap_or(Failure::Vanished),
        })
    };
    // A replica that its node restarts because it is unhealthy stays there, and isn't `Stopping`.
    match status.phase {
        _ if alloc.stop.is_some() => Health::Stopping,
        Phase::Lost => Health::Away,
        Phase::Completed if status.is_out_of_restarts() => failing(FAILURES_BEFORE_ROLLBACK),
        Phase::Healthy | Phase::Completed => Health::Healthy,
        _ if status.failures > 0 => failing(status.failures),
        _ => Health::Starting,
    }
}

/// Applies Docker's lifecycle to a new replica that isn't healthy.
fn in_deploy(cluster: &Cluster, alloc: &Alloc, health: Health) -> Health {
    let Some(deploy) = cluster.active_deploy(&alloc.workload.project) else { return health };
    let Some(step) = deploy.steps.get(&alloc.workload.name) else { return health };
    let is_new = step.to.is_some_and(|to| to.version == alloc.version);
    // The successor of a healthy replica, as in a drain, must be healthy too.
    let is_predecessor = |other: &Alloc| {
        (other.version, other.index) == (alloc.version, alloc.index)
            && other.is_wanted()
            && other.status.phase == Phase::Healthy
    };
    if cluster.allocs_of(&alloc.workload).any(|other| is_predecessor(other)) {
        return health;
    }
    if is_new && health == Health::Starting && is_left_unhealthy(cluster, deploy, step, alloc) {
        return Health::Healthy;
    }
    let follows_docker = deploy.target.service(&step.name).is_some_and(|it| it.container.follows_docker());
    // A replica that is placed after its step, such as one that moves to another node, must be healthy before it replaces one.
    let is_of_step =
        step.state == StepState::Rolling || step.state == StepState::Done && alloc.placed_at <= step.since;
    if !is_new || !follows_docker || !is_of_step {
        return health;
    }
    match health {
        _ if step.ignores_health && alloc.status.has_started() => Health::Healthy,
        Health::Failing(failing) if failing.last.is_crash() && may_recover(cluster, deploy, alloc) => {
            Health::Failing(ReplicaFailure { failures: 1, ..failing })
        }
        health => health,
    }
}

/// Returns true for an unhealthy replica that a step neither starts nor stops. Nothing restarts it, so the step would wait
/// until its deadline. A step that scales down needs the real health until it has chosen the replicas to stop.
fn is_left_unhealthy(cluster: &Cluster, deploy: &Deploy, step: &Step, alloc: &Alloc) -> bool {
    let has_no_surplus = |to: Target| new_replicas(cluster, deploy, step).len() <= to.replicas as usize;
    let is_earlier = step.started_at.is_some_and(|started| alloc.placed_at < started);
    alloc.status.phase == Phase::Unhealthy
        && step.state == StepState::Rolling
        && is_earlier
        && (step.change == Change::Settings
            || step.change == Change::Scale && step.to.is_some_and(has_no_surplus))
}

/// Returns true if a replica crashed while another service of the deploy was still starting. Many programs
/// exit until their database accepts connections.
pub(super) fn may_recover(cluster: &Cluster, deploy: &Deploy, alloc: &Alloc) -> bool {
    let Some(end) = alloc.status.last_end.as_ref().filter(|_| !alloc.status.is_out_of_restarts()) else {
        return false;
    };
    let was_starting = |other: &Arc<Alloc>| {
        let is_late = match other.status.phase {
            Phase::Pending | Phase::Pulling | Phase::Starting | Phase::Running => true,
            Phase::Healthy => other.status.since >= end.at,
            _ => false,
        };
        is_late && other.deploy == deploy.id && other.status.failures == 0
    };
    let mut others = deploy.steps.values().filter(|step| step.name != alloc.workload.name && !step.is_task);
    others.any(|step| new_replicas(cluster, deploy, step).into_iter().any(was_starting))
}

pub(super) fn new_replicas<'a>(cluster: &'a Cluster, deploy: &Deploy, step: &Step) -> Vec<&'a Arc<Alloc>> {
    let workload = Workload { project: deploy.project.clone(), name: step.name.clone() };
    let is_new =
        |alloc: &&Arc<Alloc>| alloc.is_wanted() && step.to.is_some_and(|to| to.version == alloc.version);
    cluster.allocs_of(&workload).filter(is_new).collect()
}

/// Returns true if a step updates a service that has, or may have, a healthy replica.
fn protects_old_version(step: &Step) -> bool {
    step.from.is_some() && !step.ignores_health
}

impl DeployContext<'_, '_, '_> {
    pub(super) fn dependency(&self, step: &Step, name: &WorkloadName) -> Dependency {
        let Some(other) = self.deploy.steps.get(name) else { return Dependency::Met };
        let target = &self.deploy.target;
        let awaits_start = target.awaits_start(&step.name, name);
        let replicas = || new_replicas(self.facts.cluster, self.deploy, other);
        match other.state {
            StepState::Done
                if other.ignores_health && !awaits_start && target.depends_on(&step.name).contains(name) =>
            {
                self.health_of(other, &replicas())
            }
            StepState::Done => Dependency::Met,
            StepState::Rolling
                if awaits_start
                    && !protects_old_version(step)
                    && replicas().iter().any(|it| it.status.has_started()) =>
            {
                Dependency::Met
            }
            StepState::Waiting | StepState::Rolling => Dependency::Pending,
            StepState::RollingBack | StepState::RolledBack | StepState::Skipped => Dependency::Failed,
        }
    }

    /// Waits for the health of a service whose own step didn't.
    fn health_of(&self, step: &Step, replicas: &[&Arc<Alloc>]) -> Dependency {
        let has_failed = |alloc: &&Arc<Alloc>| {
            let is_final = matches!(health(alloc), Health::Failing(failing) if failing.is_final());
            alloc.status.phase == Phase::Unhealthy
                || is_final && !may_recover(self.facts.cluster, self.deploy, alloc)
        };
        let spec = self.deploy.target.service(&step.name);
        let deadline = step.since.after(spec.map_or(defaults::UPDATE_DEADLINE, |spec| spec.update.deadline));
        if replicas.iter().all(|alloc| health(alloc) == Health::Healthy) {
            Dependency::Met
        } else if deadline <= self.facts.now || replicas.iter().any(has_failed) {
            Dependency::Failed
        } else {
            Dependency::PendingUntil(deadline)
        }
    }
}
