//! Applies the options by which a deploy starts, stops or keeps existing containers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mill_api::deploys::DeployRequest;
use mill_api::plan::{Warning, WarningCode};
use mill_api::{ApiError, Code};
use mill_fsm::{Change, Cluster, DeployKind, Outcome};
use mill_model::names::VolumeName;
use mill_model::{ContainerSpec, ProjectSpec, RunAction, ServiceSpec, WorkloadName};
use mill_views::plan::Notes;

use super::images::containers_mut;

/// Returns the kind of a request's deploy. One that only starts containers is no release, so that a script which repeats
/// `compose up` doesn't push the targets of rollbacks out of the history.
pub(super) fn kind(cluster: &Cluster, target: &Arc<ProjectSpec>, request: &DeployRequest) -> DeployKind {
    let actions: BTreeMap<WorkloadName, RunAction> = target
        .workloads()
        .filter_map(|(name, ..)| Some((name.clone(), *request.actions.get(name)?)))
        .collect();
    if actions.is_empty() {
        return DeployKind::Deploy;
    }

    let only_starts = actions.values().all(|action| *action == RunAction::Start)
        && is_released(cluster, target)
        && mill_views::plan::is_unchanged(cluster, target, &DeployKind::Deploy, &request.keep);
    let up = DeployKind::Up { actions };
    if !only_starts {
        return up;
    }

    let steps = cluster.preview(target, up, &request.keep).into_iter();
    let services: BTreeSet<_> =
        steps.filter(|step| step.change != Change::Nothing).map(|step| step.name).collect();
    if services.is_empty() {
        DeployKind::Deploy
    } else {
        DeployKind::RunState { action: RunAction::Start, services }
    }
}

/// Keeps each container's generation, and raises it for those that are to be recreated.
pub(super) fn set_generations(target: &mut ProjectSpec, request: &DeployRequest, cluster: &Cluster) {
    let open = cluster.waiting_deploys(&target.name).last().or(cluster.active_deploy(&target.name));
    let last = open.map(|deploy| deploy.target.as_ref().clone());
    let Some(last) = last.or_else(|| Some(cluster.projects.get(&target.name)?.spec())) else { return };
    for (name, container) in containers_mut(target) {
        let Some((_, old, _)) = last.workloads().find(|(own, ..)| *own == name) else { continue };
        let is_recreated = request.recreate.contains(name) || request.renew_volumes.contains(name);
        container.options.generation = old.options.generation.wrapping_add(is_recreated.into());
    }
}

/// Adds the services and tasks that are to stay, as the project's last deploy wants them. Returns those of the file that stay.
pub(super) fn add_kept(
    target: &mut ProjectSpec,
    request: &DeployRequest,
    cluster: &Cluster,
    notes: &mut Notes,
) -> Result<BTreeSet<WorkloadName>, ApiError> {
    let mut kept = if request.no_recreate { keep_existing(cluster, target) } else { BTreeSet::new() };
    if request.keep.is_empty() && kept.is_empty() && !request.only_actions {
        return Ok(kept);
    }

    let open = cluster
        .waiting_deploys(&target.name)
        .last()
        .or(cluster.active_deploy(&target.name))
        .filter(|_| !request.replace);
    let last = open
        .map(|deploy| deploy.target.as_ref().clone())
        .or_else(|| Some(cluster.projects.get(&target.name)?.spec()));
    let own = target.services.iter().map(|spec| &spec.name).chain(target.tasks.iter().map(|spec| &spec.name));
    if let Some(name) = own.into_iter().find(|name| request.keep.contains(*name)) {
        return Err(ApiError::new(Code::BadRequest, format!("`{name}` is both deployed and kept"))
            .hint("leave it out of the file, or of `keep`"));
    }
    let Some(last) = last else { return Ok(kept) };
    let before = last.clone();
    let mut added = request.keep.clone();
    if request.only_actions {
        target.services.retain(|spec| request.actions.contains_key(&spec.name));
        target.tasks.retain(|spec| request.actions.contains_key(&spec.name));
        let others =
            last.workloads().map(|(name, ..)| name).filter(|name| !request.actions.contains_key(*name));
        added.extend(others.cloned());
        kept.extend(added.iter().cloned());
    }
    target.services.extend(last.services.into_iter().filter(|spec| added.contains(&spec.name)));
    target.tasks.extend(last.tasks.into_iter().filter(|spec| added.contains(&spec.name)));
    keep_sharing(target, &before, &added);
    if !request.no_recreate {
        share_volumes(target, request, notes);
    }
    mill_config::validate(&target.without_dangling_names()).map(|_| kept).map_err(|complaints| {
        let first = complaints.list.first().map(|complaint| complaint.message.clone()).unwrap_or_default();
        ApiError::new(Code::Conflict, "these services are incompatible with the unchanged ones")
            .because(first)
            .hint("deploy all of the project, without `--no-recreate`; `--remove-orphans` removes the services that have left the file")
    })
}

/// Leaves a volume shared while a kept service still has it, such as one that was removed from the file.
fn keep_sharing(target: &mut ProjectSpec, before: &ProjectSpec, kept: &BTreeSet<WorkloadName>) {
    let shares = |container: &ContainerSpec, volume: &VolumeName| {
        container.persistent_volumes().any(|mount| mount.name == *volume && mount.shared)
    };
    for (name, container) in containers_mut(target) {
        for mount in container.volumes.iter_mut().filter(|mount| mount.is_persistent()) {
            let users =
                || before.workloads().filter(|(_, old, _)| shares(old, &mount.name)).map(|(user, ..)| user);
            let stays_shared = users().any(|user| user == name) && users().any(|user| kept.contains(user));
            mount.shared |= stays_shared;
        }
    }
}

/// Marks a kept service's volume as shared if a deployed one now mounts it too. Otherwise the file's services couldn't be deployed
/// one at a time. A service to which the file no longer gives the volume shares nothing: the other one may be its successor.
fn share_volumes(target: &mut ProjectSpec, request: &DeployRequest, notes: &mut Notes) {
    let deployed = target.workloads().filter(|(name, ..)| !request.keep.contains(*name));
    let mounts = deployed.flat_map(|(_, container, _)| container.persistent_volumes());
    let shared: Vec<VolumeName> =
        mounts.filter(|mount| mount.shared).map(|mount| mount.name.clone()).collect();

    for (name, container) in containers_mut(target).filter(|(name, _)| request.keep.contains(*name)) {
        let Some(in_file) = request.kept_volumes.get(name) else { continue };
        let exclusive = container.volumes.iter_mut().filter(|it| it.is_persistent() && !it.shared);
        for mount in exclusive.filter(|mount| shared.contains(&mount.name) && in_file.contains(&mount.name)) {
            mount.shared = true;
            notes.entry(name.clone()).or_default().push(Warning::new(
                WarningCode::Other,
                format!("its containers are replaced to share the volume `{}`", mount.name),
                "that happens only once, and nothing else in its config changes",
            ));
        }
    }
}

/// Gives the services and tasks that exist their deployed config, except for the number of replicas. Returns their names.
fn keep_existing(cluster: &Cluster, target: &mut ProjectSpec) -> BTreeSet<WorkloadName> {
    let mut kept = BTreeSet::new();
    let Some(project) = cluster.projects.get(&target.name) else { return kept };
    for spec in &mut target.services {
        if let Some(known) = project.services.get(&spec.name) {
            *spec = ServiceSpec { replicas: spec.replicas, ..known.spec.as_ref().clone() };
            kept.insert(spec.name.clone());
        }
    }
    for spec in &mut target.tasks {
        if let Some(known) = project.tasks.get(&spec.name) {
            spec.clone_from(&known.spec);
            kept.insert(spec.name.clone());
        }
    }
    kept
}

fn is_released(cluster: &Cluster, target: &ProjectSpec) -> bool {
    let Some(project) = cluster.projects.get(&target.name) else { return false };
    let release =
        project.history.iter().rfind(|past| past.outcome == Outcome::Succeeded && past.is_release());
    release.is_some_and(|past| project.is(&past.target))
}
