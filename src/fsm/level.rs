//! Levels: which commands, fields and rules a binary knows.
//!
//! The cluster's level is the minimum of its members'. A leader proposes nothing above it; a node that meets
//! an entry above its own level stops applying. When all members know a higher one, their leader raises it by an entry
//! ([`crate::Command::RaiseLevel`]): from there on every node that applies the log goes by the new rules.

mod commands;
mod specs;

use mill_model::ProjectSpec;
use mill_model::spec::defaults::{FIXED_RESOURCES, RESERVATION};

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
/// 21. A deploy with its secrets and origin in one entry. The record of storage. Stopped services.
/// 22. Purges that keep secrets.
/// 23. Removals of services that are no releases. Targets of links in origins. Deletions of volumes that can be undone.
///     The paths that projects have written.
/// 24. Containers of previews. Grants of tokens. Choices in origins. Routes with `forward-auth`. DNS providers. Volumes that wait
///     for a task.
/// 25. AppArmor profiles, log sizes, MTUs and mount propagation of containers. IPv6 in private mode.
/// 26. Builders. Imports of anonymous volumes.
/// 27. Deploys with run actions, also for tasks. Optional dependencies, and restarts with a dependency. One-off containers.
///     Variables in origins. Domains that outlast a project's volumes.
/// 28. Volumes that become shared while they are used. Histories that keep their releases. The order of slots.
///     Origins of data. Deploys that renew anonymous volumes, or name their backups. Pulls before a deploy.
///     Records of adoptions. Outdated volumes and epochs. Copies of registry images. Domains. Availability. Disposable volumes.
///     Moves within a node. The pauses of backups. Mirrors.
/// 29. Mirrors that gain, lose and enlarge volumes while they stay in sync. Former copies. New volumes that wait for their mirror.
///     Primaries that hang. The data of disposable volumes is kept. Replacements that stay completed, or wait for their dependencies.
///     Leases. The ownership of DNS records. The timeline of failures. The earlier servers of cloud volumes. Zones, and round trips
///     between nodes. Negated constraints, limits per node and affinity. Drains of several nodes at once.
pub const LEVEL: u32 = 29;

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

/// The first level at which one entry has a deploy with its secrets and its origin.
pub const PROJECT_CHANGES: u32 = 21;

/// The first level at which the state records the storage of removed services.
pub const STORAGE_RECORDS: u32 = 21;

/// The first level at which services are stopped without a change to their replicas.
pub const RUN_STATES: u32 = 21;

/// The first level at which a purge can keep the secrets. Nodes below it would delete them.
const KEPT_SECRETS: u32 = 22;

/// The first level at which the removal of services is a kind of deploy.
pub const REMOVALS: u32 = 23;

/// The first level at which an origin has the targets of uploaded links. Nodes below it would drop them.
pub const LINK_TARGETS: u32 = 23;

/// The first level at which deleted volumes and their project's secrets are kept for a day.
pub const DELETIONS: u32 = 23;

/// The first level at which the state remembers the paths that projects have written.
pub const WRITTEN_PATHS: u32 = 23;

/// The first level at which the containers of previews reserve nothing. Nodes below it would count their reservations.
pub const PREVIEW_PRIORITY: u32 = 24;

/// The first level at which tokens have grants, and previews a share of the cluster's limits.
pub const GRANTS: u32 = 24;

/// The first level at which an origin has the user's choices. Nodes below it would drop them.
pub const CHOICES: u32 = 24;

/// The first level at which a route can have `forward-auth`. Nodes below it would let everybody in.
const FORWARD_AUTH: u32 = 24;

/// The first level at which an issuer has a DNS provider, and previews share a wildcard certificate.
pub const DNS_PROVIDERS: u32 = 24;

/// The first level at which a volume can wait for a task that cleans its data.
const CLEAN_TASKS: u32 = 24;

/// The first level at which a container can have an AppArmor profile, a log size, an MTU and mounts that propagate.
pub const HOST_OPTIONS: u32 = 25;

/// The first level at which containers in private mode can have IPv6.
pub const CONTAINER_IPV6: u32 = 25;

/// The first level at which nodes build images.
const BUILDERS: u32 = 26;

/// The first level at which a project can be adopted from Docker.
pub const ADOPTIONS: u32 = 26;

/// The first level at which a deploy has run actions, and the other fields that Compose's commands need.
pub const RUN_ACTIONS: u32 = 27;

/// The first level at which a container shares a volume if one version of its project does.
pub const PROJECT_SHARING: u32 = 28;

/// The first level at which only a release displaces a release from a history.
pub const KEPT_RELEASES: u32 = 28;

/// The first level at which each service numbers its own slots, and those that one deploy frees count as used at the same time.
pub const SLOT_ORDER: u32 = 28;

/// The first level at which data keeps its identity through reverts and restores, and a copy names its source.
pub const DATA_ORIGINS: u32 = 28;

/// The first level at which a deploy can renew anonymous volumes.
pub const RENEWALS: u32 = 28;

/// The first level at which a deploy names the backups that were made for it.
pub const DEPLOY_BACKUPS: u32 = 28;

/// The first level at which the pull of a service that isn't deployed is recorded.
pub const PULLS: u32 = 28;

/// The first level at which the cluster records an adoption.
pub const ADOPTION_RECORDS: u32 = 28;

/// The first level at which a volume or a whole cluster is recognized as restored from a snapshot.
pub const RESTORED_MACHINES: u32 = 28;

/// The first level at which nodes hold copies of the images of registries.
pub const REGISTRY_COPIES: u32 = 28;

/// The first level at which the cluster keeps the address records of domains.
pub const DOMAINS: u32 = 28;

/// The first level at which a service can require high availability, and have disposable volumes.
pub const AVAILABILITY: u32 = 28;

/// The first level at which a volume can get another size by a move within its node.
pub const LOCAL_MOVES: u32 = 28;

/// The first level at which a backup records how long it has paused containers.
pub const BACKUP_PAUSES: u32 = 28;

/// The first level at which volumes have mirrors.
pub const MIRRORS: u32 = 28;

/// The first level at which a mirror changes without leaving its sync, and keeps the copy of a replaced secondary.
pub const MIRROR_CHANGES: u32 = 29;

/// The first level at which the data of a disposable volume is kept for a day.
pub const KEPT_DISPOSABLES: u32 = 29;

/// The first level at which a replica that replaces another outside a deploy depends on the state of its project.
pub const REPLACEMENTS: u32 = 29;

/// The first level at which a new service must become healthy if it takes the route or the port of another.
pub(crate) const ROUTE_SUCCESSORS: u32 = 29;

/// The first level at which a deploy that has waited keeps services as they are when it begins.
pub(crate) const LATE_KEPT_SERVICES: u32 = 29;

/// The first level at which a task for later runs is stored only when its deploy has succeeded.
pub(crate) const LATE_TASKS: u32 = 29;

/// The first level at which `compose up` keeps the images of a rollback, and nodes keep their copies of the previous release.
pub(crate) const ROLLBACK_IMAGES: u32 = 29;

/// The first level at which a replica can hold a lease. Nodes below it would let it run on without one.
pub const LEASES: u32 = 29;

/// The first level at which the state has the addresses of a domain that the cluster may replace.
pub const DOMAIN_OWNERSHIP: u32 = 29;

/// The first level at which the state has notices and incidents.
pub const TIMELINE: u32 = 29;

/// The first level at which a cloud volume remembers more than one former server.
pub const EARLIER_SERVERS: u32 = 29;

/// The first level at which backups have tiers and a floor, the state watches them, and secrets are kept for them.
pub const BACKUP_HISTORY: u32 = 29;

/// The first level at which a requested backup stays due when the store is set.
pub(crate) const LASTING_BACKUP_REQUESTS: u32 = 29;

/// The first level at which a recovery remembers each volume's last backup, also if its store has another location.
pub(crate) const EXPECTED_BACKUPS: u32 = 29;

/// The first level at which a completed replica doesn't run again on restored, reverted or imported data.
pub(crate) const RESTORED_COMPLETIONS: u32 = 29;

/// The first level at which a project can be rehearsed. Nodes below it would run its copy without a seal.
pub const REHEARSALS: u32 = 29;

/// The first level at which the state records purges.
pub const PURGE_RECORDS: u32 = 28;

/// The first level at which a service can have `auto-update`.
const AUTO_UPDATES: u32 = 28;

/// The first level at which an automatic update has several tags, and nodes name their architectures.
pub const PROJECT_UPDATES: u32 = 29;

/// The first level at which a receiver can be a heartbeat. A leader below it couldn't read the address.
pub const HEARTBEATS: u32 = 29;

/// The first level at which another project can publish the port of a stopped service.
pub(crate) const RELEASED_PORTS: u32 = 29;

/// The first level at which a service can require zones, voters are balanced over them, and nodes report their round trips.
pub const ZONES: u32 = 29;

/// The first level at which the volumes of an owner and its sidecars need one node, as do those of a service after `mill down`.
pub(crate) const NETWORK_GROUPS: u32 = 29;

/// The first level at which placement has negations, roles, limits per node and affinity.
const PLACEMENT_RULES: u32 = 29;

/// The first level at which one entry drains several nodes.
const JOINT_DRAINS: u32 = 29;

/// The first level at which a restore doesn't create a volume on a node's disk if the config declares it as a cloud volume,
/// and a deploy can't declare one that a transfer is about to create.
pub(crate) const CHECKED_CLOUD_RESTORES: u32 = 29;

/// The first level at which a volume gets new data on its own node although a failover has left a host path of its users behind.
pub(crate) const STRANDED_HOST_PATHS: u32 = 29;

/// Levels before this one have no cluster any more: what they know isn't told apart from it.
const OLDEST: u32 = 2;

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

/// Returns the highest of the levels that are needed.
fn highest(levels: impl IntoIterator<Item = (u32, bool)>) -> u32 {
    levels.into_iter().filter_map(|(level, is_needed)| is_needed.then_some(level)).max().unwrap_or(OLDEST)
}

#[cfg(test)]
mod tests;
