//! Makes the directories that a container sees, or finds them as an earlier run left them.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use mill_alloc::Assignment;
use mill_drivers::containers::{Mount, MountOwner};
use mill_drivers::images::Images as _;
use mill_drivers::node_drivers::Drivers;
use mill_drivers::seal::Seal as _;
use mill_drivers::volumes::{EphemeralVolumes, MountedVolume, VolumeError, Volumes as _};
use mill_model::spec::{VolumeKind, VolumeMount};
use mill_model::volume::file_server;
use mill_model::{Timings, VolumeId};
use tokio::time::{sleep, timeout};

use super::AllocContext;
use super::launch::LaunchError;

/// Waits until the node has the alloc's cloud volumes, and can open its secrets. After a reboot that takes a while, and is
/// no failure of the alloc.
pub(super) async fn until_ready<D: Drivers>(
    home: &AllocContext<D>,
    assignment: &Assignment,
    timings: &Timings,
) {
    let has_disk = |mount: &VolumeMount| {
        let id = VolumeId::new(&assignment.workload.project, &mount.name);
        // In this order: a state that has given the volume back to this node has ended its earlier users.
        home.drivers.volumes().disks().get(&id) == Some(&true)
            && home.cluster.borrow().allocs.get(&assignment.alloc).is_some_and(|alloc| alloc.is_live())
    };
    let container = &assignment.container;
    while !container.pins.is_empty() && home.drivers.seal().is_sealed()
        || !container.cloud_volumes().all(has_disk)
    {
        sleep(timings.readiness_look).await;
    }
}

/// Returns the mounts, and the persistent volumes among them, which are to be kept until the container runs.
pub(super) async fn mounts<D: Drivers>(
    drivers: &D,
    assignment: &Assignment,
    timings: &Timings,
) -> Result<(Vec<Mount>, Vec<MountedVolume>), LaunchError> {
    let (mut mounts, mut persistent) = (image_volumes(drivers, assignment).await?, vec![]);
    for volume in &assignment.container.volumes {
        let failed = |source| LaunchError::Volume { name: volume.name.to_string(), source };
        let (alloc, scratch) = (&assignment.alloc, drivers.scratch());
        let source = match &volume.kind {
            VolumeKind::Ephemeral { size } => {
                scratch.make(alloc, &volume.name, *size).await.map_err(failed)?
            }
            VolumeKind::Persistent { size } => {
                let id = VolumeId::new(&assignment.workload.project, &volume.name);
                let stamp = assignment.stamps.get(&volume.name).copied();
                let mounted = match volume.cloud {
                    true => drivers.volumes().mount_on_disk(&id, stamp).await,
                    false => drivers.volumes().mount(&id, stamp, *size).await,
                };
                persistent.push_mut(mounted.map_err(failed)?).path.clone()
            }
            VolumeKind::Nfs { source } => {
                // The runtime would wait for a server that is away, even if it is mounted already.
                ping(scratch, file_server(source), timings).await.map_err(failed)?;
                scratch.mount_export(alloc, &volume.name, source).await.map_err(failed)?
            }
        };
        let copies_image = volume.copies_image();
        let owner = match (volume.shared, volume.is_persistent() || copies_image) {
            _ if volume.export().is_some() => MountOwner::Unchanged,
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

/// Asks a file server whether it answers.
pub(crate) async fn ping(
    scratch: &impl EphemeralVolumes,
    server: &str,
    timings: &Timings,
) -> Result<(), VolumeError> {
    let silent = || VolumeError::ServerAway {
        server: server.to_owned(),
        source: Arc::new(io::ErrorKind::TimedOut.into()),
    };
    timeout(timings.file_server_look, scratch.ping(server)).await.unwrap_or_else(|_| Err(silent()))
}

/// Makes the place for what a container writes outside of its volumes, if that is limited or kept.
pub(super) async fn layer<D: Drivers>(
    drivers: &D,
    assignment: &Assignment,
) -> Result<Option<PathBuf>, LaunchError> {
    let container = &assignment.container;
    if container.disk.is_none() && !container.options.keep_writes {
        return Ok(None);
    }
    drivers
        .scratch()
        .make_layer(&assignment.alloc, container.disk)
        .await
        .map(Some)
        .map_err(LaunchError::Layer)
}

/// Gives the `VOLUME`s of the image directories that can be written and outlive a restart, unless its own are so.
async fn image_volumes<D: Drivers>(drivers: &D, assignment: &Assignment) -> Result<Vec<Mount>, LaunchError> {
    let (container, mut mounts) = (&assignment.container, vec![]);
    if (container.options.keep_writes || assignment.is_task()) && !container.options.read_only_root {
        return Ok(mounts);
    }
    let image = drivers
        .images()
        .config(&container.image)
        .await
        .map_err(|error| LaunchError::Image(Box::new(error)))?;
    for (number, path) in image.unmounted_volumes(container).into_iter().enumerate() {
        let made = drivers.scratch().make_for_image(&assignment.alloc, container.disk, number).await;
        let source = made.map_err(LaunchError::Layer)?;
        mounts.push(Mount { source, path, read_only: false, owner: MountOwner::Image, copies_image: true });
    }
    Ok(mounts)
}
