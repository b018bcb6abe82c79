//! Services and tasks with what runs of them.

use std::sync::Arc;

use mill_api::plan::NodeRefusal;
use mill_api::services::{Endpoint, Schedule, Service, ServiceState};
use mill_api::why::Reason;
use mill_control::leader::{desired_target, last_runs, next_run};
use mill_fsm::{Alloc, Change, Cluster, Runnable, Spawn, Step, StepState, Target, Version};
use mill_model::{DeployId, Phase, ProjectSpec, Timestamp, Workload};

use super::readiness::{self, counts_as_healthy, has_succeeded};
use super::{View, allocs, count, projects, total, why, workloads};

/// All services and tasks, by project and name. One that no config has any more is listed until it has ended.
pub fn services(view: &View<'_>) -> Vec<Service> {
    let all = workloads(view.cluster);
    let listed = all.iter().filter(|workload| !is_gone(view.cluster, workload));
    listed.filter_map(|workload| service(view, workload)).collect()
}

/// Returns true if only ended allocs are left of a workload, and no more are wanted. They are kept for `mill logs` and
/// `mill inspect`.
fn is_gone(cluster: &Cluster, workload: &Workload) -> bool {
    let Workload { project, name } = workload;
    let is_deployed = cluster.projects.get(project).is_some_and(|project| {
        // A first deploy that failed leaves the project without the service that it was to bring.
        let is_in = |target: &ProjectSpec| {
            target.services.iter().any(|service| service.name == *name)
                || target.tasks.iter().any(|task| task.name == *name)
        };
        project.services.contains_key(name)
            || project.tasks.contains_key(name)
            || project.history.back().is_some_and(|last| is_in(&last.target))
    });
    let is_changing = || cluster.active_deploy(project).is_some_and(|deploy| deploy.steps.contains_key(name));
    let is_live = || cluster.allocs_of(workload).any(|alloc| alloc.is_live());
    let waits = || cluster.waiting_spawns().any(|spawn| spawn.workload == *workload);
    !(is_deployed || is_changing() || is_live() || waits())
}

/// One service or task; `None`: the state knows none of this name.
pub fn service(view: &View<'_>, workload: &Workload) -> Option<Service> {
    let bare = without_problem(view, workload)?;
    // A service as wanted has no problem, though its last deploy may have failed: `mill why` tells that.
    let is_well = matches!(bare.state, ServiceState::Healthy | ServiceState::Stopped | ServiceState::Done);
    let reasons = if is_well { vec![] } else { why::reasons(view, workload) };
    let in_a_line = |reason: Reason| match reason.nodes.as_slice() {
        [] => reason.what,
        nodes => format!("{}: {}", reason.what, NodeRefusal::in_short(nodes)),
    };
    Some(Service { problem: reasons.into_iter().next().map(in_a_line), ..bare })
}

fn without_problem(view: &View<'_>, workload: &Workload) -> Option<Service> {
    let cluster = view.cluster;
    let shown = shown(view, workload)?;
    let live: Vec<&Arc<Alloc>> = cluster.allocs_of(workload).filter(|alloc| alloc.is_live()).collect();
    let healthy: Vec<&Arc<Alloc>> =
        live.iter().copied().filter(|alloc| counts_as_healthy(view, alloc)).collect();
    let running = |alloc: &&&Arc<Alloc>| {
        matches!(alloc.status.phase, Phase::Running | Phase::Healthy | Phase::Unhealthy)
    };
    let mut completed = count(live.iter().filter(|alloc| has_succeeded(alloc)).count());
    if live.is_empty() {
        completed = kept_completions(cluster, workload, shown.target.version);
    }
    let (deploy, deployed_at) = origin(cluster, workload, shown.target.version);
    let container = shown.runnable.container();
    let deployed =
        cluster.projects.get(&workload.project).and_then(|project| project.services.get(&workload.name));
    let wanted = match shown.is_task {
        true => count(live.len()),
        false => shown.target.replicas,
    };
    Some(Service {
        workload: workload.clone(),
        kind: allocs::kind(shown.is_task),
        state: match shown.is_task {
            true => task_state(cluster, workload, !live.is_empty()),
            false => service_state(cluster, workload, wanted, (count(healthy.len()), completed)),
        },
        readiness: Some(readiness::of(view, wanted, &live)),
        image: container.image.clone(),
        spec_hash: shown.target.version.hash,
        wanted,
        stopped: deployed.is_some_and(|service| service.is_stopped),
        running: count(live.iter().filter(running).count()),
        healthy: count(healthy.len()),
        restarts: live.iter().map(|alloc| alloc.status.incarnation.0.saturating_sub(1)).sum(),
        endpoints: endpoints(cluster, &healthy),
        routes: routes(cluster, workload, shown.target.version),
        urls: deployed.map(|service| projects::urls(cluster, &view.down, &service.spec)).unwrap_or_default(),
        commit: cluster
            .projects
            .get(&workload.project)
            .and_then(|it| projects::commit(cluster, projects::current(it)?))
            .map(Box::new),
        address: cluster.addresses.get(workload).copied(),
        used: total(live.iter().map(|alloc| view.used(alloc))),
        deploy,
        deployed_at,
        problem: None,
        schedule: schedule(cluster, workload, shown.runnable),
    })
}

fn schedule(cluster: &Cluster, workload: &Workload, runnable: &Runnable) -> Option<Schedule> {
    let Runnable::Task(spec) = runnable else { return None };
    let expression = spec.schedule.clone()?;
    let last = last_runs(cluster).get(workload).copied().map(AsRef::as_ref);
    Some(Schedule {
        expression,
        time_zone: spec.time_zone.clone().unwrap_or_else(|| "UTC".to_owned()),
        last_run: last.map(|last: &Spawn| last.id.clone()),
        next_run: next_run(cluster, workload, last),
    })
}

/// Returns the routes from the project's own config. Services of several projects can share a [`Runnable`], which has those of one.
fn routes(cluster: &Cluster, workload: &Workload, version: Version) -> Vec<String> {
    let deploy = cluster.active_deploy(&workload.project);
    let stored = cluster.projects.get(&workload.project).and_then(|it| it.services.get(&workload.name));
    let present = stored.filter(|it| it.version.hash == version.hash).map(|it| &*it.spec);
    let spec = present
        .or_else(|| deploy?.target.service(&workload.name))
        .or_else(|| Some(&*deploy?.before.get(&workload.name)?.spec));
    let routes = spec.into_iter().flat_map(|spec| &spec.routes);
    routes.map(|route| format!("{}{}", route.host, route.path)).collect()
}

/// Data shown for a service or task.
struct WorkloadView<'a> {
    target: Target,
    runnable: &'a Runnable,
    is_task: bool,
}

/// Returns the target that shall run. For a workload that is being added or removed, returns the target that will run
/// or did run.
fn shown<'a>(view: &View<'a>, workload: &Workload) -> Option<WorkloadView<'a>> {
    let cluster = view.cluster;
    let is_service =
        |version: &Version| matches!(cluster.runnables.get(&version.hash), Some(Runnable::Service(_)));
    let task = || {
        let project = cluster.projects.get(&workload.project)?;
        let task = project.tasks.get(&workload.name)?;
        Some(Target { version: Version { hash: task.hash, restarts: 0 }, replicas: 1 })
    };
    let coming = || {
        let step = cluster.active_deploy(&workload.project)?.steps.get(&workload.name)?.clone();
        step.to.or(step.from)
    };
    // Nothing asks for it any more; what is left of it is stopping, or kept to be looked into.
    let left = || {
        let newest = cluster.allocs_of(workload).max_by_key(|alloc| (alloc.is_live(), alloc.placed_at))?;
        Some(Target { version: newest.version, replicas: u32::from(newest.is_task) })
    };
    let waits = || {
        let spawn = cluster.waiting_spawns().find(|spawn| spawn.workload == *workload)?;
        Some(Target { version: Version { hash: spawn.hash, restarts: 0 }, replicas: 1 })
    };
    let target = desired_target(cluster, &view.down, workload)
        .or_else(task)
        .or_else(coming)
        .or_else(left)
        .or_else(waits)?;
    let runnable = cluster.runnables.get(&target.version.hash)?;
    Some(WorkloadView { target, runnable, is_task: !is_service(&target.version) })
}

/// Returns the step of an active deploy for the workload, if the deploy changes it.
fn step_of(cluster: &Cluster, workload: &Workload) -> Option<Step> {
    let step = cluster.active_deploy(&workload.project)?.steps.get(&workload.name)?.clone();
    (!step.state.is_ended()).then_some(step)
}

/// Counts the replicas that have completed, and have no successor yet because their volume is lost. They won't run again.
fn kept_completions(cluster: &Cluster, workload: &Workload, version: Version) -> u32 {
    let is_last = |alloc: &Alloc| {
        cluster
            .allocs_of(workload)
            .all(|other| other.index != alloc.index || other.placed_at <= alloc.placed_at)
    };
    let has_succeeded = |alloc: &Alloc| alloc.completion.as_ref().is_some_and(|end| end.failure.is_none());
    let own = cluster.allocs_of(workload).filter(|alloc| alloc.version == version);
    count(own.filter(|alloc| is_last(alloc) && has_succeeded(alloc)).count())
}

fn service_state(
    cluster: &Cluster,
    workload: &Workload,
    wanted: u32,
    (healthy, completed): (u32, u32),
) -> ServiceState {
    let changing = |step: &Step| match step.state {
        StepState::Rolling | StepState::RollingBack => step.change != Change::Settings,
        _ => step.change == Change::Create,
    };
    match step_of(cluster, workload) {
        Some(step) if changing(&step) => ServiceState::Deploying,
        _ if wanted == 0 => ServiceState::Stopped,
        _ if completed >= wanted => ServiceState::Done,
        _ if healthy.saturating_add(completed) >= wanted => ServiceState::Healthy,
        _ if healthy == 0 => ServiceState::Down,
        _ => ServiceState::Degraded,
    }
}

fn task_state(cluster: &Cluster, workload: &Workload, is_live: bool) -> ServiceState {
    if is_live {
        return ServiceState::Running;
    }
    if cluster.waiting_spawns().any(|spawn| spawn.workload == *workload) {
        return ServiceState::Waiting;
    }
    let last = cluster.allocs_of(workload).max_by_key(|alloc| (alloc.placed_at, alloc.status.since));
    let Some(last) = last else { return ServiceState::Stopped };
    let failed = last.status.last_end.as_ref().is_some_and(|end| end.failure.is_some());
    match last.status.phase == Phase::Stopped && !failed {
        true => ServiceState::Done,
        false => ServiceState::Failed,
    }
}

fn endpoints(cluster: &Cluster, healthy: &[&Arc<Alloc>]) -> Vec<Endpoint> {
    let of = |alloc: &&Arc<Alloc>| {
        if mill_control::services::unmapped_address(cluster, alloc).is_some() {
            let all = mill_control::services::endpoints(cluster, alloc).into_iter();
            return all
                .map(|(port, address)| Endpoint { port: port.label(), address: address.into() })
                .collect();
        }
        let node = cluster.nodes.get(&alloc.node).map(|node| node.address());
        let runnable = cluster.runnables.get(&alloc.version.hash);
        let declared = runnable.map_or(&[][..], |runnable| &runnable.container().ports);
        let ports = alloc.status.ports.iter();
        ports
            .filter(|port| declared.is_empty() || declared.contains(&port.declared))
            .filter_map(|port| {
                Some(Endpoint { port: port.declared.label(), address: port.reached_at(node?) })
            })
            .collect::<Vec<_>>()
    };
    healthy.iter().flat_map(of).collect()
}

/// The deploy that gave it its version, and when. Where that is forgotten, the one that placed its oldest replica.
fn origin(cluster: &Cluster, workload: &Workload, version: Version) -> (DeployId, Timestamp) {
    let gave = |deploy: &&Arc<mill_fsm::Deploy>| {
        let step = deploy.steps.get(&workload.name).filter(|_| deploy.project == workload.project);
        step.is_some_and(|step| {
            let changed = step.from.map(|from| from.version) != Some(version);
            step.to.map(|to| to.version) == Some(version) && changed && step.change != Change::Nothing
        })
    };
    if let Some(deploy) = cluster.deploys.values().rev().find(gave) {
        return (deploy.id, deploy.ended_at.or(deploy.started_at).unwrap_or(deploy.created_at));
    }
    let placed = cluster.allocs_of(workload).filter(|alloc| alloc.version == version);
    let oldest = placed.min_by_key(|alloc| alloc.deploy);
    oldest.map_or((DeployId(0), Timestamp(0)), |alloc| (alloc.deploy, alloc.placed_at))
}
