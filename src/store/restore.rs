//! Reads a snapshot into a directory, or into nothing to verify it.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use bytes::Bytes as Blob;
use mill_drivers_storage::store::summarize;
use mill_drivers_storage::tree::{Entry, Kind, Ownership, PAGE_BYTES, TreeWriter};
use mill_model::Bytes;
use mill_model::text::space;
use pariter::IteratorExt as _;
use rustic_core::repofile::{BlobType, Node, SnapshotFile};
use rustic_core::{DataId, FileType, Id, LsOptions, RusticError, RusticResult};

use crate::format::id_of;
use crate::index::{IndexedRepository, Survey, is_complete};
use crate::nodes::Links;
use crate::repository::Store;
use crate::sparse::ZERO_BLOB_BYTES;

/// Requests at a time. Each takes a round trip.
const FETCHES: usize = 16;

/// Bytes that one request fetches for small blobs, and that they may unpack to. Each request's result waits in memory.
const BATCH_BYTES: u32 = 2 << 20;

/// Bytes between two blobs that are fetched with them, which is quicker than another request.
const GAP_BYTES_MAX: u32 = 64 << 10;

/// Steps of a batch, so that one of empty files is bounded too.
const BATCH_STEPS: usize = 1024;

static ZERO_BLOB: LazyLock<DataId> =
    LazyLock::new(|| id_of(&vec![0; usize::try_from(ZERO_BLOB_BYTES).unwrap_or_default()]).into());

/// A step of a restore. Its blob is named first, and fetched later.
enum Step<B> {
    Create(Entry),
    Append(B),
    SkipZeros,
}

/// Steps whose blobs lie close together in one pack.
#[derive(Default)]
struct Batch {
    steps: Vec<Step<DataId>>,
    span: Option<(Id, Range<u32>)>,
    plain_bytes: u32,
}

/// Applies steps to a directory, and counts the space that they take.
struct Output {
    writer: Option<TreeWriter>,
    offset: u64,
    used_bytes: u64,
}

/// Returns the size of the files without their holes.
pub(crate) fn run(
    store: &Store,
    id: &str,
    directory: Option<&Path>,
    size: Option<Bytes>,
) -> RusticResult<Bytes> {
    let fatal = |error| store.backend.fatal(error);
    let file = store.repository.get_snapshot_from_str(id, |_| true);
    let file = file.map_err(|_| incomplete(store, "the store doesn't have the backup"))?;
    let indexed = index_for(store, &file)?;
    let root =
        indexed.node_from_snapshot_and_path(&file, file.paths.iter().next().map_or("", String::as_str))?;
    let nodes =
        std::iter::once(Ok((PathBuf::new(), root.clone()))).chain(indexed.ls(&root, &LsOptions::default())?);
    let mut links = Links::default();
    let mut steps = nodes
        .flat_map(|node| match node {
            Ok((path, node)) => steps(&mut links, &path, &node).map(Ok).collect(),
            Err(error) => vec![Err(error)],
        })
        .peekable();
    let batches = std::iter::from_fn(|| {
        let mut batch = Batch::default();
        while let Some(Ok(step)) =
            steps.next_if(|step| step.as_ref().is_ok_and(|step| batch.admits(&indexed, step)))
        {
            batch.steps.push(step);
        }
        if batch.steps.is_empty() { steps.next()?.err().map(Err) } else { Some(Ok(batch)) }
    });
    let writer = directory.map(|directory| TreeWriter::for_volume(directory, size, Ownership::Exact));
    let mut output = Output { writer: writer.transpose().map_err(fatal)?, offset: 0, used_bytes: 0 };
    let fetch = |batch: RusticResult<Batch>| batch?.fetch(store, &indexed);
    std::thread::scope(|scope| {
        batches.parallel_map_scoped_custom(scope, |options| options.threads(FETCHES), fetch).try_for_each(
            |steps| {
                steps?
                    .iter()
                    .try_for_each(|step| output.apply(step).map(|bytes| store.backend.watch.advance(bytes)))
                    .map_err(fatal)
            },
        )
    })?;
    output.finish(size).map_err(fatal)
}

/// Returns an index with all of a snapshot's blobs.
fn index_for(store: &Store, file: &SnapshotFile) -> RusticResult<IndexedRepository> {
    Survey::take(store)?;
    let indexed = store.reopen()?.to_indexed()?;
    if is_complete(store, &indexed, file.tree)? {
        return Ok(indexed);
    }
    drop(indexed);
    // The check may have found a damaged pack.
    Survey::take(store)?.add_last_resorts(store)?;
    let indexed = store.reopen()?.to_indexed()?;
    if is_complete(store, &indexed, file.tree)? {
        return Ok(indexed);
    }
    Err(incomplete(store, "the store lacks data of this backup"))
}

fn incomplete(store: &Store, problem: &str) -> Box<RusticError> {
    let damage = summarize(store.backend.damage().iter()).map(|damage| format!(": {damage}"));
    store.backend.fatal(io::Error::other(format!("{problem}{}", damage.unwrap_or_default())))
}

fn steps(links: &mut Links, path: &Path, node: &Node) -> impl Iterator<Item = Step<DataId>> {
    let entry = links.entry(path, node);
    let has_content = entry.as_ref().is_some_and(|entry| matches!(entry.kind, Kind::File { .. }));
    let blobs = node.content.iter().flatten().filter(move |_| has_content);
    let blobs = blobs.map(|id| if *id == *ZERO_BLOB { Step::SkipZeros } else { Step::Append(*id) });
    entry.map(Step::Create).into_iter().chain(blobs)
}

impl Batch {
    /// Returns true if the step can join this batch, and then makes room for it. An empty batch takes any step.
    fn admits(&mut self, indexed: &IndexedRepository, step: &Step<DataId>) -> bool {
        if self.steps.len() >= BATCH_STEPS {
            return false;
        }
        let Step::Append(id) = step else { return true };
        // Fetching it reports the error.
        let Ok(entry) = indexed.get_index_entry(id) else { return true };
        let blob = entry.location.offset..entry.location.offset + entry.location.length;
        let plain_bytes = self.plain_bytes.saturating_add(entry.data_length());
        let range = match &self.span {
            None => blob,
            Some((pack, range)) => {
                let joined = range.start.min(blob.start)..range.end.max(blob.end);
                let length = joined.end - joined.start;
                let gap =
                    length.saturating_sub(range.end - range.start).saturating_sub(entry.location.length);
                if *pack != *entry.pack || gap > GAP_BYTES_MAX || length.max(plain_bytes) > BATCH_BYTES {
                    return false;
                }
                joined
            }
        };
        self.span = Some((*entry.pack, range));
        self.plain_bytes = plain_bytes;
        true
    }

    fn fetch(self, store: &Store, indexed: &IndexedRepository) -> RusticResult<Vec<Step<Blob>>> {
        let fatal = |error| store.backend.fatal(error);
        let pack = self.span.as_ref().map(|(pack, _)| *pack);
        let prefetched = self.span.map(|(pack, range)| store.backend.prefetch(pack, range));
        let _prefetched = prefetched.transpose().map_err(fatal)?;
        let read = |step| {
            Ok(match step {
                Step::Create(entry) => Step::Create(entry),
                Step::SkipZeros => Step::SkipZeros,
                Step::Append::<DataId>(id) => {
                    Step::Append(indexed.cat_blob(BlobType::Data, id.to_hex().as_str())?)
                }
            })
        };
        let steps: RusticResult<Vec<Step<Blob>>> = self.steps.into_iter().map(read).collect();
        // Checking the pack marks it as damaged, so that the next backup sends its data again.
        if let (Err(_), Some(pack)) = (&steps, pack)
            && store.backend.watch.failure.get().is_none()
            && store.backend.fetch(FileType::Pack, &pack).map_err(fatal)?.is_none()
        {
            return Err(incomplete(store, "data of this backup can't be read"));
        }
        steps
    }
}

impl Output {
    /// Returns the bytes of files that the step has.
    fn apply(&mut self, step: &Step<Blob>) -> io::Result<u64> {
        let start = self.offset;
        match step {
            Step::Create(entry) => {
                self.offset = 0;
                self.writer.as_mut().map_or(Ok(()), |writer| writer.create(entry))?;
                return Ok(0);
            }
            Step::SkipZeros => self.offset += ZERO_BLOB_BYTES,
            Step::Append(blob) => {
                self.offset += blob.len() as u64;
                let pages = blob.chunks(PAGE_BYTES).filter(|page| page.iter().any(|byte| *byte != 0));
                self.used_bytes += pages.map(|page| page.len() as u64).sum::<u64>();
                self.writer.as_mut().map_or(Ok(()), |writer| writer.write(start, blob, true))?;
            }
        }
        Ok(self.offset - start)
    }

    fn finish(self, size: Option<Bytes>) -> io::Result<Bytes> {
        if let Some(size) = size.filter(|size| self.used_bytes > size.0) {
            let used = space(self.used_bytes);
            return Err(io::Error::other(format!(
                "its {used} of data don't fit into the volume's size of {size}"
            )));
        }
        self.writer.map_or(Ok(()), |mut writer| writer.finish().and_then(|()| writer.sync()))?;
        Ok(Bytes(self.used_bytes))
    }
}
