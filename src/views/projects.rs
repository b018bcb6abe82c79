//! Projects and their histories.

use std::net::Ipv4Addr;

use mill_api::deploys::DeployState;
use mill_api::plan::{Warning, WarningCode};
use mill_api::projects::{HistoryEntry, Project, ProjectDeploy};
use mill_control::leader::DownNodes;
use mill_fsm::{Cluster, DeployRecord, Outcome};
use mill_model::external_address::external_addresses;
use mill_model::node::public_address;
use mill_model::{Commit, DeployId, ImageRef, Phase, ProjectSpec, ServiceSpec, Workload, WorkloadName};

use super::{count, deploys, millis};

/// All projects, by name.
pub fn projects(cluster: &Cluster, down: &DownNodes) -> Vec<Project> {
    cluster.projects.values().map(|known| project(cluster, down, known)).collect()
}

pub fn project(cluster: &Cluster, down: &DownNodes, project: &mill_fsm::Project) -> Project {
    let current = current(project);
    Project {
        addresses: project.services.values().flat_map(|service| urls(cluster, down, &service.spec)).collect(),
        commit: current.and_then(|past| commit(cluster, past)),
        name: project.name.clone(),
        services: count(project.services.len()),
        tasks: count(project.tasks.len()),
        current: current.map(|past| past.deploy),
        deployed_at: current.map(|past| past.ended_at),
        deploying: cluster.active_deploy(&project.name).map(|deploy| deploy.id),
        preview: cluster.origins.get(&project.name).and_then(|origin| origin.preview.clone()),
        in_maintenance: project.maintenance.is_some(),
    }
}

/// The last deploy that succeeded and left the project as it is. `None` if a later one changed it in part.
pub fn current(project: &mill_fsm::Project) -> Option<&DeployRecord> {
    let newest = project.history.iter().rev().find(|past| past.outcome == Outcome::Succeeded)?;
    project.is(&newest.target).then_some(newest)
}

/// A project's deploys, newest first: those that wait or are under way, then those that ended.
pub fn history(cluster: &Cluster, project: &mill_fsm::Project) -> Vec<HistoryEntry> {
    let current = current(project).map(|past| past.deploy);
    let open = cluster.deploys.values().rev();
    let open = open.filter(|deploy| deploy.project == project.name && deploy.outcome.is_none());
    let ended = project.history.iter().rev().map(|past| HistoryEntry {
        id: past.deploy,
        action: deploys::action(&past.kind, &past.target),
        state: deploys::ended(past.outcome),
        reason: reason(cluster, past),
        started_at: past.started_at,
        took_ms: Some(millis(past.started_at, past.ended_at)),
        by: deploys::by(&past.by),
        images: images(&past.target),
        current: current == Some(past.deploy),
        commit: commit(cluster, past),
        trials: vec![],
        backups: cluster.deploys.get(&past.deploy).map(|it| it.backups.clone()).unwrap_or_default(),
    });
    open.map(|deploy| without_record(deploy)).chain(ended).collect()
}

/// Describes a deploy that hasn't ended, or never began.
pub(crate) fn without_record(deploy: &mill_fsm::Deploy) -> HistoryEntry {
    HistoryEntry {
        id: deploy.id,
        action: deploys::action(&deploy.kind, &deploy.target),
        state: deploys::state(deploy),
        reason: None,
        started_at: deploy.started_at.unwrap_or(deploy.created_at),
        took_ms: None,
        by: deploys::by(&deploy.by),
        images: images(&deploy.target),
        current: false,
        commit: deploy.commit.as_deref().cloned(),
        backups: deploy.backups.clone(),
        trials: deploy.trials().map(|trial| deploys::trial(&trial)).collect(),
    }
}

/// The latest deploys of all projects, newest first.
pub fn latest(cluster: &Cluster) -> Vec<ProjectDeploy> {
    let mut all = vec![];
    for project in cluster.projects.values() {
        all.extend(
            history(cluster, project)
                .into_iter()
                .map(|entry| ProjectDeploy { project: project.name.clone(), entry }),
        );
    }
    all.sort_by_key(|deploy| std::cmp::Reverse(deploy.entry.id));
    all.truncate(mill_model::limits::DEPLOYS_LISTED_MAX);
    all
}

pub(crate) fn commit(cluster: &Cluster, past: &DeployRecord) -> Option<Commit> {
    cluster.deploys.get(&past.deploy)?.commit.as_deref().cloned()
}

fn reason(cluster: &Cluster, past: &DeployRecord) -> Option<String> {
    let state = deploys::ended(past.outcome);
    if state == DeployState::Succeeded {
        return failure_after_start(cluster, past.deploy);
    }
    let deploy = cluster.deploys.get(&past.deploy).filter(|_| state == DeployState::Failed)?;
    let step = deploys::failed(deploy).into_iter().next()?;
    Some(format!("{}: {}", step.name, deploys::reason(cluster, deploy, step)))
}

/// Describes a service for whose health a deploy didn't wait, if all of its listed replicas from that deploy have failed.
fn failure_after_start(cluster: &Cluster, id: DeployId) -> Option<String> {
    let deploy = cluster.deploys.get(&id)?;
    deploy.steps.values().filter(|step| step.ignores_health).find_map(|step| {
        let service = Workload { project: deploy.project.clone(), name: step.name.clone() };
        let replicas = cluster.allocs_of(&service).filter(|alloc| alloc.deploy == id && !alloc.is_task);
        let failures: Option<Vec<_>> = replicas
            .map(|alloc| match alloc.status.phase {
                Phase::Healthy => None,
                Phase::Unhealthy => alloc.status.ailment.as_ref(),
                _ => alloc.status.last_failure(),
            })
            .collect();
        Some(format!("{} failed after its start: {}", step.name, failures?.first()?))
    })
}

/// Warns if a service of the deploy that a rollback returns to has failed after its start.
pub fn failed_rollback_target(cluster: &Cluster, past: &DeployRecord) -> Option<Warning> {
    Some(Warning::new(
        WarningCode::Other,
        format!("in deploy #{}, {}", past.deploy, failure_after_start(cluster, past.deploy)?),
        format!("`mill history {}` lists the other deploys", past.target.name),
    ))
}

/// Returns the pinned images that a target runs.
fn images(target: &ProjectSpec) -> std::collections::BTreeMap<WorkloadName, ImageRef> {
    let services = target.services.iter().map(|spec| (&spec.name, &spec.container));
    let tasks = target.tasks.iter().map(|spec| (&spec.name, &spec.container));
    services.chain(tasks).map(|(name, container)| (name.clone(), container.image.clone())).collect()
}

/// Lists a service's routes and published ports.
pub(crate) fn urls(cluster: &Cluster, down: &DownNodes, service: &ServiceSpec) -> Vec<String> {
    let node = cluster
        .nodes
        .values()
        .min_by_key(|node| down.contains(&node.facts.id))
        .map_or(Ipv4Addr::LOCALHOST.into(), |node| public_address(&node.labels, node.facts.advertise));
    external_addresses(service, |_| node)
}
