//! Saves sparse files without reading their holes.
//!
//! restic's format has no holes: a file is a list of blobs, and a hole is the same blob of zeros many times. The library can only
//! build that list by reading every byte. So it is given a sparse file as a directory of its data ranges, and afterwards the trees
//! are rewritten with the file in that directory's place.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustic_core::repofile::{IndexFile, Node, SnapshotFile, Tree};
use rustic_core::{DataId, FileType, RusticResult, TreeId};
use rustix::fs::SeekFrom;
use rustix::io::Errno;

use crate::backend::failure;
use crate::format::id_of;
use crate::index::IndexedRepository;
use crate::repository::Store;

/// Size of the blobs into which restic's chunker cuts zeros. Holes are skipped in whole blobs.
pub(crate) const ZERO_BLOB_BYTES: u64 = 512 << 10;

/// Holes of a file from which skipping them pays: the data of such a file is read in each backup, changed or not.
const HOLE_BYTES_MIN: u64 = 64 << 20;

/// Shorter holes are read, so that a fragmented file doesn't become a huge directory.
const SKIPPED_BYTES_MIN: u64 = 4 * ZERO_BLOB_BYTES;

/// The sparse files of a snapshot, by their paths in it.
#[derive(Clone, Default)]
pub(crate) struct SparseFiles(Arc<Mutex<BTreeMap<PathBuf, SparseFile>>>);

struct SparseFile {
    node: Node,
    ranges: Vec<Range<u64>>,
}

impl SparseFiles {
    /// Notes a file whose directory has a blob of zeros, and then these ranges.
    pub(crate) fn insert(&self, path: PathBuf, node: Node, ranges: Vec<Range<u64>>) {
        self.all().insert(path, SparseFile { node, ranges });
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<PathBuf, SparseFile>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the ranges that must be read, the last of which ends the file. `None` if it has too few holes.
pub(crate) fn data_ranges(file: &File, size: u64) -> Option<Vec<Range<u64>>> {
    if size < HOLE_BYTES_MIN {
        return None;
    }
    let mut ranges = vec![];
    let mut start = 0;
    let mut offset = 0;
    while offset < size {
        let Ok(hole) = rustix::fs::seek(file, SeekFrom::Hole(offset)) else { break };
        let data = match rustix::fs::seek(file, SeekFrom::Data(hole)) {
            Ok(data) => data.min(size),
            Err(Errno::NXIO) => size,
            Err(_) => break,
        };
        let skipped = hole.next_multiple_of(ZERO_BLOB_BYTES)..data - data % ZERO_BLOB_BYTES;
        if skipped.end.saturating_sub(skipped.start) >= SKIPPED_BYTES_MIN {
            ranges.push(start..skipped.start);
            start = skipped.end;
        }
        // The file may be written meanwhile.
        offset = data.max(offset + 1);
    }
    ranges.push(start..size);
    let data_bytes: u64 = ranges.iter().map(|range| range.end - range.start).sum();
    (size - data_bytes >= HOLE_BYTES_MIN).then_some(ranges)
}

/// Replaces the directories of ranges by their files, and saves the new trees.
pub(crate) fn join(
    store: &Store,
    indexed: &IndexedRepository,
    snapshot: &mut SnapshotFile,
    files: &SparseFiles,
) -> RusticResult<()> {
    let files = files.all();
    if files.is_empty() {
        return Ok(());
    }
    let mut rewrite = Rewrite { indexed, files: &files, new_trees: BTreeMap::new() };
    snapshot.tree = rewrite.tree(snapshot.tree, Path::new("/"))?;
    if let Some(summary) = &mut snapshot.summary {
        for SparseFile { node, ranges } in files.values() {
            let read: u64 = ranges.iter().map(|range| range.end - range.start).sum();
            summary.total_bytes_processed += node.meta.size - read - ZERO_BLOB_BYTES;
        }
    }
    if rewrite.new_trees.is_empty() {
        return Ok(());
    }
    let trees: Vec<Vec<u8>> = rewrite.new_trees.into_values().collect();
    let (pack, entry) = store.cipher.pack_trees(&trees).map_err(failure)?;
    store.backend.put(FileType::Pack, &pack).map_err(|error| store.backend.fatal(error))?;
    store.write(&IndexFile { packs: vec![entry], ..IndexFile::default() }).map(drop)
}

struct Rewrite<'a> {
    indexed: &'a IndexedRepository,
    files: &'a BTreeMap<PathBuf, SparseFile>,
    new_trees: BTreeMap<TreeId, Vec<u8>>,
}

impl Rewrite<'_> {
    fn tree(&mut self, id: TreeId, directory: &Path) -> RusticResult<TreeId> {
        let mut tree = self.indexed.get_tree(&id)?;
        for node in &mut tree.nodes {
            let Some(subtree) = node.subtree else { continue };
            let path = directory.join(node.name());
            match self.files.range(path.clone()..).next() {
                Some((found, file)) if *found == path => {
                    let content = content(file, &self.indexed.get_tree(&subtree)?).map_err(failure)?;
                    *node = Node { content: Some(content), ..file.node.clone() };
                }
                Some((below, _)) if below.starts_with(&path) => {
                    node.subtree = Some(self.tree(subtree, &path)?);
                }
                _ => {}
            }
        }
        let mut json = serde_json::to_vec(&tree).map_err(|error| failure(error.into()))?;
        json.push(b'\n');
        let id = TreeId::from(id_of(&json));
        if self.indexed.get_index_entry(&id).is_err() {
            self.new_trees.insert(id, json);
        }
        Ok(id)
    }
}

fn content(file: &SparseFile, parts: &Tree) -> io::Result<Vec<DataId>> {
    let parts = parts.nodes.split_first().filter(|(_, parts)| parts.len() == file.ranges.len());
    let (zeros, parts) = parts.ok_or_else(|| io::Error::other("a part of a sparse file wasn't saved"))?;
    let mut blobs = vec![];
    let mut end = 0;
    for (range, part) in file.ranges.iter().zip(parts) {
        for _ in 0..(range.start - end) / ZERO_BLOB_BYTES {
            blobs.extend(zeros.content.iter().flatten());
        }
        blobs.extend(part.content.iter().flatten());
        end = range.end;
    }
    Ok(blobs)
}
