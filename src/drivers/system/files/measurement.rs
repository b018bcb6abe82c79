//! Measures the disk space of directories.
//!
//! The kernel doesn't count this, so the files are. That takes milliseconds for most directories, and seconds for one with
//! millions of files. So a measurement runs in the background, only while its result is asked for, and at most
//! for a twentieth of the time.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::disk_bytes;

/// Shortest pause between two measurements. A container can fill a disk within seconds.
const PAUSE_MIN: Duration = Duration::from_secs(2);

/// Pause after a measurement, in terms of its own duration.
const PAUSE_FACTOR: u32 = 20;

/// Time for which an answer waits for a measurement. Most are done by then; for others the last result is given.
const PATIENCE: Duration = Duration::from_millis(150);

/// The last result of a measurement, and when to take the next one.
#[derive(Debug, Default)]
pub struct Measurement<T>(watch::Sender<State<T>>);

#[derive(Debug, Default)]
struct State<T> {
    last: T,
    is_measuring: bool,
    pause_until: Option<Instant>,
}

impl<T: Clone + Send + Sync + 'static> Measurement<T> {
    /// Returns the last result. Calls `measure` for a new one if that is due.
    pub async fn get(&self, measure: impl FnOnce() -> T + Send + 'static) -> T {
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
                let last = measure();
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

/// Returns the disk space of a directory with all that is in it, but without the file systems that are mounted below it.
pub fn tree_bytes(directory: &Path) -> u64 {
    let device = directory.metadata().map(|data| data.dev()).ok();
    let mut linked = BTreeSet::new();
    let mut bytes = 0;
    let mut directories: Vec<PathBuf> = vec![directory.to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(&directory).into_iter().flatten().flatten() {
            let Ok(data) = entry.metadata() else { continue };
            if data.is_dir() && Some(data.dev()) != device {
                continue;
            }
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
    fn directory_is_as_large_as_its_files_without_holes_and_second_names() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("sub")).unwrap();
        std::fs::write(dir.path().join("sub/file"), vec![1; 1 << 20]).unwrap();
        std::fs::hard_link(dir.path().join("sub/file"), dir.path().join("again")).unwrap();
        std::fs::File::create(dir.path().join("hole")).unwrap().set_len(1 << 30).unwrap();
        std::os::unix::fs::symlink("/", dir.path().join("root")).unwrap();
        let size = tree_bytes(dir.path());
        assert!((1 << 20..2 << 20).contains(&size), "{size}");
        assert_eq!(tree_bytes(&dir.path().join("gone")), 0);
    }
}
