//! Finds the lowest level that can run a spec.

use std::collections::BTreeSet;

use mill_model::route::{ANY_HOST, Route};
use mill_model::spec::{MountAccess, NetworkOptions, OnFailure, Place, Probe, Propagation, VolumeMount};
use mill_model::{ContainerSpec, ProjectSpec, ServiceSpec, TaskSpec};

use super::{
    ACCESS_RULES, APPLICATIONS, AUTO_UPDATES, AVAILABILITY, BACKUP_HISTORY, BACKUP_SETS, BUILDERS,
    CONTAINER_NETWORK, DISK_LIMITS, DOCKER_LIFECYCLE, DOCKER_OPTIONS, FORWARD_AUTH, GRANTS, HEALTH_ANSWERS,
    HOST_OPTIONS, LEASES, MONITORED_UPDATES, MOUNT_ACCESS, NEW_PRIVILEGES, PLACEMENT_RULES, PREVIEW_PRIORITY,
    PROJECT_UPDATES, PROXIES, REHEARSALS, REMOTE_VOLUMES, REPLICA_DATA, ROUTES, RUN_ACTIONS,
    SERVICE_ADDRESSES, SHARED_VOLUMES, SHM_SIZES, STANDBYS, TASK_INPUT, TRANSFERS, TRIALS, VOLUMES, ZONES,
    highest,
};
use crate::wire::options::further;

pub(super) fn project_level(project: &ProjectSpec) -> u32 {
    let any_container = |needs: fn(&ContainerSpec) -> bool| project.containers().any(needs);
    let any_service = |needs: fn(&ServiceSpec) -> bool| project.services.iter().any(needs);
    highest([
        (
            RUN_ACTIONS,
            any_service(|spec| !spec.optional_dependencies.is_empty() || !spec.restarts_with.is_empty()),
        ),
        (RUN_ACTIONS, project.tasks.iter().any(|spec| !spec.optional_dependencies.is_empty())),
        (MONITORED_UPDATES, any_service(|spec| spec.update.monitor.is_some())),
        (
            FORWARD_AUTH,
            any_service(|spec| spec.routes.iter().any(|route| route.rules.forward_auth.is_some())),
        ),
        (PREVIEW_PRIORITY, any_container(|spec| spec.options.preview)),
        (GRANTS, any_container(has_sized_anonymous_volume)),
        (HOST_OPTIONS, any_container(has_host_options)),
        (REPLICA_DATA, any_container(ContainerSpec::has_anonymous_volumes)),
        (MOUNT_ACCESS, any_container(has_mount_access)),
        (CONTAINER_NETWORK, any_container(has_network_options)),
        (BACKUP_SETS, any_service(|spec| spec.backups.iter().any(|policy| policy.all_volumes))),
        (BACKUP_HISTORY, any_service(|spec| spec.backups.iter().any(|policy| !policy.tiers.is_empty()))),
        (BACKUP_SETS, any_container(has_named_directory)),
        (CONTAINER_NETWORK, any_service(has_new_published_port)),
        (DOCKER_LIFECYCLE, any_container(has_lifecycle_options)),
        (DOCKER_OPTIONS, any_container(has_docker_options)),
        (DOCKER_LIFECYCLE, any_service(|spec| !spec.awaits_start.is_empty())),
        (DOCKER_LIFECYCLE, project.tasks.iter().any(|spec| !spec.awaits_start.is_empty())),
        (AVAILABILITY, any_service(|spec| spec.availability.is_some() || !spec.disposable.is_empty())),
        (ZONES, any_service(ServiceSpec::requires_zones)),
        (PLACEMENT_RULES, project.workloads().any(|(.., place)| has_new_placement_rule(place))),
        (LEASES, any_container(|spec| spec.options.lease)),
        (AUTO_UPDATES, any_service(|spec| spec.auto_update.is_some())),
        (REHEARSALS, any_service(|spec| spec.auto_update.as_ref().is_some_and(|it| it.rehearse))),
        (
            PROJECT_UPDATES,
            any_service(|spec| spec.auto_update.iter().any(|it| it.is_pinned || !it.tasks.is_empty())),
        ),
        (STANDBYS, any_service(|spec| !spec.standbys.is_empty())),
        (TRIALS, any_service(|spec| spec.update.canary > 0)),
        (REMOTE_VOLUMES, any_container(has_remote_volume)),
        (TRANSFERS, any_service(|spec| !spec.backups.is_empty())),
        (SHARED_VOLUMES, any_container(has_new_volume)),
        (APPLICATIONS, needs_applications(project)),
        (SHM_SIZES, any_container(has_shm_size)),
        (ACCESS_RULES, any_service(has_access_rules)),
        (PROXIES, any_service(has_route_without_https)),
        (VOLUMES, any_container(has_volume)),
        (NEW_PRIVILEGES, any_container(|spec| spec.options.new_privileges)),
        (DISK_LIMITS, any_container(|spec| spec.disk.is_some())),
        (SERVICE_ADDRESSES, project.services_named().next().is_some()),
        (ROUTES, any_service(|spec| !spec.routes.is_empty())),
        (HEALTH_ANSWERS, any_service(names_answers)),
    ])
}

pub(super) fn task_level(task: &TaskSpec) -> u32 {
    highest([
        (PLACEMENT_RULES, has_new_placement_rule(&task.place)),
        (RUN_ACTIONS, task.one_off.is_some()),
        (BUILDERS, task.container.options.builder),
        (PREVIEW_PRIORITY, task.container.options.preview),
        (GRANTS, has_sized_anonymous_volume(&task.container)),
        (HOST_OPTIONS, has_host_options(&task.container)),
        (REPLICA_DATA, task.container.has_anonymous_volumes()),
        (MOUNT_ACCESS, has_mount_access(&task.container)),
        (CONTAINER_NETWORK, has_network_options(&task.container)),
        (BACKUP_SETS, has_named_directory(&task.container)),
        (REMOTE_VOLUMES, has_remote_volume(&task.container)),
        (SHARED_VOLUMES, has_new_volume(&task.container)),
        (APPLICATIONS, is_new_task(task)),
        (SHM_SIZES, has_shm_size(&task.container)),
        (VOLUMES, has_volume(&task.container)),
        (DISK_LIMITS, task.container.disk.is_some()),
        (DOCKER_LIFECYCLE, has_lifecycle_options(&task.container) || !task.awaits_start.is_empty()),
        (DOCKER_OPTIONS, has_docker_options(&task.container)),
        (TASK_INPUT, task.container.options.stdin),
    ])
}

fn has_host_options(container: &ContainerSpec) -> bool {
    let options = &container.options;
    options.apparmor.is_some()
        || options.log_size.is_some()
        || options.network.mtu.is_some()
        || options.mounts.iter().any(|mount| mount.propagation != Propagation::Private)
}

fn has_sized_anonymous_volume(container: &ContainerSpec) -> bool {
    container.options.anonymous_volumes.iter().any(|volume| volume.size.is_some())
}

fn has_mount_access(container: &ContainerSpec) -> bool {
    container.options.mounts.iter().any(|mount| mount.access != MountAccess::Allowed)
}

fn has_network_options(container: &ContainerSpec) -> bool {
    container.options.network != NetworkOptions::default()
}

fn has_lifecycle_options(container: &ContainerSpec) -> bool {
    let has_guest_mount = container.volumes.iter().any(|volume| volume.guest);
    container.follows_docker()
        || container.options.max_restarts.is_some()
        || container.options.generation > 0
        || has_guest_mount
}

fn has_docker_options(container: &ContainerSpec) -> bool {
    let (options, volumes) = (&container.options, &container.volumes);
    let names: BTreeSet<_> = volumes.iter().map(|volume| &volume.name).collect();
    !options.tmpfs.is_empty()
        || options.stdin
        || options.host_pid
        || options.host_ipc
        || options.files.iter().any(|file| file.image.is_some())
        || names.len() < volumes.len()
        || volumes.iter().any(|volume| volume.subpath.is_some())
        || !(options.post_start.is_empty() && options.pre_stop.is_empty())
}

fn has_new_published_port(service: &ServiceSpec) -> bool {
    service.listen.iter().any(|published| published.count.is_some() || !published.addresses.is_empty())
}

fn has_named_directory(container: &ContainerSpec) -> bool {
    container.options.mounts.iter().any(|mount| mount.volume.is_some())
}

pub(super) fn needs_applications(project: &ProjectSpec) -> bool {
    project.services.iter().any(is_new_service) || project.tasks.iter().any(is_new_task)
}

fn is_new_service(service: &ServiceSpec) -> bool {
    let keeps_running = service.health.as_ref().is_some_and(|health| health.on_failure != OnFailure::Restart);
    is_new_container(&service.container, &service.place)
        || keeps_running
        || !service.aliases.is_empty()
        || service.per_node
        || service.may_end
}

fn is_new_task(task: &TaskSpec) -> bool {
    let has_times = task.schedule.is_some() || task.on_deploy.is_some() || !task.depends_on.is_empty();
    is_new_container(&task.container, &task.place) || has_times
}

fn is_new_container(container: &ContainerSpec, place: &[Place]) -> bool {
    let is_on_node = |place: &Place| matches!(place, Place::Node { .. });
    container.ceilings.is_some() || further(&container.options).is_some() || place.iter().any(is_on_node)
}

fn has_new_placement_rule(place: &[Place]) -> bool {
    place.iter().any(|rule| !matches!(rule, Place::Label { .. } | Place::Spread { .. } | Place::Node { .. }))
}

const fn has_shm_size(container: &ContainerSpec) -> bool {
    container.options.shm_size.is_some()
}

fn has_volume(container: &ContainerSpec) -> bool {
    container.persistent_volumes().next().is_some()
}

fn has_new_volume(container: &ContainerSpec) -> bool {
    let has_no_size = |volume: &VolumeMount| volume.is_persistent() && volume.size().is_none();
    container.volumes.iter().any(|volume| volume.shared || volume.copy.is_some() || has_no_size(volume))
}

fn has_remote_volume(container: &ContainerSpec) -> bool {
    container.volumes.iter().any(|volume| volume.cloud || volume.export().is_some())
}

fn has_access_rules(service: &ServiceSpec) -> bool {
    let is_new = |route: &Route| !route.rules.is_empty() || route.host == ANY_HOST;
    service.routes.iter().any(is_new) || !service.listen.is_empty() || !service.allow.is_empty()
}

fn has_route_without_https(service: &ServiceSpec) -> bool {
    service.routes.iter().any(|route| route.https_off)
}

/// Returns true if the health check asks for a host, or for other answers than by default.
fn names_answers(service: &ServiceSpec) -> bool {
    let probe = service.health.as_ref().map(|health| &health.probe);
    matches!(probe, Some(Probe::Http { host, status, .. }) if host.is_some() || !status.is_default())
}
