//! Compares the config of a deploy with the one before it.

use mill_api::deploys::{DeployDiff, DiffKind, ServiceDiff};
use mill_api::plan::FieldChange;
use mill_api::projects::ProjectDeploy;
use mill_fsm::{Cluster, Deploy, Outcome};
use mill_model::{ContainerSpec, ProjectSpec, WorkloadName};

use super::{fields, projects};

pub fn of_deploy(cluster: &Cluster, deploy: &Deploy) -> DeployDiff {
    let project = cluster.projects.get(&deploy.project);
    let mut earlier = project.into_iter().flat_map(|project| project.history.iter().rev());
    let previous = earlier.find(|past| past.deploy < deploy.id && past.outcome == Outcome::Succeeded);
    let mut before = ProjectSpec { name: deploy.project.clone(), services: vec![], tasks: vec![] };
    if let Some(previous) = previous {
        before.clone_from(&previous.target);
    }
    // The deploy knows the services that ran, also if one before it failed in part or has left the history.
    if deploy.started_at.is_some() {
        before.services = deploy.before.values().map(|service| service.spec.as_ref().clone()).collect();
    }
    let history = project.map(|project| projects::history(cluster, project)).unwrap_or_default();
    let entry = history.into_iter().find(|entry| entry.id == deploy.id);
    DeployDiff {
        deploy: ProjectDeploy {
            project: deploy.project.clone(),
            entry: entry.unwrap_or_else(|| projects::without_record(deploy)),
        },
        previous_commit: previous.and_then(|past| projects::commit(cluster, past)),
        changes: changes(&before, &deploy.target),
    }
}

fn changes(before: &ProjectSpec, after: &ProjectSpec) -> Vec<ServiceDiff> {
    let mut all = vec![];
    for (name, container, _) in after.workloads() {
        match changed_fields(before, after, name) {
            None => all.push(whole(name, DiffKind::Added, container)),
            Some(fields) if fields.is_empty() => {}
            Some(fields) => all.push(ServiceDiff { name: name.clone(), kind: DiffKind::Changed, fields }),
        }
    }
    let removed = before.workloads().filter(|(name, ..)| changed_fields(before, after, name).is_none());
    all.extend(removed.map(|(name, container, _)| whole(name, DiffKind::Removed, container)));
    all
}

/// Returns `None` unless both configs have the name, as a service or as a task.
fn changed_fields(
    before: &ProjectSpec,
    after: &ProjectSpec,
    name: &WorkloadName,
) -> Option<Vec<FieldChange>> {
    let [old, new] = [before, after].map(|spec| spec.services.iter().find(|service| service.name == *name));
    if let Some((old, new)) = old.zip(new) {
        return Some(fields::of_service(old, new));
    }
    let [old, new] = [before, after].map(|spec| spec.tasks.iter().find(|task| task.name == *name));
    Some(fields::of_task(old?, new?))
}

fn whole(name: &WorkloadName, kind: DiffKind, container: &ContainerSpec) -> ServiceDiff {
    let image = Some(container.image.to_string());
    let (from, to) = if kind == DiffKind::Added { (None, image) } else { (image, None) };
    ServiceDiff {
        name: name.clone(),
        kind,
        fields: vec![FieldChange { field: "image".to_owned(), from, to }],
    }
}
