//! Restarts a service with new contents of its mounted files, and changes nothing else.
//!
//! # Why
//! Under Docker these files are bind mounts, so people edit them and restart. A deploy would also discard the writable layer.

use std::sync::Arc;

use mill_api::deploys::{self, Deploy, DeployRequest};
use mill_api::{ApiError, Code};
use mill_fsm::DeployKind;
use mill_model::limits::FILES_BYTES_MAX;
use mill_model::{ContainerSpec, ProjectSpec, SecretId, Workload};

use super::apply::{DeployIntent, begin};
use super::begin::spec_with;
use super::images::containers_mut;
use super::{node_data, pushed_images, submit};
use crate::lookup;
use crate::router::{Answer, Call, Router};

pub(crate) fn serve(router: &mut Router) {
    router.serve(deploys::RELOAD, reload);
}

async fn reload(
    Call { server, caller, .. }: Call,
    workload: Workload,
    request: DeployRequest,
) -> Answer<Deploy> {
    let cluster = server.cluster();
    let mut target = lookup::project(&cluster.visible_to(&caller.role), &workload.project)?.spec();
    if target.tasks.iter().all(|task| task.name != workload.name) {
        target = spec_with(&server, &caller, &workload)?;
    }
    let (parsed, secrets) = submit::read(&caller, &request, &cluster, &*server.backend.drivers().seal)?;
    let sent = parsed
        .spec
        .workloads()
        .find(|(name, ..)| **name == workload.name && parsed.spec.name == workload.project);
    let deployed = containers_mut(&mut target).find(|(name, _)| **name == workload.name);
    // The layer of a stopped replica waits for a successor with the same files.
    let running =
        cluster.projects.get(&workload.project).and_then(|project| project.services.get(&workload.name));
    if running.is_some_and(|service| service.target().replicas == 0) {
        return Err(ApiError::new(Code::Conflict, format!("`{workload}` is stopped"))
            .hint("`mill up` starts it with the new files"));
    }
    let both = deployed.zip(sent).map(|((_, deployed), (_, sent, _))| (deployed, sent));
    let Some((deployed, sent)) = both.filter(|(deployed, sent)| has_same_mounts(deployed, sent)) else {
        return Err(ApiError::new(Code::Conflict, format!("`{workload}` is deployed with other files"))
            .hint("`mill up` deploys the new ones"));
    };
    for (old, new) in
        deployed.options.files.iter_mut().zip(&sent.options.files).filter(|(old, _)| old.from.is_some())
    {
        old.entries.clone_from(&new.entries);
        old.image.clone_from(&new.image);
    }
    // The restart of another service may have stored a value already.
    for name in request.secrets.keys() {
        let id = SecretId::of_project(workload.project.clone(), name.clone());
        for pin in deployed.pins.iter_mut().filter(|pin| pin.secret == id) {
            pin.version = cluster.secret(&id).map_or(pin.version, |secret| secret.latest);
        }
    }
    check_size(&target)?;
    node_data::check_restart(&server, &target, &[&workload.name]).await?;
    let unavailable = pushed_images::check_files(&cluster, &server.down(), &caller.role, &target)?;
    if let Some((_, reason)) = unavailable.into_iter().find(|(name, _)| *name == workload.name) {
        return Err(ApiError::new(Code::NoImage, reason).hint(pushed_images::HINT));
    }
    let others = target.workloads().map(|(name, ..)| name).filter(|name| **name != workload.name);
    let kept = others.cloned().collect();
    let restart = DeployIntent::new(DeployKind::Restart { service: workload.name }, Arc::new(target));
    begin(&server, caller, DeployIntent { grace: request.grace, kept, secrets, ..restart }).await
}

fn has_same_mounts(deployed: &ContainerSpec, sent: &ContainerSpec) -> bool {
    let [old, new] = [deployed, sent].map(|it| it.options.files.iter().map(|file| (&file.path, &file.from)));
    old.eq(new) && deployed.secrets == sent.secrets
}

fn check_size(project: &ProjectSpec) -> Answer<()> {
    let entries = project.containers().flat_map(|it| &it.options.files).flat_map(|file| &file.entries);
    if entries.map(|entry| entry.name.len() + entry.content.0.len()).sum::<usize>() <= FILES_BYTES_MAX {
        return Ok(());
    }
    Err(ApiError::new(Code::Conflict, "the project's files would be too large")
        .because(format!("a project has at most {} KiB of them", FILES_BYTES_MAX >> 10))
        .hint("move some files into the image"))
}
