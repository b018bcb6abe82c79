//! Measures how much of a node's disk its volumes, logs and images take.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use mill_drivers_runtime::images::BuildCaches;
use mill_drivers_system::data_directory;
use mill_drivers_system::files::{Measurement, tree_bytes};

/// Bytes on the file system of the data directory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskShares {
    pub volumes: u64,
    pub logs: u64,
    /// Ephemeral volumes, and the writable layers that are kept or have a limit.
    pub scratch: u64,
    /// Pushed images and build caches.
    pub pushed_images: u64,
    /// containerd's directory, which also has the other writable layers.
    pub snapshots: u64,
}

/// Counts files in the background, so the first answer for a large disk may be `None`.
#[derive(Debug, Default)]
pub struct DiskSurvey(Measurement<Option<DiskShares>>);

impl DiskSurvey {
    pub async fn get(&self, data: &Path, snapshots: Option<PathBuf>) -> Option<DiskShares> {
        let data = data.to_owned();
        self.0.get(move || measure(&data, snapshots.as_deref())).await
    }
}

fn measure(data: &Path, snapshots: Option<&Path>) -> Option<DiskShares> {
    let device = data.metadata().ok()?.dev();
    let bytes =
        |path: &Path| if path.metadata().is_ok_and(|it| it.dev() == device) { tree_bytes(path) } else { 0 };
    Some(DiskShares {
        volumes: bytes(&data.join(data_directory::VOLUMES)),
        logs: bytes(&data.join("logs")) + bytes(&data.join("allocs")),
        scratch: bytes(&data.join("scratch")),
        pushed_images: bytes(&data.join("images"))
            + bytes(&data.join(mill_drivers_runtime::images::RegistryCopies::DIRECTORY))
            + bytes(BuildCaches::in_directory(data).directory()),
        snapshots: snapshots.map_or(0, bytes),
    })
}
