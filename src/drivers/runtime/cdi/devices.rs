//! Keeps the list of a node's CDI devices current. NVIDIA's service may write its file after the daemon has started.
//!
//! # Why
//! The folders are polled, because inotify can't watch a folder that doesn't exist yet. Files are parsed only after a
//! change, so an invalid file isn't logged on every poll.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use mill_drivers_system::files::off_thread;

use super::{FOLDERS, Registry};

/// A poll costs a few system calls, and loading a GPU driver takes longer than this.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The devices that a node offers to the scheduler.
#[async_trait]
pub trait Devices: Send + Sync + 'static {
    /// Returns the devices that were last found, as `KIND=NAME`. Does no I/O.
    fn list(&self) -> Vec<String>;

    /// Refreshes the list until it differs from `known`.
    async fn changed(&self, known: &[String]);
}

/// The real [`Devices`]. Clones share state.
#[derive(Debug, Clone)]
pub struct HostDevices {
    folders: Arc<[PathBuf]>,
    last: Arc<Mutex<Scan>>,
}

#[derive(Debug)]
struct Scan {
    files: BTreeMap<PathBuf, FileVersion>,
    devices: Vec<String>,
}

#[derive(Debug, PartialEq, Eq)]
struct FileVersion {
    inode: u64,
    bytes: u64,
    ctime: (i64, i64),
}

impl HostDevices {
    /// Reads the node's specifications.
    pub fn of_node() -> Self {
        Self::read(&FOLDERS.map(PathBuf::from))
    }

    fn read(folders: &[PathBuf]) -> Self {
        Self { folders: folders.into(), last: Arc::new(Mutex::new(scan(folders))) }
    }

    fn refresh(&self) {
        if file_versions(&self.folders) != self.last().files {
            let scan = scan(&self.folders);
            tracing::info!(devices = ?scan.devices, "CDI specifications changed");
            *self.last() = scan;
        }
    }

    fn last(&self) -> MutexGuard<'_, Scan> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[async_trait]
impl Devices for HostDevices {
    fn list(&self) -> Vec<String> {
        self.last().devices.clone()
    }

    async fn changed(&self, known: &[String]) {
        while self.list() == known {
            tokio::time::sleep(POLL_INTERVAL).await;
            let devices = self.clone();
            // This fails only while the runtime shuts down.
            drop(off_thread(move || devices.refresh()).await);
        }
    }
}

fn scan(folders: &[PathBuf]) -> Scan {
    // The versions are read first, so that the next poll detects a write during the scan.
    let files = file_versions(folders);
    Scan { files, devices: Registry::read(folders).devices() }
}

fn file_versions(folders: &[PathBuf]) -> BTreeMap<PathBuf, FileVersion> {
    let version = |entry: fs::DirEntry| {
        let file = fs::metadata(entry.path()).ok()?;
        let ctime = (file.ctime(), file.ctime_nsec());
        Some((entry.path(), FileVersion { inode: file.ino(), bytes: file.len(), ctime }))
    };
    folders.iter().flat_map(fs::read_dir).flatten().flatten().filter_map(version).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn files_that_are_created_changed_or_removed_later_are_detected() {
        let root = tempfile::tempdir().unwrap();
        let devices = HostDevices::read(&[root.path().join("cdi")]);
        let next = async || {
            tokio::time::timeout(POLL_INTERVAL * 2, devices.changed(&devices.list())).await.unwrap();
            devices.list()
        };
        fs::create_dir(root.path().join("cdi")).unwrap();
        let file = root.path().join("cdi/gpu.yaml");
        for name in ["first", "second"] {
            fs::write(&file, format!("kind: a.org/gpu\ndevices: [{{ name: {name} }}]")).unwrap();
            assert_eq!(next().await, [format!("a.org/gpu={name}")]);
        }
        fs::remove_file(file).unwrap();
        assert!(next().await.is_empty());
    }
}
