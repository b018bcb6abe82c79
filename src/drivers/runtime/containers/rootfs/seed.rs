//! Fills a new volume with the files that an earlier container had at its path.

use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use containerd_client::types::Mount;
use mill_drivers_system::files::NamedLocks;

use super::files::Files;
use super::{view, volumes};
use crate::containers::runtime::layer::kept_files;
use crate::containers::{Launch, StartError};

/// Additional time for a start that copies seeds. They may hold a database; at 100 MB/s this is enough for 360 GB.
pub const SEED_DEADLINE: Duration = Duration::from_secs(3600);

/// The files of an earlier container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Seed {
    /// The directory that was mounted at the volume's path.
    Directory(PathBuf),
    /// Its [`Launch::layer`]. That has only its changes, so it is read on top of the image.
    Layer(PathBuf),
}

/// Copies the seeds of a launch into those of its volumes that are empty.
pub(in crate::containers) async fn seed_volumes(
    launch: &Launch,
    image: &[Mount],
    locks: &NamedLocks,
) -> Result<(), StartError> {
    for mount in launch.mounts.iter().cloned() {
        let Some(seed) = launch.seeds.get(&mount.path).cloned() else { continue };
        let top = match &seed {
            Seed::Directory(_) => None,
            Seed::Layer(place) if kept_files(place).exists() => Some(kept_files(place)),
            // The earlier container never started.
            Seed::Layer(_) => continue,
        };
        let lock = locks.take(&mount.source.display().to_string()).await;
        let waiting = Arc::new(());
        let caller = Arc::downgrade(&waiting);
        let work = move |files: &Files| {
            let copy = || {
                let original = match &seed {
                    Seed::Directory(path) => Some(File::open(path)?),
                    Seed::Layer(_) => files.directory(&mount.path)?,
                };
                original.map_or(Ok(()), |original| {
                    volumes::seed(&original, &mount.source, &|| caller.strong_count() > 0)
                })
            };
            let copied = copy();
            drop(lock);
            copied.map_err(|source| StartError::Volume { path: mount.path, source: Arc::new(source) })
        };
        view::with(image.to_vec(), top, work).await?;
    }
    Ok(())
}
