//! Checks that the node has the disk space to start the successors of its replicas.
//!
//! # Why
//! A program that runs may survive a full disk, but can't start on one, and neither can its earlier version. A stop-first step
//! stops a replica only when the node reports the new image as ready, so the check is part of that report.

use mill_drivers::gauges::{Gauge, Place, Resource};
use mill_fsm::{Change, Cluster};
use mill_model::{AllocId, Failure, ImageRef, NodeName, Workload};

use crate::alloc::AllocContext;

/// Space that a start needs: the container's own files, and a segment of a database's log. A small disk needs a hundredth of its size.
const START_BYTES: u64 = 32 << 20;

/// Inodes for the same files.
const START_INODES: u64 = 100;

/// The replicas of this node that a deploy replaces with one image.
#[derive(Default)]
struct Replacements {
    /// The places to which their successors write.
    places: Vec<Place>,
    /// Those whose own files are deleted when they stop. A restart is the remedy if they have filled the disk.
    freeing: Vec<AllocId>,
}

pub(super) async fn check(home: &AllocContext, image: &ImageRef) -> Result<(), Failure> {
    let Replacements { mut places, freeing } = replacements(&home.cluster.borrow(), &home.node, image);
    if places.is_empty() {
        return Ok(());
    }
    let drivers = &home.drivers;
    places.extend(drivers.images.disk().await.map(|disk| Place::Path(disk.path)));
    let gauges = drivers.gauges.disks(places).await;
    let Some(full) = gauges.iter().find(|gauge| is_exhausted(gauge)) else { return Ok(()) };

    let layers = drivers.containers.disk_use().await.into_iter().map(|(name, bytes)| (name.alloc, bytes));
    let scratch = drivers.scratch.used().await.unwrap_or_default();
    let freed: u64 =
        layers.chain(scratch).filter(|(id, _)| freeing.contains(id)).map(|(_, bytes)| bytes.0).sum();
    if freed >= START_BYTES {
        return Ok(());
    }
    Err(Failure::Runtime {
        detail: format!("too little is left of the {} to start a container", full.resource),
    })
}

fn is_exhausted(gauge: &Gauge) -> bool {
    let needed = if matches!(gauge.resource, Resource::Inodes(_)) { START_INODES } else { START_BYTES };
    gauge.free() < needed.min(gauge.limit / 100)
}

fn replacements(cluster: &Cluster, node: &NodeName, image: &ImageRef) -> Replacements {
    let mut found = Replacements::default();
    let here = cluster.node_named(node).map(|node| node.facts.id);
    for deploy in cluster.deploys.values().filter(|deploy| deploy.is_active()) {
        for spec in deploy.target.services.iter().filter(|spec| spec.container.image == *image) {
            let is_replaced = deploy.steps.get(&spec.name).is_some_and(|step| step.change == Change::Replace);
            let workload = Workload { project: deploy.project.clone(), name: spec.name.clone() };
            let replicas = cluster.allocs_of(&workload).filter(|it| it.is_live() && Some(it.node) == here);
            let replicas: Vec<AllocId> = replicas.map(|alloc| alloc.id.clone()).collect();
            if !is_replaced || !spec.stops_first() || replicas.is_empty() {
                continue;
            }

            let container = &spec.container;
            found.places.push(Place::DataDirectory);
            if container.persistent_volumes().next().is_some() || container.has_anonymous_volumes() {
                found.places.push(Place::Volumes);
            }
            found.places.extend(container.writable_mounts().map(|it| Place::Path(it.source.clone().into())));
            if !container.options.keep_writes {
                found.freeing.extend(replicas);
            }
        }
    }
    found
}
