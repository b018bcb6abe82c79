//! Applies a token's grant to the specs that it deploys or runs, and marks the containers of previews.
//!
//! The limits become part of the spec, so nodes enforce them like any others. The state machine checks their sum.

use std::collections::BTreeSet;

use mill_api::deploys::DeployRequest;
use mill_api::{ApiError, Code};
use mill_fsm::Cluster;
use mill_fsm::level::PREVIEW_PRIORITY;

use mill_model::grant::Grant;
use mill_model::limits::{BUDGETED_CPU, BUDGETED_DISK, BUDGETED_MEMORY, BUDGETED_PIDS, BUDGETED_VOLUME};
use mill_model::pushed_image::CLUSTER_REGISTRY;
use mill_model::spec::{Overlap, Place, VolumeKind};
use mill_model::{ContainerSpec, ImageRef, ProjectName, ProjectSpec, VolumeId};

use crate::caller::Caller;

/// Checks a spec whose secrets are pinned, and adds the grant's nodes and limits to it.
pub(crate) fn apply(
    cluster: &Cluster,
    grant: &Grant,
    spec: &mut ProjectSpec,
    is_preview: bool,
) -> Result<(), ApiError> {
    check_hosts(grant, spec)?;
    check_secrets(grant, spec)?;
    check_countable(grant, spec)?;

    let services = spec.services.iter_mut().map(|service| (&mut service.container, &mut service.place));
    let tasks = spec.tasks.iter_mut().map(|task| (&mut task.container, &mut task.place));
    for (container, place) in services.chain(tasks) {
        container.options.preview =
            cluster.level >= PREVIEW_PRIORITY && (is_preview || grant.max_lifetime.is_some());
        add_limits(grant, container);
        if grant.storage.is_some() {
            add_sizes(cluster, &spec.name, container);
        }
        for (label, value) in &grant.node_labels {
            let rule = Place::Label { label: label.to_string(), is: value.to_string() };
            if !place.contains(&rule) {
                place.push(rule);
            }
        }
    }
    Ok(())
}

/// Refuses images outside of the grant. It runs before a registry is asked with the cluster's login.
pub(super) fn check_images(cluster: &Cluster, caller: &Caller, spec: &ProjectSpec) -> Result<(), ApiError> {
    let Some(prefixes) = &caller.grant.images else { return Ok(()) };
    // A node finds an image by its digest, whatever its name is.
    let is_alias = |image: &ImageRef| {
        let deployed = cluster.runnables.values().map(|runnable| &runnable.container().image);
        let same: Vec<&ImageRef> =
            deployed.filter(|other| image.digest.is_some() && other.digest == image.digest).collect();
        !same.is_empty() && !same.iter().any(|other| caller.grant.allows_image(other))
    };
    let mut pulled =
        spec.containers().flat_map(ContainerSpec::images).filter(|image| image.registry != CLUSTER_REGISTRY);
    match pulled.find(|image| !caller.grant.allows_image(image) || is_alias(image)) {
        Some(image) => Err(not_granted(&format!("the image {image}"), prefixes, "--image")),
        None => Ok(()),
    }
}

/// Refuses a deploy that would outlive the grant's lifetime.
pub(super) fn check_lifetime(grant: &Grant, request: &DeployRequest) -> Result<(), ApiError> {
    let Some(longest) = grant.max_lifetime else { return Ok(()) };
    let preview = request.origin.as_ref().and_then(|origin| origin.preview.as_ref());
    if preview.is_some_and(|preview| preview.lifetime.is_none_or(|time| time <= longest)) {
        return Ok(());
    }
    let message = format!(
        "this token deploys only previews that expire within {}",
        humantime::format_duration(longest)
    );
    Err(ApiError::new(Code::Forbidden, message)
        .hint("deploy a Compose file with `--env NAME --like ENVIRONMENT`, and shorten or omit `--expires`"))
}

fn check_hosts(grant: &Grant, spec: &ProjectSpec) -> Result<(), ApiError> {
    let Some(patterns) = &grant.hosts else { return Ok(()) };
    match spec
        .services
        .iter()
        .flat_map(|service| &service.routes)
        .find(|route| !grant.names_host(&route.host))
    {
        Some(route) => Err(not_granted(&format!("the host `{}`", route.host), patterns, "--host")),
        None => Ok(()),
    }
}

fn check_secrets(grant: &Grant, spec: &ProjectSpec) -> Result<(), ApiError> {
    let Some(names) = &grant.shared_secrets else { return Ok(()) };
    match spec.pins().find(|pin| pin.secret.scope.project().is_none() && !names.contains(&pin.secret.name)) {
        Some(pin) => {
            Err(not_granted(&format!("the shared secret `{}`", pin.secret), names, "--shared-secret"))
        }
        None => Ok(()),
    }
}

/// Refuses the settings that would use nodes or resources beyond those that the grant counts.
fn check_countable(grant: &Grant, spec: &ProjectSpec) -> Result<(), ApiError> {
    let limits_storage = grant.storage.is_some();
    let setting = if grant.has_budget() && spec.tasks.iter().any(|task| task.overlap == Overlap::Allow) {
        "a schedule whose runs overlap"
    } else if limits_storage
        && spec.containers().any(|container| container.writable_mounts().next().is_some())
    {
        "a writable path of a node"
    } else if (limits_storage || !grant.node_labels.is_empty())
        && spec.services.iter().any(|service| !service.standbys.is_empty())
    {
        "a standby copy"
    } else if (limits_storage || !grant.node_labels.is_empty())
        && spec
            .services
            .iter()
            .any(|service| service.requires_high_availability() && service.container.is_stateful())
    {
        "a volume with `availability: high`, which needs a mirror"
    } else {
        return Ok(());
    };
    Err(ApiError::new(Code::Forbidden, format!("this token can't deploy {setting}"))
        .because("the token's limits couldn't be enforced for it")
        .hint("remove it from the file, or use a token without limits"))
}

fn add_limits(grant: &Grant, container: &mut ContainerSpec) {
    let reserved = container.resources;
    let mut limits = container.ceilings();
    if grant.cpu.is_some() {
        limits.cpu.get_or_insert(BUDGETED_CPU.max(reserved.cpu));
    }
    if grant.memory.is_some() {
        limits.memory.get_or_insert(BUDGETED_MEMORY.max(reserved.memory));
    }
    if grant.pids.is_some() {
        container.options.pids.get_or_insert(BUDGETED_PIDS);
    }
    if limits != container.ceilings() {
        container.set_resources(reserved, limits);
    }
}

fn add_sizes(cluster: &Cluster, project: &ProjectName, container: &mut ContainerSpec) {
    container.disk.get_or_insert(BUDGETED_DISK);
    for volume in &mut container.options.anonymous_volumes {
        volume.size = Some(BUDGETED_VOLUME);
    }
    for mount in &mut container.volumes {
        if let VolumeKind::Persistent { size: size @ None } = &mut mount.kind {
            // Another size for an existing volume would need a copy.
            let existing =
                cluster.volumes.get(&VolumeId::new(project, &mount.name)).filter(|volume| !volume.is_deleted);
            *size = existing.map_or(Some(BUDGETED_VOLUME), |volume| volume.size);
        }
    }
}

fn not_granted<T: ToString>(subject: &str, granted: &BTreeSet<T>, option: &str) -> ApiError {
    let granted: Vec<String> = granted.iter().map(ToString::to_string).collect();
    let reason = if granted.is_empty() {
        "its grant allows none".to_owned()
    } else {
        format!("its grant allows only {}", granted.join(", "))
    };
    ApiError::new(Code::Forbidden, format!("this token can't use {subject}"))
        .because(reason)
        .hint(format!("ask an admin for a token with `mill token create {option} …`"))
}
