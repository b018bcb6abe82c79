//! Levels: which commands, fields and rules a binary knows.
//!
//! The cluster's level is the minimum of its members'. A leader proposes nothing above it; a node that meets
//! an entry above its own level stops applying. When all members know a higher one, their leader raises it by an entry
//! ([`crate::Command::RaiseLevel`]): from there on every node that applies the log goes by the new rules.

use std::collections::BTreeSet;

use mill_model::route::{ANY_HOST, Route};
use mill_model::spec::defaults::{FIXED_RESOURCES, RESERVATION};
use mill_model::spec::{MountAccess, NetworkOptions, OnFailure, Place, Probe, VolumeMount};
use mill_model::{
    AllocStatus, ContainerSpec, Failure, ProjectSpec, Role, Roles, ServiceSpec, SettingsChange, TaskSpec,
};

use crate::DataCommand;
use crate::alloc::StopReason;
use crate::command::Command;
use crate::deploy::StepReason;
use crate::wire::options::further;

/// Highest level of features that this binary supports.
///
/// 1. Nodes, projects, deploys, allocs on one machine.
/// 2. Secrets, and the versions of them that containers run with; tokens with roles, the audit log, registries'
///    logins; the end of an alloc because the node ran out of memory.
/// 3. Several machines: they are admitted, labelled, drained and removed; networks; roles.
/// 4. Nodes' keys in the mesh.
/// 5. Tasks end with their node.
/// 6. Node features that deployers may use; join tokens for a number of machines; the cluster's keys are replaced
///    when a node is removed.
/// 7. Persistent volumes; addresses of services; routes and their certificates; hosts and answers of health checks;
///    containers whose programs may gain privileges; limits of containers' disk use; settings of the cluster;
///    moves of replicas.
/// 8. Hosts that belong to one project; events about certificates; own issuers that are set again get a new account;
///    addresses that removed services had.
/// 9. Trusted proxies; routes without HTTPS.
/// 10. Rules of routes; routes for any host; published ports; services that not all may reach; certificates of the operator's,
///     external accounts, DNS hooks and issuers' times for renewal.
/// 11. Sizes of containers' shared memory.
/// 12. Applications as they are: ceilings apart from reservations; aliases; files, mounts, devices and further options of
///     containers; services that end, or run on each node; tasks with dependencies and schedules.
/// 13. Images that were pushed to the cluster.
/// 14. Volumes without a size, shared ones, and stamps that tell their data from foreign data; resets and adoptions of volumes.
/// 15. Transfers and backups of volumes; revocation of certificates whose keys a removed node knows.
/// 16. Volumes of file servers and of clouds; clusters whose secrets need a root key.
/// 17. Receivers of notifications; tokens for metrics alone.
/// 18. Canaries; deploys that are watched; a collector of logs and traces.
/// 19. Rollbacks of whole projects; anonymous volumes and kept writable layers; granted mounts; origins of Compose projects.
///     Standard input of tasks. The node timeout. Sets of backups, their cancellation, and the status of the store.
///     Standby copies of volumes. Containers with their own network. Docker's lifecycle. Drains that leave volumes.
///     Patterns in the scopes of tokens. Previews and purges. Conditional writes of secrets. Retention of logs.
///     Commits of deploys. Maintenance pages.
/// 20. The presence of volumes' data. Monitored updates. Applications and own volumes in origins.
pub const LEVEL: u32 = 20;

/// The first at which a node may say what it is known by in the mesh.
pub const MESH_KEYS: u32 = 4;

/// From which on a task is over when its node is given up.
pub const LOST_TASKS: u32 = 5;

/// The first at which a node may say what it lets deployers use.
pub const PRIVILEGES: u32 = 6;

/// From which on the state has the key of a CA that was rotated.
pub const SEALED_CA_KEY: u32 = 3;

/// The first at which a join token may admit a limited number of machines.
pub const JOIN_USES: u32 = 6;
/// From which on the keys that nodes share are replaced when a node is removed.
pub const ROTATED_KEYS: u32 = 6;

/// From which on persistent volumes are created and kept. Nodes below it would start a database without its data.
pub const VOLUMES: u32 = 7;

/// From which on programs of a container may gain privileges. Nodes below it would start it without that.
pub const NEW_PRIVILEGES: u32 = 7;

/// From which on a container's own layer can have a size limit. Nodes below it would let it fill their disk.
pub const DISK_LIMITS: u32 = 7;

/// From which on services have addresses that others can name.
pub const SERVICE_ADDRESSES: u32 = 7;

/// From which on nodes serve routes, with certificates.
pub const ROUTES: u32 = 7;

/// From which on a health check may name its host and the answers that count. Nodes below it would ask otherwise.
pub const HEALTH_ANSWERS: u32 = 7;

/// From which on replicas are moved to nodes that suit them better, and the cluster has settings.
pub const REBALANCE: u32 = 7;

/// From which on a deploy says which projects its deployer is held to, so that none takes a part of another's host.
pub const HOST_OWNERS: u32 = 8;

/// From which on the state has events about certificates.
pub const CERTIFICATE_EVENTS: u32 = 8;

/// From which on the state remembers addresses that removed services had.
pub const FORMER_ADDRESSES: u32 = 8;

/// From which on setting an issuer other than Let's Encrypt, even the same, has the cluster register anew.
pub const NEW_ACCOUNTS: u32 = 8;

/// From which on the settings name trusted proxies, and a route can do without HTTPS.
pub const PROXIES: u32 = 9;

/// From which on routes have rules, ports are published and services are closed. Nodes below it would let everybody in.
pub const ACCESS_RULES: u32 = 10;

/// From which on certificates come by other ways than HTTP-01, and are renewed when their issuer says so.
pub const CERTIFICATE_SOURCES: u32 = 10;

/// From which on a container may have another size of shared memory. Nodes below it would start it with the default.
pub const SHM_SIZES: u32 = 11;

/// From which on specs have the fields that existing applications need. Nodes below it would run them without.
pub const APPLICATIONS: u32 = 12;

/// From which on the cluster keeps images itself. Nodes below it would ask a registry for them.
pub const PUSHED_IMAGES: u32 = 13;

/// From which on volumes may be shared or have no size, and new ones are stamped. Nodes below it would mount foreign data.
pub const SHARED_VOLUMES: u32 = 14;

/// From which on volumes are moved, imported, backed up and restored. Nodes below it would take a copy for foreign data.
pub const TRANSFERS: u32 = 15;

/// From which on the state has the certificates that are to be revoked.
pub const REVOCATIONS: u32 = 15;

/// From which on volumes may be a file server's or a cloud's. Nodes below it would refuse the first, and make the second on their disk.
pub const REMOTE_VOLUMES: u32 = 16;

/// From which on the cluster sends notifications, and has tokens for metrics alone.
pub const MONITORING: u32 = 17;

/// The first level at which a task can read a client's input. Nodes below it would give it none.
pub const TASK_INPUT: u32 = 19;

/// From which on a new version can be on trial. A leader below it would replace all replicas without waiting.
pub const TRIALS: u32 = 18;

/// From which on nodes ship output to a collector.
pub const SHIPPING: u32 = 18;

/// The first level at which a failed deploy also rolls back the services that it has updated already.
pub const PROJECT_ROLLBACKS: u32 = 19;

/// The first level at which replicas pass anonymous volumes and writable layers on. Nodes below it would delete them.
pub const REPLICA_DATA: u32 = 19;

/// The first level at which a bind mount can be granted or restricted.
pub const MOUNT_ACCESS: u32 = 19;

/// The first level at which the state has the origins of Compose projects.
pub const ORIGINS: u32 = 19;

/// The first level at which volumes are restored together, backups are cancelled, the state is saved after each change, directories
/// are backed up, and the store has schedules.
pub const BACKUP_SETS: u32 = 19;

/// The first level at which volumes have standby copies.
const STANDBYS: u32 = 19;

/// The first level at which containers can have their own network. Nodes below it would start them in the node's.
pub const CONTAINER_NETWORK: u32 = 19;

/// The first level at which containers can have Docker's lifecycle. A leader below it would roll their first deploy back.
const DOCKER_LIFECYCLE: u32 = 19;

/// The first level at which containers can have a tmpfs, an open standard input, the node's namespaces, hooks, a part of a volume,
/// and a volume at two paths.
const DOCKER_OPTIONS: u32 = 19;

/// The first level at which the node timeout is a setting.
const NODE_TIMEOUT: u32 = 19;

/// The first level at which a drain can leave volumes in place. A leader below it would move them.
const STATELESS_DRAINS: u32 = 19;

/// The first level at which projects are purged, and previews expire.
pub const PREVIEWS: u32 = 19;

/// The first level at which the write of a secret can depend on its version. Nodes below it would write it anyway.
const SECRET_UPDATES: u32 = 19;

/// The first level at which a token's projects can be patterns. Nodes below it can't read them.
const PROJECT_PATTERNS: u32 = 19;

/// The first level at which nodes retain and search logs. Nodes below it would ignore a filter.
pub const LOG_RETENTION: u32 = 19;

/// The first level at which a deploy records its commit. Nodes below it would drop that from their state.
pub const COMMITS: u32 = 19;

/// The first level at which a project can have a maintenance page.
const MAINTENANCE: u32 = 19;

/// The first level at which the state records whether a volume's node has its data.
pub const PRESENCE: u32 = 20;

/// The first level at which a crash rolls back a step that is done.
pub const MONITORED_UPDATES: u32 = 20;

/// The first level at which an origin has its application and its own volumes. Nodes below it would drop them.
pub const OWNERSHIP: u32 = 20;

/// Levels before this one have no cluster any more: what they know isn't told apart from it.
const OLDEST: u32 = 2;

impl Command {
    /// The lowest level that understands it. A leader doesn't propose what is above its cluster's.
    pub fn level(&self) -> u32 {
        match self {
            Self::AdvanceStep { reason: Some(StepReason::RollbackFailed { .. }), .. } => PROJECT_ROLLBACKS,
            Self::BeginDeploy { commit: Some(_), target, .. } => project_level(target).max(COMMITS),
            Self::BeginDeploy { grace: Some(_), target, .. } => project_level(target).max(DOCKER_LIFECYCLE),
            Self::BeginDeploy { watch: Some(_), target, .. } => project_level(target).max(TRIALS),
            Self::AdvanceTrial(..)
            | Self::AdvanceStep { reason: Some(StepReason::TakenBackWith { .. }), .. } => TRIALS,
            Self::BeginDeploy { target, deployer_projects, .. } => {
                project_level(target).max(if deployer_projects.is_some() { HOST_OWNERS } else { OLDEST })
            }
            Self::SpawnTask { spec, .. } => task_level(spec),
            Self::SetMaintenance(..) => MAINTENANCE,
            Self::SetOrigin(_, it) if it.own_volumes.is_some() || it.application.is_some() => OWNERSHIP,
            Self::SetOrigin(..) => ORIGINS,
            Self::PurgeProject { .. } | Self::ExpireProject(_) => PREVIEWS,
            Self::UpdateSecret { .. } => SECRET_UPDATES,
            Self::DrainStateless(_) => STATELESS_DRAINS,
            Self::SetShipping(_) => SHIPPING,
            Self::ResealValues(new) if new.shipping.is_some() => SHIPPING,
            Self::Notify(_) => MONITORING,
            Self::ResealValues(new) if !new.receivers.is_empty() => MONITORING,
            Self::CreateToken(new) if !new.role.wildcards().is_empty() => PROJECT_PATTERNS,
            Self::CreateToken(new) if new.role == Role::Metrics => MONITORING,
            Self::Data(command) => command.level(),
            Self::ResealValues(new) if new.provider.is_some() => REMOTE_VOLUMES,
            Self::ResealValues(new) if new.backup_store.is_some() => TRANSFERS,
            Self::EndRevocation { .. } => REVOCATIONS,
            Self::ResetVolume(_) | Self::AdoptVolume { .. } => SHARED_VOLUMES,
            Self::AddImage(_) | Self::HoldImage { .. } | Self::DeleteImage(_) => PUSHED_IMAGES,
            Self::AdvanceStep { reason: Some(StepReason::Deadline { obstacle: Some(_), .. }), .. } => {
                APPLICATIONS
            }
            Self::ChangeSettings(change) => settings_level(change),
            Self::RegisterNode(facts) if !facts.offer.used_networks.is_empty() => CONTAINER_NETWORK,
            Self::RegisterNode(facts) if !facts.offer.is_empty() => APPLICATIONS,
            Self::SetIssuer(issuer, key) if key.is_some() || issuer.dns_hook.is_some() => CERTIFICATE_SOURCES,
            Self::AddCertificate(_) | Self::RemoveCertificate { .. } | Self::ScheduleRenewal { .. } => {
                CERTIFICATE_SOURCES
            }
            Self::RegisterNode(facts) if !facts.allowed.is_empty() => PRIVILEGES,
            Self::AdmitNode(new) if new.token.is_some() => JOIN_USES,
            Self::CreateToken(new) if new.uses.is_some() => JOIN_USES,
            Self::DeleteVolume(_) | Self::ForgetVolume(_) => VOLUMES,
            Self::BeginRebalance { .. } | Self::MoveReplica(_) | Self::EndRebalance(_) => REBALANCE,
            Self::StopAllocs { reason: StopReason::Moved, .. } => REBALANCE,
            Self::SetIssuer(..) | Self::SetAcmeAccount { .. } | Self::FinishOrder(_) => ROUTES,
            Self::ResealValues(new) if !new.certificates.is_empty() => ROUTES,
            Self::RotateKeys(_) | Self::ResealValues(_) => ROTATED_KEYS,
            Self::AdmitNode(new) if new.facts.tls_key.is_some() => ROTATED_KEYS,
            Self::RegisterNode(facts) if facts.tls_key.is_some() => ROTATED_KEYS,
            Self::AdmitNode(new) if !new.facts.mesh_keys.is_empty() => MESH_KEYS,
            Self::RegisterNode(facts) if !facts.mesh_keys.is_empty() => MESH_KEYS,
            Self::Bootstrap { level, .. } | Self::RaiseLevel(level) => *level,
            Self::AdmitNode(_) | Self::LabelNode { .. } | Self::DrainNode { .. } | Self::RemoveNode(_) => 3,
            Self::ReportAllocs { statuses, .. } if statuses.iter().any(ended_with_its_node) => LOST_TASKS,
            Self::AdvanceStep {
                reason: Some(StepReason::AllocFailed { failure: Failure::NodeDown, .. }),
                ..
            } => LOST_TASKS,
            Self::RegisterNode(facts) if facts.roles != Roles::default() => 3,
            Self::CreateToken(new) if new.role == Role::Join => 3,
            Self::RotateCa { sealed_key: Some(_), .. } => SEALED_CA_KEY,
            Self::Audited { command, .. } => command.level(),
            _ => OLDEST,
        }
    }
}

impl DataCommand {
    fn level(&self) -> u32 {
        match self {
            Self::CancelBackup(_)
            | Self::StateSaved(_)
            | Self::StorePruned(_)
            | Self::SetSchedule(_)
            | Self::StoreVerified(_)
            | Self::FailRecovery(..) => BACKUP_SETS,
            Self::ReportPresence(_) => PRESENCE,
            Self::Standby(..) => STANDBYS,
            Self::BeginTransfer(new) if new.is_failover() => STANDBYS,
            Self::BeginTransfer(new) if new.from().is_none() && new.volumes.len() > 1 => BACKUP_SETS,
            Self::Cloud(_) => REMOTE_VOLUMES,
            _ => TRANSFERS,
        }
    }
}

/// Gives a project the defaults of its cluster's level, so that a config that uses nothing new can be deployed during an upgrade.
pub fn apply_defaults(project: &mut ProjectSpec, level: u32) {
    if level < BACKUP_SETS {
        let policies = project.services.iter_mut().flat_map(|service| &mut service.backups);
        policies.for_each(|policy| policy.all_volumes = false);
        // A directory with a schedule of its own makes the deploy wait for the upgrade instead.
        let scheduled: Vec<_> =
            project.services.iter().flat_map(|it| &it.backups).map(|it| it.volume.clone()).collect();
        for mount in project.containers_mut().flat_map(|container| &mut container.options.mounts) {
            mount.volume.take_if(|name| !scheduled.contains(name));
        }
    }
    if level >= APPLICATIONS {
        return;
    }
    project.tasks.iter_mut().for_each(|task| task.on_deploy = None);
    for container in project.containers_mut() {
        let (mut reserved, mut most) = (container.resources, container.ceilings());
        if (reserved.cpu, most.cpu) == (RESERVATION.cpu, None) {
            (reserved.cpu, most.cpu) = (FIXED_RESOURCES.cpu, Some(FIXED_RESOURCES.cpu));
        }
        if (reserved.memory, most.memory) == (RESERVATION.memory, None) {
            (reserved.memory, most.memory) = (FIXED_RESOURCES.memory, Some(FIXED_RESOURCES.memory));
        }
        container.set_resources(reserved, most);
    }
}

fn settings_level(change: &SettingsChange) -> u32 {
    highest([
        (LOG_RETENTION, change.log_retention_seconds.is_some() || change.log_bytes.is_some()),
        (CONTAINER_NETWORK, change.container_network.is_some()),
        (NODE_TIMEOUT, change.node_timeout_seconds.is_some()),
        (ACCESS_RULES, change.isolate.is_some()),
        (PROXIES, change.trusted_proxies.is_some()),
        (REBALANCE, true),
    ])
}

fn project_level(project: &ProjectSpec) -> u32 {
    let any_container = |needs: fn(&ContainerSpec) -> bool| project.containers().any(needs);
    let any_service = |needs: fn(&ServiceSpec) -> bool| project.services.iter().any(needs);
    highest([
        (MONITORED_UPDATES, any_service(|spec| spec.update.monitor.is_some())),
        (REPLICA_DATA, any_container(ContainerSpec::has_anonymous_volumes)),
        (MOUNT_ACCESS, any_container(has_mount_access)),
        (CONTAINER_NETWORK, any_container(has_network_options)),
        (BACKUP_SETS, any_service(|spec| spec.backups.iter().any(|policy| policy.all_volumes))),
        (BACKUP_SETS, any_container(has_named_directory)),
        (CONTAINER_NETWORK, any_service(has_new_published_port)),
        (DOCKER_LIFECYCLE, any_container(has_lifecycle_options)),
        (DOCKER_OPTIONS, any_container(has_docker_options)),
        (DOCKER_LIFECYCLE, any_service(|spec| !spec.awaits_start.is_empty())),
        (DOCKER_LIFECYCLE, project.tasks.iter().any(|spec| !spec.awaits_start.is_empty())),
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

fn task_level(task: &TaskSpec) -> u32 {
    highest([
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

/// Returns the highest of the levels that are needed.
fn highest(levels: impl IntoIterator<Item = (u32, bool)>) -> u32 {
    levels.into_iter().filter_map(|(level, is_needed)| is_needed.then_some(level)).max().unwrap_or(OLDEST)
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

fn needs_applications(project: &ProjectSpec) -> bool {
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

fn ended_with_its_node(status: &AllocStatus) -> bool {
    status.last_end.as_ref().is_some_and(|end| end.failure == Some(Failure::NodeDown))
}

#[cfg(test)]
mod tests;
