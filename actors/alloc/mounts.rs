//! Makes the directories that a container sees, or finds them as an earlier run left them.

use std::sync::Arc;

use mill_alloc::Assignment;
use mill_control::node::storage::{are_created, local_volumes, required_data};
use mill_drivers::node_drivers::Drivers;
use mill_drivers_runtime::containers::{Mount, MountOwner};
use mill_drivers_storage::volumes::{MountedVolume, WriterStart};
use mill_drivers_system::bind_source::BindSource;
use mill_model::spec::{VolumeKind, VolumeMount};
use mill_model::volume::file_server;
use mill_model::{Timings, VolumeId};
use tokio::time::sleep;

use super::AllocContext;
use super::launch::LaunchError;
use super::layer::{is_part_of_layer, temporary_volumes};
use crate::volumes::{ping, require_data};

/// Waits until it is known whether the alloc's volumes have failed over.
pub(super) async fn until_confirmed(home: &AllocContext, assignment: &Assignment, timings: &Timings) {
    let is_pending = |id: VolumeId| {
        let cluster = home.cluster.borrow();
        // The state may not be loaded yet.
        !cluster.volumes.contains_key(&id) || home.confirmations.is_pending(&cluster, &id)
    };
    while local_volumes(assignment).any(is_pending) {
        sleep(timings.readiness_look).await;
    }
}

/// Waits until the node has the alloc's volumes, and can open its secrets. After a reboot that takes a while, and is
/// no failure of the alloc.
pub(super) async fn until_ready(
    home: &AllocContext,
    assignment: &Assignment,
    timings: &Timings,
) -> Result<(), LaunchError> {
    let has_disk = |mount: &VolumeMount| {
        let id = VolumeId::new(&assignment.workload.project, &mount.name);
        // In this order: a state that has given the volume back to this node has ended its earlier users.
        home.drivers.volumes.disks().get(&id) == Some(&true)
            && home.cluster.borrow().allocs.get(&assignment.alloc).is_some_and(|alloc| alloc.is_live())
    };
    let container = &assignment.container;
    // The restore of a directory is found in this node's state, which may be behind the leader's order.
    let has_restored_directory =
        assignment.stamps.keys().any(|name| container.volumes.iter().all(|it| it.name != *name));
    let mut changes = home.cluster.clone();
    while !container.pins.is_empty() && home.drivers.seal.is_sealed()
        || has_restored_directory && !home.cluster.borrow().allocs.contains_key(&assignment.alloc)
        || !are_created(&changes.borrow_and_update(), assignment)
        || !container.cloud_volumes().all(has_disk)
        || awaits_mirror(home, assignment).await
    {
        for id in local_volumes(assignment) {
            if let Some(cause) = home.volumes.creation_error(&id) {
                return Err(LaunchError::NotCreated { name: id.name.to_string(), cause });
            }
        }
        tokio::select! {
            Ok(()) = changes.changed() => {}
            () = sleep(timings.readiness_look) => {}
        }
    }
    Ok(())
}

/// Returns true if the node may not yet write to one of the alloc's mirrored volumes, as after a boot or a failover.
async fn awaits_mirror(home: &AllocContext, assignment: &Assignment) -> bool {
    let ids: Vec<VolumeId> = local_volumes(assignment).collect();
    for id in ids {
        if home.drivers.volumes.awaits_mirror(&id, assignment.stamps.get(&id.name).copied()).await {
            return true;
        }
    }
    false
}

/// Fails if one of the alloc's volumes or directories is missing.
pub(super) async fn check_data(home: &AllocContext, assignment: &Assignment) -> Result<(), LaunchError> {
    let cluster = Arc::clone(&home.cluster.borrow());
    for id in required_data(&cluster, assignment, &home.node) {
        let checked = require_data(&*home.drivers.volumes, &cluster, &id).await;
        checked.map_err(|source| LaunchError::Volume { name: id.name.to_string(), source })?;
    }
    Ok(())
}

/// Installs the restored data of the alloc's directories. The caller keeps the result until the container runs.
pub(super) async fn prepare_directories(
    home: &AllocContext,
    assignment: &Assignment,
) -> Result<Vec<WriterStart>, LaunchError> {
    let cluster = Arc::clone(&home.cluster.borrow());
    let volumes = &*home.drivers.volumes;
    let mut starts = vec![];
    for (id, volume, may_write) in
        cluster.directories_on(&assignment.workload.project, &assignment.container, Some(&home.node))
    {
        starts.extend(may_write.then(|| volumes.begin_writer_start(id)));
        let Some((_, mount)) = cluster.directory_owner(id) else { continue };
        let source = BindSource {
            mount: mount.clone(),
            roots: home.mounts.clone(),
            private_paths: home.private_paths.clone(),
        };
        let installed = volumes.install_directory(id, volume.stamp(), source).await;
        installed.map_err(|source| LaunchError::Volume { name: id.name.to_string(), source })?;
    }
    Ok(starts)
}

/// Returns the mounts, and the persistent volumes among them, which are to be kept until the container runs.
pub(super) async fn mounts(
    drivers: &Drivers,
    assignment: &Assignment,
    timings: &Timings,
) -> Result<(Vec<Mount>, Vec<(MountedVolume, Option<WriterStart>)>), LaunchError> {
    let container = &assignment.container;
    let mut mounts =
        temporary_volumes(drivers, assignment.layer_owner(), container, assignment.is_task()).await?;
    let mut persistent = vec![];
    for volume in &assignment.container.volumes {
        let failed = |source| LaunchError::Volume { name: volume.name.to_string(), source };
        let (alloc, scratch) = (&assignment.alloc, &*drivers.scratch);
        let source = match &volume.kind {
            VolumeKind::Ephemeral { size } => {
                let owner = if is_part_of_layer(volume) { assignment.layer_owner() } else { alloc };
                scratch.make(owner, &volume.name, *size).await.map_err(failed)?
            }
            VolumeKind::Persistent { size } => {
                let id = VolumeId::new(&assignment.workload.project, &volume.name);
                let stamp = assignment.stamps.get(&volume.name).copied();
                let start = (!volume.read_only).then(|| drivers.volumes.begin_writer_start(&id));
                let mounted = match volume.cloud {
                    true => drivers.volumes.mount_on_disk(&id, stamp).await,
                    false => drivers.volumes.mount(&id, stamp, *size).await,
                };
                persistent.push_mut((mounted.map_err(failed)?, start)).0.path.clone()
            }
            VolumeKind::Nfs { source } => {
                // The runtime would wait for a server that is away, even if it is mounted already.
                ping(scratch, file_server(source), timings).await.map_err(failed)?;
                scratch.mount_export(alloc, &volume.name, source).await.map_err(failed)?
            }
        };
        let copies_image = volume.copies_image();
        let owner = match (volume.shared, volume.is_persistent() || copies_image) {
            _ if volume.export().is_some() || volume.subpath.is_some() => MountOwner::Unchanged,
            (true, _) => MountOwner::ImageOrFirstProgram,
            (false, true) => MountOwner::Image,
            (false, false) => MountOwner::Program,
        };
        mounts.push(Mount {
            source,
            path: volume.path.clone(),
            read_only: volume.read_only,
            owner,
            copies_image,
        });
    }
    Ok((mounts, persistent))
}
