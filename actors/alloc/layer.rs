//! Manages the files that a replica writes outside of its persistent volumes. `mill_fsm::layer` decides who inherits them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use mill_alloc::{Assignment, Predecessor};
use mill_drivers::node_drivers::Drivers;
use mill_drivers_runtime::containers::{Mount, MountOwner, Seed};
use mill_drivers_storage::volumes::VolumeError;
use mill_model::builder::CACHE_PATH;
use mill_model::spec::{VolumeKind, VolumeMount};
use mill_model::{AllocId, ContainerSpec};

use super::AllocContext;
use super::launch::LaunchError;

/// Makes the place for what a container writes outside of its volumes, if that is limited or kept.
pub(super) async fn make(drivers: &Drivers, assignment: &Assignment) -> Result<Option<PathBuf>, LaunchError> {
    let container = &assignment.container;
    if container.disk.is_none() && !container.options.keep_writes {
        return Ok(None);
    }
    let made = drivers.scratch.make_layer(assignment.layer_owner(), container.disk).await;
    made.map(Some).map_err(LaunchError::Layer)
}

/// Returns the mount of a builder's cache, unless the builder has a temporary volume there.
pub(super) fn build_cache(
    home: &AllocContext,
    assignment: &Assignment,
) -> Result<Option<Mount>, LaunchError> {
    let container = &assignment.container;
    if !container.options.builder || container.mount_paths().any(|path| path == CACHE_PATH) {
        return Ok(None);
    }
    let source = home
        .build_caches
        .open(&assignment.workload.project)
        .map_err(|error| LaunchError::BuildCache(error.into()))?;
    Ok(Some(Mount {
        source,
        path: CACHE_PATH.to_owned(),
        read_only: false,
        owner: MountOwner::Unchanged,
        copies_image: false,
    }))
}

/// Returns true for an ephemeral volume that stands in for a directory of the image. It is kept with the layer.
pub(super) fn is_part_of_layer(volume: &VolumeMount) -> bool {
    matches!(volume.kind, VolumeKind::Ephemeral { .. }) && volume.copies_image()
}

/// Makes directories for the anonymous volumes of a task, and for the image's `VOLUME`s unless the layer can hold them.
pub(super) async fn temporary_volumes(
    drivers: &Drivers,
    owner: &AllocId,
    container: &ContainerSpec,
    is_task: bool,
) -> Result<Vec<Mount>, LaunchError> {
    let options = &container.options;
    let mut paths = vec![];
    if options.read_only_root || !(options.keep_writes || is_task) {
        let image = drivers.images.config(&container.image).await;
        let image = image.map_err(|error| LaunchError::Image(Box::new(error)))?;
        paths.extend(image.unmounted_volumes(container).into_iter().map(|path| (path, true)));
    }
    if is_task {
        paths.extend(options.anonymous_volumes.iter().map(|volume| (volume.path.clone(), volume.copy)));
    }
    let mut mounts = vec![];
    for (number, (path, copies_image)) in paths.into_iter().enumerate() {
        let made = drivers.scratch.make_for_image(owner, container.disk, number).await;
        let source = made.map_err(LaunchError::Layer)?;
        mounts.push(Mount { source, path, read_only: false, owner: MountOwner::Image, copies_image });
    }
    Ok(mounts)
}

/// Finds the files that the alloc's predecessor had at the paths of its anonymous volumes.
pub(super) async fn seeds(
    drivers: &Drivers,
    assignment: &Assignment,
) -> Result<BTreeMap<String, Seed>, LaunchError> {
    let mut seeds = BTreeMap::new();
    let Some(Predecessor { layer_owner, container }) = assignment.seeded_from.as_deref() else {
        return Ok(seeds);
    };
    let scratch = &*drivers.scratch;
    // The files are removed once the deploy has succeeded.
    if !scratch.leftovers(&BTreeSet::new()).await.map_err(LaunchError::Layer)?.contains(layer_owner) {
        return Ok(seeds);
    }
    let of_image = temporary_volumes(drivers, layer_owner, container, false).await?;
    for volume in &assignment.container.options.anonymous_volumes {
        let path = Path::new(&volume.path);
        let ephemeral =
            container.volumes.iter().find(|old| Path::new(&old.path) == path && is_part_of_layer(old));
        let seed = if let Some(old) = ephemeral {
            scratch.make(layer_owner, &old.name, old.size()).await.map(Seed::Directory)
        } else if let Some(old) = of_image.iter().find(|old| Path::new(&old.path) == path) {
            Ok(Seed::Directory(old.source.clone()))
        } else if container.options.keep_writes && !container.mount_paths().any(|old| path.starts_with(old)) {
            scratch.make_layer(layer_owner, container.disk).await.map(Seed::Layer)
        } else {
            continue;
        };
        seeds.insert(volume.path.clone(), seed.map_err(LaunchError::Layer)?);
    }
    Ok(seeds)
}

/// Removes the files of an alloc that has ended, except a layer that a successor may need. The agent's sweep removes that.
pub(super) async fn clear(home: &AllocContext, assignment: &Assignment) -> Result<(), VolumeError> {
    let scratch = &*home.drivers.scratch;
    // This node's state may lag behind the leader's order. It then shows the alloc as wanted, or not at all.
    let cluster = home.cluster.borrow().clone();
    let is_needed = cluster
        .allocs
        .get(&assignment.alloc)
        .map_or(assignment.container.options.keep_writes, |alloc| cluster.needs_layer(alloc));
    if assignment.is_task() || !is_needed {
        return scratch.remove(&assignment.alloc).await;
    }
    for volume in &assignment.container.volumes {
        if !volume.is_persistent() && !is_part_of_layer(volume) {
            scratch.remove_one(&assignment.alloc, &volume.name).await?;
        }
    }
    Ok(())
}
