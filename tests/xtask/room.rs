//! Keeps what cargo compiled within bounds. Cargo itself never deletes a version that nothing uses any more: some days
//! of changes fill a disk.

use std::cmp::Reverse;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::workspace::Workspace;

/// Bytes that Mill's own artefacts may take, of all profiles together. One build of everything takes 7 GB.
const MOST: u64 = 20_000_000_000;

/// A file or directory that cargo makes again when it needs it.
#[derive(Debug)]
struct Artefact {
    path: PathBuf,
    bytes: u64,
    written: SystemTime,
}

/// Deletes the oldest artefacts of Mill's own crates until the rest is within bounds. Those of other crates stay: they
/// grow slowly, and building them takes longest.
pub(crate) fn make(house: &Workspace) {
    let folders = children(&house.target);
    let compiled = folders.iter().flat_map(|profile| {
        // Cargo keeps each unit that it compiles in `build/PACKAGE/HASH`.
        let own = children(&profile.join("build")).into_iter().filter(|package| is_own(package));
        let own = own.flat_map(|package| children(&package));
        children(&profile.join("incremental")).into_iter().chain(own)
    });
    for old in beyond(MOST, compiled.filter_map(artefact).collect()) {
        // Another cargo may be at work here: what it has deleted or still writes to is its own.
        let _ = if old.is_dir() { fs::remove_dir_all(&old) } else { fs::remove_file(&old) };
    }
}

/// Returns true for the directory of one of Mill's packages.
fn is_own(package: &Path) -> bool {
    let name = package.file_name().unwrap_or_default().to_string_lossy();
    name == "mill" || name.starts_with("mill-")
}

/// Returns what is left when the newest artefacts have taken `most` bytes.
fn beyond(most: u64, mut artefacts: Vec<Artefact>) -> Vec<PathBuf> {
    artefacts.sort_by_key(|artefact| Reverse(artefact.written));
    let sums = artefacts.iter().scan(0, |sum, artefact| {
        *sum += artefact.bytes;
        Some(*sum)
    });
    let kept = sums.take_while(|sum| *sum <= most).count();
    artefacts.drain(kept..).map(|artefact| artefact.path).collect()
}

fn artefact(path: PathBuf) -> Option<Artefact> {
    let written = path.symlink_metadata().ok()?.modified().ok()?;
    Some(Artefact { bytes: bytes_of(&path), path, written })
}

fn bytes_of(path: &Path) -> u64 {
    let own = path.symlink_metadata().map_or(0, |metadata| metadata.len());
    own + children(path).iter().map(|child| bytes_of(child)).sum::<u64>()
}

/// Returns what a directory holds: nothing if there is none.
fn children(folder: &Path) -> Vec<PathBuf> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_oldest_artefacts_make_room() {
        let of_age = |(path, age, bytes): (&str, u64, u64)| Artefact {
            path: path.into(),
            bytes,
            written: SystemTime::UNIX_EPOCH + Duration::from_secs(100 - age),
        };
        let artefacts = || [("old", 3, 10), ("new", 1, 10), ("large", 2, 30)].map(of_age).into();
        assert_eq!(beyond(50, artefacts()), Vec::<PathBuf>::new());
        assert_eq!(beyond(49, artefacts()), ["old"].map(PathBuf::from));
        assert_eq!(beyond(39, artefacts()), ["large", "old"].map(PathBuf::from));
    }

    #[test]
    fn libraries_of_other_crates_stay() {
        for (name, own) in [("mill", true), ("mill-fsm", true), ("serde", false), ("milli", false)] {
            assert_eq!(is_own(Path::new(name)), own, "{name}");
        }
    }
}
