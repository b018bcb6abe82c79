//! Adds anonymous volumes to a deploy's services: for the `VOLUME`s of their images, and to the target of a rollback.

use std::collections::BTreeMap;
use std::path::Path;

use mill_api::{ApiError, Code};
use mill_config::ValidConfig;
use mill_fsm::level::REPLICA_DATA;
use mill_fsm::{Cluster, Project, service_hash};
use mill_model::spec::{AnonymousVolume, VolumeUser};
use mill_model::{ContainerSpec, ProjectSpec, WorkloadName};

use super::image_settings::{readable, settings, unchanged};
use crate::server::Server;

/// Gives each service with `keep-image-volumes` the volumes of its image. The specs must be complete otherwise.
///
/// # Errors
/// Returns the reason for each image that can't be read.
pub(super) async fn add_from_images(
    server: &Server,
    cluster: &Cluster,
    parsed: &mut ValidConfig,
) -> Result<(), BTreeMap<WorkloadName, String>> {
    let project = cluster.projects.get(&parsed.spec.name);
    let mut services: Vec<_> =
        parsed.services_with_image_volumes().filter_map(|name| parsed.spec.service(name)).collect();
    if cluster.level < REPLICA_DATA {
        // During an upgrade, only an update that would delete data is refused for its level.
        services.retain(|spec| {
            let deployed = project.and_then(|project| project.services.get(&spec.name));
            deployed.is_some_and(|deployed| deployed.version.hash != service_hash(spec))
        });
    }
    let mut unread = BTreeMap::new();
    for (name, image) in settings(server, services.into_iter()).await {
        let deployed = unchanged(cluster, &parsed.spec, &name);
        let Some(service) = parsed.spec.services.iter_mut().find(|spec| spec.name == name) else { continue };
        if readable(server, service.container.image.clone()).is_none() {
            // A plan can't know the volumes of an image that is still to be uploaded. The deploy checks them.
            if let Some(present) = project.and_then(|project| project.services.get(&name)) {
                carry_over(&present.spec.container, &mut service.container);
            }
            continue;
        }
        match (image, deployed) {
            (Ok(image), _) => {
                let paths = image.unmounted_volumes(&service.container).into_iter();
                service.container.options.anonymous_volumes.extend(paths.map(|path| AnonymousVolume {
                    path,
                    copy: true,
                    size: None,
                }));
            }
            // A registry that is down must not stop a deploy that doesn't change the image.
            (Err(_), Some(deployed)) => carry_over(&deployed.container, &mut service.container),
            (Err(failure), None) => _ = unread.insert(name, failure.to_string()),
        }
    }
    if unread.is_empty() { Ok(()) } else { Err(unread) }
}

/// Refuses a new mount at a `VOLUME` whose data is still in a container's writable layer. The update would delete that data.
pub(super) async fn check_unsaved_data(
    server: &Server,
    cluster: &Cluster,
    parsed: &ValidConfig,
) -> Result<(), ApiError> {
    let Some(project) = cluster.projects.get(&parsed.spec.name) else { return Ok(()) };
    for name in parsed.services_with_image_volumes() {
        let Some((old, new)) = project.services.get(name).zip(parsed.spec.service(name)) else { continue };
        let volumes = new.container.persistent_volumes().map(|volume| &volume.path);
        let added: Vec<&String> = volumes
            .chain(new.container.writable_mounts().map(|mount| &mount.path))
            .filter(|path| !old.spec.container.mount_paths().any(|had| had == *path))
            .collect();
        if added.is_empty() {
            continue;
        }
        let Some((_, Ok(image))) = settings(server, [old.spec.as_ref()].into_iter()).await.pop() else {
            continue;
        };
        let mut unsaved = image.unmounted_volumes(&old.spec.container).into_iter();
        if let Some(path) = unsaved.find(|path| added.iter().any(|mount| Path::new(path).starts_with(mount)))
        {
            return Err(ApiError::new(Code::Conflict, format!("the new mount of `{name}` would delete its data in {path}"))
                .because("that data is in the container's writable layer, and in no volume yet")
                .hint("deploy once without the new mount, which copies the data into a volume; or turn `keep-image-volumes` off to discard it"));
        }
    }
    Ok(())
}

/// Refuses a new mount that would take a service away from its anonymous volumes. It would start with empty ones.
pub(super) fn check_nodes(cluster: &Cluster, target: &ProjectSpec) -> Result<(), ApiError> {
    let project = &target.name;
    let earlier = cluster.storage_of(project).users;
    let has_new_mount = |user: &VolumeUser<'_>| {
        let old =
            || earlier.service(user.name).into_iter().flat_map(|old| old.container.persistent_volumes());
        user.container.persistent_volumes().any(|new| old().all(|old| old.name != new.name))
    };

    for group in target.volume_groups().iter().filter(|group| group.iter().any(has_new_mount)) {
        let mut homes =
            group.iter().filter_map(|user| Some((user.name, &cluster.anonymous_home(project, user)?.facts)));
        let Some((service, home)) = homes.next() else { continue };
        let mut named = group.iter().flat_map(|user| cluster.volumes_of(project, user.container));
        let reason = if let Some((id, volume)) = named.find(|(_, it)| !it.is_deleted && it.node != home.id) {
            format!("it must run beside the volume {id}, which is on {}", volume.node_name)
        } else if let Some((other, node)) = homes.find(|(_, node)| node.id != home.id) {
            format!("it shares a volume with `{other}`, whose data is on {}", node.name)
        } else {
            continue;
        };
        return Err(ApiError::new(
            Code::Conflict,
            format!("`{service}` would lose its anonymous volumes on {}", home.name),
        )
        .because(reason)
        .hint(format!(
            "first run `mill volume move VOLUME {}`, or remove the service and delete those volumes; `mill volume list` shows them",
            home.name
        )));
    }
    Ok(())
}

/// Returns an earlier spec with the anonymous volumes that its services have today. Their data may have been in the
/// writable layer then, and the service would start empty without them.
pub(super) fn for_rollback(project: &Project, earlier: &ProjectSpec) -> ProjectSpec {
    let mut target = earlier.clone();
    for service in &mut target.services {
        if let Some(deployed) = project.services.get(&service.name) {
            let current = &deployed.spec.container;
            service.container.volumes.retain(|old| {
                let is_replaced = current.options.anonymous_volumes.iter().any(|new| new.path == old.path);
                old.is_persistent() || !old.copies_image() || !is_replaced
            });
            carry_over(current, &mut service.container);
        }
    }
    target
}

fn carry_over(from: &ContainerSpec, to: &mut ContainerSpec) {
    for volume in &from.options.anonymous_volumes {
        let path = Path::new(&volume.path);
        // The volume must not hide a part of a mount that only `to` has.
        let is_mounted = to.mount_paths().any(|mount| {
            Path::new(mount) == path || path.starts_with(mount) && !from.mount_paths().any(|old| old == mount)
        });
        if !is_mounted {
            to.options.anonymous_volumes.push(volume.clone());
        }
    }
}
