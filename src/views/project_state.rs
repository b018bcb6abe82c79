//! Shows the facts about a project that a client needs to convert its Compose file.

use std::collections::{BTreeMap, BTreeSet};

use mill_fsm::Cluster;
use mill_fsm::level::{
    CHOICES, CONTAINER_NETWORK, HOST_OPTIONS, MONITORED_UPDATES, PROJECT_CHANGES, PROJECT_UPDATES, RENEWALS,
    RUN_ACTIONS,
};
use mill_model::compose::{CHOSEN_PORTS, DeployedProject, DeployedService, ServiceDefaults};
use mill_model::image::DEFAULT_TAG;
use mill_model::route::PublishedPort;
use mill_model::spec::NodeMount;
use mill_model::template::Part;
use mill_model::{
    ContainerSpec, ImageRef, NodeName, ProjectName, ProjectSpec, ServiceSpec, VolumeId, WorkloadName,
};

use crate::{exposure, projects};

pub fn of(cluster: &Cluster, project: &ProjectName, here: &NodeName) -> DeployedProject {
    let spec = cluster.last_spec(project);
    let workloads = || spec.iter().flat_map(ProjectSpec::workloads);
    let own = cluster.volumes.iter().filter(|(id, volume)| id.project == *project && !volume.is_deleted);
    let named: Vec<_> = own.filter(|(_, it)| !it.is_anonymous() && !it.is_host_path()).collect();
    let elsewhere = named.iter().filter(|(_, volume)| volume.node_name != *here);
    let secrets = cluster.secrets().filter(|(id, _)| id.scope.project() == Some(project));
    let mut state = DeployedProject {
        origin: cluster.origins.get(project).cloned(),
        services: workloads()
            .map(|(name, container, _)| (name.clone(), service(cluster, project, container)))
            .collect(),
        deploying: deploying(cluster, project),
        volumes: named.iter().map(|(id, _)| id.name.clone()).collect(),
        volumes_elsewhere: elsewhere.map(|(id, _)| id.name.clone()).collect(),
        volumes_filled_at: named
            .iter()
            .map(|(id, volume)| (id.name.clone(), volume.copied_at.unwrap_or(volume.created_at)))
            .collect(),
        commit: cluster
            .projects
            .get(project)
            .and_then(|known| projects::commit(cluster, projects::current(known)?)),
        choices: (cluster.level >= CHOICES).then(|| cluster.choices(project)),
        open_hosts: spec.iter().flat_map(|spec| &spec.services).flat_map(exposure::open_hosts).collect(),
        has_one_node: cluster.nodes.len() == 1,
        anonymous_volumes: cluster
            .anonymous_volumes(project)
            .map(|(id, _, owner)| (id.name.clone(), owner.service.clone()))
            .collect(),
        deleted_volumes: cluster.last_deletions(project).map(|(id, it)| (id.name.clone(), it.at)).collect(),
        secrets: secrets.map(|(id, _)| id.name.clone()).collect(),
        network_modes: workloads()
            .map(|(name, container, _)| (name.clone(), container.options.network.mode))
            .collect(),
        strict: workloads()
            .filter(|(_, container, _)| !container.follows_docker())
            .map(|(name, ..)| name.clone())
            .collect(),
        images: images(cluster, project, spec.as_ref()),
        storage: storage(cluster, project),
        written_paths: cluster
            .written_paths
            .iter()
            .filter(|(own, _)| own == project)
            .map(|(_, path)| path.clone())
            .collect(),
        revision: (cluster.level >= PROJECT_CHANGES).then(|| cluster.revision(project)),
        lacks_update_monitor: cluster.level < MONITORED_UPDATES,
        lacks_project_updates: cluster.level < PROJECT_UPDATES,
        lacks_private_mode: cluster.level < CONTAINER_NETWORK,
        lacks_host_options: cluster.level < HOST_OPTIONS,
        lacks_run_actions: cluster.level < RUN_ACTIONS,
        lacks_renewals: cluster.level < RENEWALS,
        adoption: cluster.adoptions.get(project).cloned().map(Box::new),
        taken_ports: BTreeSet::new(),
        built: built(cluster, project),
        defaults: spec
            .iter()
            .flat_map(|spec| &spec.services)
            .map(|it| (it.name.clone(), defaults(it)))
            .collect(),
    };
    free_unused_name(cluster, project, &mut state);
    state
}

/// Lists the published ports of all projects that Mill can't choose again.
pub fn taken_ports(cluster: &Cluster) -> BTreeSet<u16> {
    let ports = cluster.claimed_services().flat_map(|(_, spec)| &spec.listen).flat_map(PublishedPort::ports);
    ports.map(|(at, _)| at.number.get()).filter(|number| CHOSEN_PORTS.contains(number)).collect()
}

fn deploying(cluster: &Cluster, project: &ProjectName) -> BTreeSet<WorkloadName> {
    cluster
        .open_deploys(project)
        .flat_map(|deploy| deploy.target.workloads())
        .map(|(name, ..)| name.clone())
        .collect()
}

fn built(cluster: &Cluster, project: &ProjectName) -> BTreeSet<WorkloadName> {
    let own = cluster.images.iter().filter(|(id, image)| {
        id.repository.project == *project && image.tags.iter().any(|tag| tag == DEFAULT_TAG)
    });
    own.map(|(id, _)| id.repository.name.clone()).collect()
}

fn defaults(service: &ServiceSpec) -> ServiceDefaults {
    let chosen =
        service.listen.iter().filter(|it| it.count.is_none() && CHOSEN_PORTS.contains(&it.at.number.get()));
    ServiceDefaults {
        never_restarts: service.container.options.max_restarts == Some(0),
        chosen_ports: chosen
            .map(|it| (format!("{}/{}", it.port, it.at.protocol), it.at.number.get()))
            .collect(),
    }
}

fn images(
    cluster: &Cluster,
    project: &ProjectName,
    spec: Option<&ProjectSpec>,
) -> BTreeMap<WorkloadName, ImageRef> {
    // A deploy that is queued behind an automatic update must not bring the earlier image back.
    let deployed = spec
        .into_iter()
        .chain(cluster.open_deploys(project).map(|deploy| &*deploy.target))
        .flat_map(ProjectSpec::workloads)
        .map(|(name, container, _)| (name.clone(), container.image.clone()));
    deployed
        .chain(cluster.origins.get(project).into_iter().flat_map(|origin| origin.images.clone()))
        .chain(cluster.pulled_images(project))
        .collect()
}

fn free_unused_name(cluster: &Cluster, project: &ProjectName, state: &mut DeployedProject) {
    let is_deployed =
        cluster.projects.get(project).is_some_and(|it| !it.services.is_empty() || !it.tasks.is_empty());
    let has_data = !state.volumes.is_empty()
        || !state.anonymous_volumes.is_empty()
        || state.services.values().chain(state.storage.values()).any(|it| !it.mounts.is_empty());
    if !is_deployed && !has_data && cluster.active_deploy(project).is_none() {
        // The name is free for another project, unless it has a domain. A preview stays one, so that its secrets and images can be purged.
        state.origin.take_if(|origin| origin.preview.is_none() && origin.domains.is_empty());
        state.services.clear();
        state.storage.clear();
    }
}

fn storage(cluster: &Cluster, project: &ProjectName) -> BTreeMap<WorkloadName, DeployedService> {
    let recorded = cluster.storage_of(project).users;
    let open = cluster.open_deploys(project).flat_map(|deploy| deploy.target.workloads());
    let writers = open.filter(|(_, container, _)| container.writable_mounts().next().is_some());
    recorded
        .workloads()
        .chain(writers)
        .map(|(name, container, _)| {
            let mut user = service(cluster, project, container);
            user.mounts.retain(|path, _| container.writable_mounts().any(|mount| mount.path == *path));
            (name.clone(), user)
        })
        .collect()
}

fn service(cluster: &Cluster, project: &ProjectName, container: &ContainerSpec) -> DeployedService {
    // The backup of a forgotten directory is restored into a volume, which then has the data.
    let is_restored = |mount: &NodeMount| {
        let volume =
            mount.volume.as_ref().and_then(|name| cluster.volumes.get(&VolumeId::new(project, name)));
        volume.is_some_and(|volume| !volume.is_host_path() && !volume.is_deleted)
    };
    let mounts = container.options.mounts.iter().filter(|mount| !is_restored(mount));
    let secret_variables =
        container.env.iter().filter_map(|variable| match variable.value.parts.as_slice() {
            [Part::Secret(name)] => Some((variable.name.clone(), name.clone())),
            _ => None,
        });
    let files = container.options.files.iter().map(|file| file.path.clone());
    DeployedService {
        uploads: files.chain(container.secrets.iter().map(|secret| secret.path.clone())).collect(),
        volumes: container.persistent_volumes().map(|it| (it.path.clone(), it.name.clone())).collect(),
        mounts: mounts.map(|it| (it.path.clone(), it.source.clone())).collect(),
        secret_variables: secret_variables.collect(),
    }
}
