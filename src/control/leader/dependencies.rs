//! Starts a replacement when its dependencies are ready, as a deploy would, or when it has waited long enough.
//!
//! # Why
//! Many programs connect to their database once, at their start. The wait has a limit, because a program may be of use without a
//! dependency that doesn't return.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mill_fsm::{Alloc, Cluster, Command};
use mill_model::limits::FAILURES_BEFORE_ROLLBACK;
use mill_model::spec::defaults::UPDATE_DEADLINE;
use mill_model::{Phase, Timestamp, Workload};

use super::fetches::want;
use super::{Decision, LeaderInput};

/// Longest wait for a dependency of which no replica is starting. It covers a mirror's takeover, and the 30 s after which a cloud
/// volume is taken from its node.
pub(super) const RETURN_WAIT: Duration = Duration::from_secs(60);

/// A running service that another one depends on, directly or through tasks.
pub(super) struct Dependency {
    workload: Workload,
    /// True if it needn't be healthy.
    is_start_enough: bool,
}

impl Dependency {
    pub(super) fn is_healthy(&self, cluster: &Cluster) -> bool {
        self.replicas(cluster).any(|alloc| is_ready(alloc))
    }

    fn replicas<'a>(&'a self, cluster: &'a Cluster) -> impl Iterator<Item = &'a Arc<Alloc>> {
        cluster
            .allocs_of(&self.workload)
            .filter(|alloc| alloc.is_wanted() && alloc.status.phase != Phase::Lost)
    }

    /// `is_gone` names replicas that are lost, although the state doesn't say so yet.
    fn is_met(&self, cluster: &Cluster, is_gone: impl Fn(&Alloc) -> bool) -> bool {
        let mut replicas = self.replicas(cluster).filter(|alloc| !is_gone(alloc));
        replicas.any(|alloc| is_ready(alloc) || self.is_start_enough && alloc.status.has_started())
    }
}

/// Lists the services for which a replica's start waits.
pub fn awaited(cluster: &Cluster, alloc: &Alloc) -> Vec<Workload> {
    if !alloc.awaits_dependencies {
        return vec![];
    }
    let unmet = of(cluster, &alloc.workload).into_iter().filter(|it| !it.is_met(cluster, |_| false));
    unmet.map(|dependency| dependency.workload).collect()
}

pub(super) fn start_ready(facts: &LeaderInput<'_>, decision: &mut Decision) {
    let cluster = facts.cluster;
    let mut ready = vec![];
    for alloc in cluster.allocs.values().filter(|alloc| alloc.awaits_dependencies && alloc.is_wanted()) {
        let Some(until) = wait_end(facts, alloc).filter(|until| *until > facts.now) else {
            ready.push(alloc.id.clone());
            continue;
        };
        decision.wake_at(until);
        if let Some(runnable) = cluster.runnables.get(&alloc.version.hash) {
            want(&mut decision.fetches, alloc.node, runnable.container(), alloc.deploy);
        }
    }
    if !ready.is_empty() {
        decision.commands.push(Command::StartAllocs(ready));
    }
}

/// Lists a service's dependencies. A migration doesn't run again, but the service behind it still needs the database.
pub(super) fn of(cluster: &Cluster, service: &Workload) -> Vec<Dependency> {
    let Some(project) = cluster.projects.get(&service.project) else { return vec![] };
    let own = project.services.get(&service.name).map(|it| (&it.spec.depends_on, &it.spec.awaits_start));
    let mut open: Vec<_> = own.into_iter().collect();
    let mut seen_tasks = BTreeSet::new();
    let mut found = vec![];
    while let Some((names, awaits_start)) = open.pop() {
        for name in names {
            if let Some(task) = project.tasks.get(name).filter(|_| seen_tasks.insert(name)) {
                open.push((&task.spec.depends_on, &task.spec.awaits_start));
            } else if project.services.get(name).is_some_and(|it| it.target().replicas > 0) {
                let workload = Workload { project: project.name.clone(), name: name.clone() };
                found.push(Dependency { workload, is_start_enough: awaits_start.contains(name) });
            }
        }
    }
    found
}

/// Returns the time at which a replica starts without its dependencies. `None` if all of them are ready.
fn wait_end(facts: &LeaderInput<'_>, alloc: &Alloc) -> Option<Timestamp> {
    let cluster = facts.cluster;
    let is_gone = |other: &Alloc| facts.outages.get(&other.node).is_some_and(|it| it.has_lost(&other.id));
    let service = cluster.projects.get(&alloc.workload.project)?.services.get(&alloc.workload.name);
    let deadline = service.map_or(UPDATE_DEADLINE, |it| it.spec.update.deadline);

    let mut end = None;
    for dependency in of(cluster, &alloc.workload).iter().filter(|it| !it.is_met(cluster, is_gone)) {
        let starting = dependency.replicas(cluster).filter(|other| is_starting(other) && !is_gone(other));
        let patience = starting.map(|other| other.status.since.min(alloc.placed_at).after(deadline)).max();
        end = end.max(patience).max(Some(alloc.placed_at.after(RETURN_WAIT)));
    }
    end
}

fn is_ready(alloc: &Alloc) -> bool {
    matches!(alloc.status.phase, Phase::Healthy | Phase::Completed)
}

/// Returns true if a deploy would still wait for this replica.
fn is_starting(alloc: &Alloc) -> bool {
    alloc.status.phase != Phase::Unhealthy && alloc.status.failures < FAILURES_BEFORE_ROLLBACK
}
