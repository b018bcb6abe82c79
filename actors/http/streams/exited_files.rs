//! Finds the files of a replica whose container has exited, in its kept layer or in one of its volumes.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use mill_actors::volumes::open_data;
use mill_drivers_storage::tree::{self, Walk};
use mill_drivers_storage::volumes::MountedVolume;
use mill_drivers_system::error_chain;
use mill_drivers_system::files::off_thread;
use mill_fsm::{Alloc, Cluster};
use mill_model::VolumeId;

use crate::server::Server;

/// Returns the tree at an absolute path, with the volume that must stay mounted while it is read.
pub(super) async fn source(
    server: &Server,
    cluster: &Cluster,
    alloc: &Alloc,
    path: PathBuf,
) -> io::Result<(Walk, Option<MountedVolume>)> {
    let failed = |error: &dyn std::error::Error| io::Error::other(error_chain(error));
    let runnable = cluster.runnables.get(&alloc.version.hash).ok_or(io::ErrorKind::NotFound)?;
    let container = runnable.container();
    let drivers = server.backend.drivers();

    let anonymous = alloc.anonymous_volumes.iter().map(|volume| volume.path.as_str());
    let mounts: Vec<&Path> = container.mount_paths().chain(anonymous).map(Path::new).collect();
    if let Some(below) = mounts.iter().find(|mount| mount.starts_with(&path) && **mount != path) {
        let reason =
            format!("the container has exited, so the copy would lack its mount at {}", below.display());
        return Err(io::Error::other(reason));
    }

    let Some(mount) = mounts.into_iter().filter(|mount| path.starts_with(mount)).max() else {
        if !container.options.keep_writes {
            return Err(io::Error::other(
                "the container has exited, and its service doesn't have `keep-writes`",
            ));
        }
        let layer = drivers
            .scratch
            .make_layer(alloc.layer_owner(), container.disk)
            .await
            .map_err(|it| failed(&it))?;
        let root = drivers.containers.open_layer(&container.image, &layer).await.map_err(|it| failed(&it))?;
        return Ok((off_thread(move || tree::source(&root, &path)).await??, None));
    };

    let mut volumes = container.persistent_volumes().chain(&alloc.anonymous_volumes);
    let volume = volumes.find(|volume| Path::new(&volume.path) == mount && volume.subpath.is_none());
    let volume = volume.ok_or_else(|| {
        io::Error::other(format!("the mount at {} exists only while the container runs", mount.display()))
    })?;
    let id = VolumeId::new(&alloc.workload.project, &volume.name);
    let mounted = open_data(&*drivers.volumes, cluster, &id).await.map_err(|it| failed(&it))?;
    let root = File::open(&mounted.path)?;
    let walk = if path == mount {
        Walk::new(root, mount.file_name().unwrap_or_default().into())
    } else {
        let within = Path::new("/").join(path.strip_prefix(mount).unwrap_or(&path));
        off_thread(move || tree::source(&root, &within)).await??
    };
    Ok((walk, Some(mounted)))
}
