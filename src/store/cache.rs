//! Keeps copies of a repository's snapshot files, index files and tree packs on the node, as `KIND/ID`.
//!
//! Files are named by their hash, so a copy is never outdated. Any process may remove any of them, and errors are ignored: the
//! cache only saves requests.
//!
//! # Why
//! The cache of `rustic_core` checks no hash, never removes a pack, and can't be refreshed to check the store.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _};
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use rustic_core::{FileType, Id};

use crate::format::id_of;

/// Time for which an unused tree pack stays. A weekly backup still finds those of its last run.
const PACKS_KEPT_FOR: Duration = Duration::from_secs(8 * 24 * 60 * 60);

pub(crate) struct Cache {
    directory: PathBuf,
    /// False for tasks that must find out whether the store's own files are intact.
    trusts_earlier_copies: bool,
    /// The copies that this process has written or checked.
    checked: Mutex<BTreeSet<Id>>,
}

impl Cache {
    pub(crate) fn new(directory: PathBuf, trusts_earlier_copies: bool) -> Self {
        Self { directory, trusts_earlier_copies, checked: Mutex::default() }
    }

    pub(crate) fn read(&self, kind: FileType, id: &Id) -> Option<Bytes> {
        if !self.trusts_earlier_copies && !self.checked().contains(id) {
            return None;
        }
        let path = self.path(kind, id);
        let content = fs::read(&path).ok().filter(|content| id_of(content) == *id)?;
        if kind == FileType::Pack {
            let _ = File::open(&path).and_then(|file| file.set_modified(SystemTime::now()));
        }
        self.checked().insert(*id);
        Some(content.into())
    }

    /// Reads from a pack that this process has read or written whole.
    pub(crate) fn read_part(&self, id: &Id, offset: u32, length: u32) -> Option<Bytes> {
        self.checked().get(id)?;
        let mut part = vec![0; usize::try_from(length).ok()?];
        File::open(self.path(FileType::Pack, id)).ok()?.read_exact_at(&mut part, offset.into()).ok()?;
        Some(part.into())
    }

    /// Returns false if the disk doesn't take the file.
    pub(crate) fn write(&self, kind: FileType, id: &Id, content: &[u8]) -> bool {
        let write = || -> io::Result<()> {
            let directory = self.directory.join(kind.dirname());
            DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
            let mut file = tempfile::NamedTempFile::new_in(directory)?;
            file.write_all(content)?;
            file.persist(self.path(kind, id))?;
            Ok(())
        };
        let is_written = write().is_ok();
        if is_written {
            self.checked().insert(*id);
        }
        is_written
    }

    pub(crate) fn remove(&self, kind: FileType, id: &Id) {
        let _ = fs::remove_file(self.path(kind, id));
    }

    /// Removes the copies of files that the store doesn't list with the same size, and old packs.
    pub(crate) fn retain(&self, kind: FileType, listed: &[(Id, u32)]) {
        let listed: BTreeSet<(Id, u64)> = listed.iter().map(|(id, size)| (*id, u64::from(*size))).collect();
        for entry in fs::read_dir(self.directory.join(kind.dirname())).into_iter().flatten().flatten() {
            let Ok(metadata) = entry.metadata() else { continue };
            let is_old =
                metadata.modified().is_ok_and(|at| at.elapsed().is_ok_and(|age| age > PACKS_KEPT_FOR));
            let is_kept = match entry.file_name().to_string_lossy().parse() {
                Ok(id) => listed.contains(&(id, metadata.len())) && !(kind == FileType::Pack && is_old),
                // Another process may be writing it.
                Err(_) => !is_old,
            };
            if !is_kept {
                let _ = fs::remove_file(entry.path());
            }
        }
    }

    fn path(&self, kind: FileType, id: &Id) -> PathBuf {
        self.directory.join(kind.dirname()).join(id.to_hex().as_str())
    }

    fn checked(&self) -> MutexGuard<'_, BTreeSet<Id>> {
        self.checked.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
