//! Checks that the node has the disk space to start the successors of its replicas.
//!
//! # Why
//! A program that runs may survive a full disk, but can't start on one, and neither can its earlier version. A stop-first step
//! stops a replica only when the node reports the new image as ready, so the check is part of that report.

use std::time::Duration;

use mill_control::prefetch::Shortage;
use mill_drivers::node_drivers::Drivers;
use mill_drivers_telemetry::gauges::{Gauge, Place, Resource};
use mill_fsm::{Alloc, Change, Cluster, Deploy};
use mill_model::{AllocId, ContainerSpec, ImageRef, NodeName, Phase, ServiceSpec, VolumeId, Workload};
use tokio::time::timeout;

use crate::alloc::AllocContext;

/// Space that a start needs: the container's own files, and a segment of a database's log. A small disk needs a hundredth of its size.
const START_BYTES: u64 = 32 << 20;

/// Inodes for the same files.
const START_INODES: u64 = 100;

/// The leader's order can arrive before the log entry of its deploy. That takes a round trip, unless the leader has gone.
const CATCH_UP_MAX: Duration = Duration::from_secs(2);

/// A running service that a deploy replaces, with its sidecars. A successor may come to this node from another.
struct Replacement {
    service: Workload,
    containers: Vec<ContainerSpec>,
    /// The replicas whose own files are deleted when they stop. Their replacement is the remedy if they have filled the disk.
    freeing: Vec<AllocId>,
}

pub(super) async fn shortages(home: &AllocContext, image: &ImageRef) -> Vec<Shortage> {
    // With an older state the check finds less, and the step goes on unchecked.
    let _ = timeout(CATCH_UP_MAX, (home.catch_up)()).await;
    let replacements = replacements(&home.cluster.borrow(), &home.node, image);

    let mut shortages = vec![];
    for replacement in replacements {
        let mut resource = full_mount(&home.drivers, &replacement).await;
        if resource.is_none() {
            resource = full_disk(&home.drivers, &replacement).await;
        }
        shortages.extend(resource.map(|resource| Shortage { service: replacement.service, resource }));
    }
    shortages
}

/// Checks the volumes that have a size, unless the deploy raises that.
async fn full_mount(drivers: &Drivers, replacement: &Replacement) -> Option<String> {
    for mount in
        replacement.containers.iter().flat_map(ContainerSpec::persistent_volumes).filter(|it| !it.read_only)
    {
        let id = VolumeId::new(&replacement.service.project, &mount.name);
        let Some(status) = drivers.volumes.status(&id).await else { continue };
        let Some((size, free)) = status.size.zip(status.free) else { continue };
        let is_full = free.0 < START_BYTES.min(size.0 / 100) || status.inodes_percent >= 100;
        if is_full && mount.size() <= Some(size) {
            return Some(format!("volume {id}, which needs a larger `size`"));
        }
    }
    None
}

async fn full_disk(drivers: &Drivers, replacement: &Replacement) -> Option<String> {
    // A file system is named after the first of its places, so those of the layers come first.
    let mut of_layers = vec![Place::DataDirectory];
    of_layers.extend(drivers.images.disk().await.map(|disk| Place::Path(disk.path)));
    let mut places = of_layers.clone();
    for container in &replacement.containers {
        if container.persistent_volumes().any(|it| it.size().is_none()) || container.has_anonymous_volumes() {
            places.push(Place::Volumes);
        }
        places.extend(container.writable_mounts().map(|mount| Place::Path(mount.source.clone().into())));
    }

    for full in drivers.gauges.disks(places).await.into_iter().filter(is_exhausted) {
        let holds_layers =
            matches!(&full.resource, Resource::DiskSpace(place, _) if of_layers.contains(place));
        if !holds_layers
            || freed_bytes(drivers, &replacement.freeing).await < START_BYTES.min(full.limit / 100)
        {
            return Some(full.resource.to_string());
        }
    }
    None
}

fn is_exhausted(gauge: &Gauge) -> bool {
    let needed = if matches!(gauge.resource, Resource::Inodes(_)) { START_INODES } else { START_BYTES };
    gauge.free() < needed.min(gauge.limit / 100)
}

async fn freed_bytes(drivers: &Drivers, allocs: &[AllocId]) -> u64 {
    let layers = drivers.containers.disk_use().await.into_iter().map(|(name, bytes)| (name.alloc, bytes));
    let scratch = drivers.scratch.used().await.unwrap_or_default();
    layers.chain(scratch).filter(|(id, _)| allocs.contains(id)).map(|(_, bytes)| bytes.0).sum()
}

fn replacements(cluster: &Cluster, node: &NodeName, image: &ImageRef) -> Vec<Replacement> {
    let mut found = vec![];
    for deploy in cluster.deploys.values().filter(|deploy| deploy.is_active()) {
        let services = deploy.target.services.iter().filter(|spec| spec.container.image == *image);
        found.extend(services.filter_map(|spec| replacement(cluster, node, deploy, spec)));
    }
    found
}

fn replacement(
    cluster: &Cluster,
    node: &NodeName,
    deploy: &Deploy,
    spec: &ServiceSpec,
) -> Option<Replacement> {
    let next = deploy.steps.get(&spec.name).filter(|step| step.change == Change::Replace)?.to?.version.hash;
    let here = cluster.node_named(node)?.facts.id;
    let service = Workload { project: deploy.project.clone(), name: spec.name.clone() };
    // A replica that is down has nothing to lose, and the deploy may be its fix.
    let runs =
        |alloc: &&Alloc| matches!(alloc.status.phase, Phase::Running | Phase::Healthy | Phase::Unhealthy);
    let replicas: Vec<&Alloc> = cluster.allocs_of(&service).map(AsRef::as_ref).filter(runs).collect();
    let members = || {
        deploy
            .target
            .services
            .iter()
            .filter(|it| it.container.network_owner().unwrap_or(&it.name) == &spec.name)
    };
    if replicas.is_empty() || !members().any(ServiceSpec::stops_first) {
        return None;
    }

    let freeing = replicas.iter().filter(|alloc| alloc.node == here && !cluster.inherits_layer(alloc, next));
    Some(Replacement {
        containers: members().map(|member| member.container.clone()).collect(),
        freeing: freeing.map(|alloc| alloc.id.clone()).collect(),
        service,
    })
}
