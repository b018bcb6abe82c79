//! Measures the disk space that containers take outside of their mounts: the upper layers of their root file systems.
//!
//! The kernel doesn't count this, so the files are. That takes milliseconds for most containers, and seconds for one with
//! millions of files. So the measurement runs in the background, only while its result is asked for, and at most
//! for a twentieth of the time.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use mill_model::{Bytes, ContainerName};
use tokio::sync::watch;

use crate::files::disk_bytes;
use crate::mounts;

/// Shortest pause between two measurements. A container can fill a disk within seconds.
const PAUSE_MIN: Duration = Duration::from_secs(2);

/// Pause after a measurement, in terms of its own duration.
const PAUSE_FACTOR: u32 = 20;

/// Time for which an answer waits for a measurement. Most are done by then; for others the last result is given.
const PATIENCE: Duration = Duration::from_millis(150);

/// The last measurement, and when to take the next one.
#[derive(Debug, Default)]
pub(super) struct DiskUse(watch::Sender<State>);

#[derive(Debug, Default)]
struct State {
    last: BTreeMap<ContainerName, Bytes>,
    is_measuring: bool,
    pause_until: Option<Instant>,
}

impl DiskUse {
    /// Returns the disk use of each container. Measures it if that is due.
    pub(super) async fn get(&self) -> BTreeMap<ContainerName, Bytes> {
        let begins = self.0.send_if_modified(|state| {
            let is_due = state.pause_until.is_none_or(|until| until <= Instant::now());
            let begins = is_due && !state.is_measuring;
            state.is_measuring |= begins;
            begins
        });
        if begins {
            let state = self.0.clone();
            tokio::task::spawn_blocking(move || {
                let begun = Instant::now();
                let last = measure().unwrap_or_else(|error| {
                    tracing::debug!(%error, "the disk use of containers can't be measured");
                    BTreeMap::new()
                });
                let pause = PAUSE_MIN.max(begun.elapsed() * PAUSE_FACTOR);
                let pause_until = Some(Instant::now() + pause);
                state.send_replace(State { last, is_measuring: false, pause_until });
            });
        }
        let mut state = self.0.subscribe();
        // Too late is no error: the next answer has it.
        let _ = tokio::time::timeout(PATIENCE, state.wait_for(|state| !state.is_measuring)).await;
        state.borrow().last.clone()
    }
}

fn measure() -> io::Result<BTreeMap<ContainerName, Bytes>> {
    let overlays = mounts::all()?.into_iter().filter(|mount| mount.kind == "overlay");
    let layers =
        overlays.filter_map(|mount| Some((container(&mount.point)?, mount.option_path("upperdir")?)));
    Ok(layers.map(|(name, layer)| (name, Bytes(size(&layer)))).collect())
}

/// Returns the container whose root file system is mounted at `BUNDLES/NAME/rootfs`.
fn container(point: &Path) -> Option<ContainerName> {
    let bundle = point.parent().filter(|_| point.file_name() == Some(OsStr::new("rootfs")))?;
    bundle.file_name()?.to_str()?.parse().ok()
}

/// Returns the disk space of a directory with all that is in it. What is removed meanwhile isn't counted.
fn size(directory: &Path) -> u64 {
    let mut linked = BTreeSet::new();
    let mut bytes = 0;
    let mut directories: Vec<PathBuf> = vec![directory.to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(&directory).into_iter().flatten().flatten() {
            let Ok(data) = entry.metadata() else { continue };
            if data.is_dir() {
                directories.push(entry.path());
            }
            // A file with several names takes its space once.
            if data.is_dir() || data.nlink() < 2 || linked.insert(data.ino()) {
                bytes += disk_bytes(&data);
            }
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_layer_is_as_large_as_its_files_without_holes_and_second_names() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("sub")).unwrap();
        std::fs::write(dir.path().join("sub/file"), vec![1; 1 << 20]).unwrap();
        std::fs::hard_link(dir.path().join("sub/file"), dir.path().join("again")).unwrap();
        std::fs::File::create(dir.path().join("hole")).unwrap().set_len(1 << 30).unwrap();
        std::os::unix::fs::symlink("/", dir.path().join("root")).unwrap();
        let size = size(dir.path());
        assert!((1 << 20..2 << 20).contains(&size), "{size}");
        assert_eq!(self::size(&dir.path().join("gone")), 0);
    }

    #[test]
    fn a_root_file_system_is_known_by_its_place() {
        for (point, name) in [
            ("/run/containerd/io.containerd.runtime.v2.task/mill/web-2222.3/rootfs", Some("web-2222.3")),
            ("/run/containerd/io.containerd.runtime.v2.task/mill/web-2222.3", None),
            ("/var/lib/docker/overlay2/0123/merged", None),
        ] {
            assert_eq!(container(Path::new(point)).map(|name| name.to_string()).as_deref(), name);
        }
    }
}
