//! Turns a project's config into that of a copy which can't affect anything outside of itself.
//!
//! What can be left out is left out: routes, ports, schedules and copies. What a program needs, and the copy can't safely have, is
//! refused.

use std::collections::BTreeSet;
use std::path::Path;

use mill_fsm::Cluster;
use mill_model::isolation::Callers;
use mill_model::names::VolumeName;
use mill_model::privileges::DEFAULT_CAPABILITIES;
use mill_model::spec::{
    DEFAULT_NETWORK, NetworkMembership, NetworkMode, NodeMount, VolumeKind, VolumeMount, paths_overlap,
};
use mill_model::template::{Part, Template};
use mill_model::{ContainerSpec, ProjectName, ProjectSpec, SecretId, ServiceSpec, WorkloadName};
use thiserror::Error;

/// Further capabilities that give a container nothing outside of its namespaces. The node checks its packets on the other end of
/// its interface.
const HARMLESS_CAPABILITIES: [&str; 7] =
    ["IPC_LOCK", "NET_ADMIN", "NET_BROADCAST", "NET_RAW", "SYS_NICE", "SYS_PTRACE", "SYS_RESOURCE"];

/// Sockets and devices are below these paths, and a read-only mount doesn't keep a program from using them.
const SOCKET_PATHS: [&str; 8] =
    ["/dev", "/proc", "/run", "/sys", "/tmp", "/var/lib", "/var/run", "/var/spool"];

#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("`{workload}` {reach}")]
pub struct Unsealable {
    pub workload: WorkloadName,
    pub reach: Reach,
}

/// A way out of a container.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Reach {
    #[error("is privileged, or shares the network, the processes or the memory of its node")]
    Node,
    #[error("has a device of its node")]
    Device,
    #[error("has the capability {0}")]
    Capability(String),
    #[error("mounts the NFS export {0}")]
    Export(String),
    #[error("may write to {0}, which isn't backed up")]
    WritableMount(String),
    #[error("mounts {0}, which may have sockets or the data of running programs")]
    SharedMount(String),
}

/// Returns the config of the copy. The tasks `skipped` are left out.
///
/// # Errors
/// A service or task can't be sealed.
pub(super) fn copy_of(
    cluster: &Cluster,
    original: &ProjectSpec,
    copy: &ProjectName,
    skipped: &[WorkloadName],
) -> Result<ProjectSpec, Unsealable> {
    let mut spec = ProjectSpec { name: copy.clone(), ..original.clone() };
    for task in skipped {
        remove_task(&mut spec, task);
    }
    let sealer = Sealer { cluster, original, copy };
    for service in &mut spec.services {
        sealer.service(service).map_err(|reach| Unsealable { workload: service.name.clone(), reach })?;
    }
    for task in &mut spec.tasks {
        task.schedule = None;
        task.place.retain(|rule| !rule.concerns_neighbours());
        sealer
            .container(&mut task.container)
            .map_err(|reach| Unsealable { workload: task.name.clone(), reach })?;
    }
    Ok(spec)
}

/// Its dependents wait for its own dependencies instead.
fn remove_task(spec: &mut ProjectSpec, name: &WorkloadName) {
    let inherited = spec.depends_on(name).to_vec();
    spec.tasks.retain(|task| task.name != *name);
    let services = spec.services.iter_mut().map(|service| &mut service.depends_on);
    for dependencies in services.chain(spec.tasks.iter_mut().map(|task| &mut task.depends_on)) {
        if dependencies.contains(name) {
            dependencies.retain(|other| other != name && !inherited.contains(other));
            dependencies.extend(inherited.iter().cloned());
        }
    }
}

struct Sealer<'a> {
    cluster: &'a Cluster,
    original: &'a ProjectSpec,
    copy: &'a ProjectName,
}

impl Sealer<'_> {
    fn service(&self, service: &mut ServiceSpec) -> Result<(), Reach> {
        service.routes.clear();
        service.listen.clear();
        service.backups.clear();
        service.standbys.clear();
        service.disposable.clear();
        service.availability = None;
        service.auto_update = None;
        service.place.retain(|rule| !rule.concerns_neighbours());
        service.update.canary = 0;
        service.update.promote_after = None;
        if !service.allow.is_empty() {
            service.allow = vec![Callers::Project(self.copy.clone())];
        }
        if service.per_node {
            service.per_node = false;
            service.replicas = service.replicas.min(1);
        }
        if let Some(health) = &mut service.health {
            health.probe.templates_mut().iter_mut().for_each(|template| self.rename_services(template));
        }
        self.container(&mut service.container)
    }

    fn container(&self, container: &mut ContainerSpec) -> Result<(), Reach> {
        check_privileges(container)?;
        let mounts = std::mem::take(&mut container.options.mounts);
        for mount in &mounts {
            match self.volume_for(mount) {
                Some(volume) => container.volumes.push(volume),
                None => container.options.mounts.push(self.check_mount(mount.clone(), &mounts)?),
            }
        }
        for volume in container.volumes.iter_mut().filter(|volume| volume.cloud) {
            volume.cloud = false;
            volume.kind = VolumeKind::Persistent { size: None };
        }

        container.templates_mut().for_each(|template| self.rename_services(template));
        for pin in container.pins.iter_mut().filter(|pin| pin.secret.scope.project().is_some()) {
            pin.secret = SecretId::of_project(self.copy.clone(), pin.secret.name.clone());
        }
        self.close_network(container);

        let options = &mut container.options;
        options.metadata = false;
        options.lease = false;
        options.preview = true;
        options.sealed = true;
        Ok(())
    }

    /// Returns the volume that takes the place of a directory with backups, or of a part of it.
    fn volume_for(&self, mount: &NodeMount) -> Option<VolumeMount> {
        let all = self.original.containers().flat_map(|container| &container.options.mounts);
        let within = all.filter_map(|other| -> Option<(&VolumeName, &Path)> {
            Some((other.volume.as_ref()?, Path::new(&mount.source).strip_prefix(&other.source).ok()?))
        });
        let (name, rest) = within.min_by_key(|(_, rest)| rest.components().count())?;
        Some(VolumeMount {
            read_only: mount.read_only,
            shared: true,
            copy: Some(false),
            subpath: rest.to_str().filter(|rest| !rest.is_empty()).map(str::to_owned),
            ..VolumeMount::new(name.clone(), mount.path.clone(), VolumeKind::Persistent { size: None })
        })
    }

    /// Accepts read-only code and configuration.
    fn check_mount(&self, mount: NodeMount, beside: &[NodeMount]) -> Result<NodeMount, Reach> {
        if !mount.read_only {
            return Err(Reach::WritableMount(mount.source));
        }
        let own = self.original.containers().flat_map(ContainerSpec::writable_mounts);
        let own = own.map(|it| it.source.as_str()).filter(|path| !self.is_covered(path, &mount, beside));
        let others = self.cluster.written_paths.iter().filter(|(project, _)| *project != self.original.name);
        let mut shared = own.chain(others.map(|(_, path)| path.as_str())).chain(SOCKET_PATHS);
        let is_socket = Path::new(&mount.source).extension().is_some_and(|it| it == "sock" || it == "socket");
        if is_socket || shared.any(|path| paths_overlap(path, &mount.source)) {
            return Err(Reach::SharedMount(mount.source));
        }
        Ok(mount)
    }

    /// Returns true if the copy sees a volume of its own where `outer` has this path, as with `.:/app:ro` and `./tmp:/app/tmp`.
    fn is_covered(&self, path: &str, outer: &NodeMount, beside: &[NodeMount]) -> bool {
        let Ok(rest) = Path::new(path).strip_prefix(&outer.source) else { return false };
        let place = Path::new(&outer.path).join(rest);
        beside.iter().any(|inner| Path::new(&inner.path) == place && self.volume_for(inner).is_some())
    }

    fn close_network(&self, container: &mut ContainerSpec) {
        let network = &mut container.options.network;
        let mut names = BTreeSet::new();
        match network.mode {
            // In mapped mode it is in all networks of its project.
            NetworkMode::Mapped => {
                let joins = self.original.containers().flat_map(|other| &other.options.network.joins);
                names.extend(joins.map(|join| join.name.as_str()).chain([DEFAULT_NETWORK]));
            }
            NetworkMode::Private if network.joins.is_empty() => _ = names.insert(DEFAULT_NETWORK),
            NetworkMode::Private => {}
            NetworkMode::None | NetworkMode::Service | NetworkMode::Host => return,
        }
        let join = |name: &str| NetworkMembership {
            name: name.to_owned(),
            shared: false,
            internal: true,
            aliases: vec![],
        };
        network.mode = NetworkMode::Private;
        network.joins.extend(names.into_iter().map(join));
        for join in &mut network.joins {
            join.shared = false;
            join.internal = true;
        }
    }

    fn rename_services(&self, template: &mut Template) {
        for part in &mut template.parts {
            if let Part::Service(service) = part
                && service.project.as_ref() == Some(&self.original.name)
            {
                service.project = Some(self.copy.clone());
            }
        }
    }
}

fn check_privileges(container: &ContainerSpec) -> Result<(), Reach> {
    let options = &container.options;
    if options.privileged || options.host_pid || options.host_ipc || options.network.is_host() {
        return Err(Reach::Node);
    }
    if !options.devices.is_empty() || !options.cdi_devices.is_empty() {
        return Err(Reach::Device);
    }
    let is_harmless =
        |name: &str| DEFAULT_CAPABILITIES.contains(&name) || HARMLESS_CAPABILITIES.contains(&name);
    if let Some(capability) = options.cap_add.iter().find(|name| !is_harmless(name)) {
        return Err(Reach::Capability(capability.clone()));
    }
    container.exports().next().map_or(Ok(()), |export| Err(Reach::Export(export.to_owned())))
}
