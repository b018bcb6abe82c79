//! Presents the store to `rustic_core`: in restic's layout, through the cache, and with the index that Mill has chosen.
//!
//! Mill keeps two things beside restic's files, which restic ignores: a copy of the config, and an empty file in `damaged/` for
//! each pack whose content doesn't match its name. So every node stops relying on such a pack, also if it can't be deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use mill_drivers_storage::store::Damage;
use rustic_core::{BytesList, ErrorKind, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend};

use crate::Watch;
use crate::cache::Cache;
use crate::files::{Files as _, RetryingFiles, unless_gone};
use crate::format::id_of;

pub(crate) const CONFIG: &str = "config";
pub(crate) const CONFIG_COPY: &str = "config.copy";
pub(crate) const DAMAGED_PACKS: &str = "damaged";

/// The index files that the library sees. Those with a content exist only in this process.
pub(crate) type IndexView = BTreeMap<Id, Option<Bytes>>;

pub(crate) struct Backend {
    pub(crate) files: RetryingFiles,
    pub(crate) watch: Arc<Watch>,
    cache: Cache,
    /// True if the task's progress is the snapshot files that it fetches.
    counts_snapshots: bool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    config: Option<Bytes>,
    index: IndexView,
    /// The index files that a survey has read. A prune may remove them from the store and the cache before the library loads them.
    surveyed: BTreeMap<Id, Bytes>,
    damage: BTreeSet<Damage>,
    /// Files that were listed, but had been removed when they were read.
    vanished: BTreeSet<Id>,
    /// Tree packs that are read in parts, because they are damaged or the cache doesn't take them.
    uncached: BTreeSet<Id>,
    spans: Vec<Arc<Span>>,
}

/// A part of a pack with several blobs.
struct Span {
    pack: Id,
    offset: u32,
    content: Bytes,
}

/// Serves reads within a span from memory, until it is dropped.
pub(crate) struct PrefetchGuard<'a>(&'a Backend, Arc<Span>);

impl Drop for PrefetchGuard<'_> {
    fn drop(&mut self) {
        self.0.state().spans.retain(|span| !Arc::ptr_eq(span, &self.1));
    }
}

impl Backend {
    pub(crate) fn new(files: RetryingFiles, cache: Cache, counts_snapshots: bool) -> Self {
        Self { watch: Arc::clone(&files.watch), files, cache, counts_snapshots, state: Mutex::default() }
    }

    pub(crate) fn use_config(&self, config: Bytes) {
        self.state().config = Some(config);
    }

    pub(crate) fn use_index(&self, index: IndexView) {
        self.state().index = index;
    }

    /// Forgets the index of an earlier survey.
    pub(crate) fn reset_index(&self) {
        let mut state = self.state();
        state.index.clear();
        state.surveyed.clear();
    }

    pub(crate) fn note(&self, damage: Damage) {
        self.state().damage.insert(damage);
    }

    pub(crate) fn damage(&self) -> Vec<Damage> {
        self.state().damage.iter().cloned().collect()
    }

    pub(crate) fn has_vanished(&self, id: &Id) -> bool {
        self.state().vanished.contains(id)
    }

    /// Lists the files that are really in the store.
    pub(crate) fn stored(&self, kind: FileType) -> io::Result<Vec<(Id, u32)>> {
        let all = self.files.list(kind.dirname())?.into_iter();
        let all: Vec<(Id, u32)> = all
            .filter_map(|(name, bytes)| Some((name.parse().ok()?, u32::try_from(bytes).unwrap_or(u32::MAX))))
            .collect();
        self.cache.retain(kind, &all);
        Ok(all)
    }

    pub(crate) fn damaged_packs(&self) -> io::Result<BTreeSet<Id>> {
        Ok(self.files.list(DAMAGED_PACKS)?.iter().filter_map(|(name, _)| name.parse().ok()).collect())
    }

    /// Reads a whole file from the store and checks it. `None` if it is gone or damaged.
    pub(crate) fn fetch(&self, kind: FileType, id: &Id) -> io::Result<Option<Bytes>> {
        let path = path(kind, id);
        // A proxy may have garbled the first answer.
        for _ in 0..2 {
            let Some(content) = unless_gone(self.files.read(&path, None))? else {
                self.state().vanished.insert(*id);
                return Ok(None);
            };
            if id_of(&content) == *id {
                return Ok(Some(content));
            }
        }
        self.cache.remove(kind, id);
        // A restore may have no right to write, and can still use other packs.
        let marked =
            if kind == FileType::Pack { self.files.write(&marker(id), Bytes::new()) } else { Ok(()) };
        self.note(match marked {
            Ok(()) => Damage::Corrupt { path },
            Err(error) => Damage::Unmarked { path, reason: error.to_string() },
        });
        Ok(None)
    }

    /// Writes a file under its hash, and returns that.
    pub(crate) fn put(&self, kind: FileType, content: &Bytes) -> io::Result<Id> {
        let id = id_of(content);
        self.files.write(&path(kind, &id), content.clone())?;
        self.cache.write(kind, &id, content);
        Ok(id)
    }

    pub(crate) fn prefetch(&self, pack: Id, range: Range<u32>) -> io::Result<PrefetchGuard<'_>> {
        let content = self.read_range(&pack, range.start, range.end - range.start)?;
        let span = Arc::new(Span { pack, offset: range.start, content });
        self.state().spans.push(Arc::clone(&span));
        Ok(PrefetchGuard(self, span))
    }

    pub(crate) fn read_range(&self, pack: &Id, offset: u32, length: u32) -> io::Result<Bytes> {
        let path = path(FileType::Pack, pack);
        let start = u64::from(offset);
        let part = self.files.read(&path, Some(start..start + u64::from(length)))?;
        if part.len() as u64 == u64::from(length) {
            Ok(part)
        } else {
            Err(io::Error::other(format!("the store's {path} is too short")))
        }
    }

    fn fetch_and_cache(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        let content = self.fetch(kind, id).map_err(|error| self.fatal(error))?;
        let content = content
            .ok_or_else(|| failure(io::Error::other(format!("{} is missing or damaged", path(kind, id)))))?;
        if matches!(kind, FileType::Snapshot | FileType::Index) {
            self.cache.write(kind, id, &content);
        }
        if kind == FileType::Snapshot && self.counts_snapshots {
            self.watch.advance(content.len() as u64);
        }
        Ok(content)
    }

    /// Reads a tree from the cached copy of its pack. `None` if there can't be one.
    fn read_tree(&self, pack: &Id, offset: u32, length: u32) -> io::Result<Option<Bytes>> {
        let cached = self.cache.read_part(pack, offset, length);
        if cached.is_some() || self.state().uncached.contains(pack) {
            return Ok(cached);
        }
        let is_cached = self.cache.read(FileType::Pack, pack).is_some()
            || self
                .fetch(FileType::Pack, pack)?
                .is_some_and(|it| self.cache.write(FileType::Pack, pack, &it));
        if !is_cached {
            self.state().uncached.insert(*pack);
        }
        Ok(self.cache.read_part(pack, offset, length))
    }

    fn read_prefetched(&self, pack: &Id, offset: u32, length: u32) -> Option<Bytes> {
        self.state().spans.iter().filter(|span| span.pack == *pack).find_map(|span| {
            let start = usize::try_from(offset.checked_sub(span.offset)?).ok()?;
            let end = start + usize::try_from(length).ok()?;
            (end <= span.content.len()).then(|| span.content.slice(start..end))
        })
    }

    /// Fails the whole task, because the library ignores some errors.
    pub(crate) fn fatal(&self, error: io::Error) -> Box<RusticError> {
        failure(self.watch.fail(error))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(crate) fn failure(error: io::Error) -> Box<RusticError> {
    RusticError::with_source(ErrorKind::InputOutput, "A file can't be used.", error)
}

pub(crate) fn path(kind: FileType, id: &Id) -> String {
    let name = id.to_hex();
    match kind {
        FileType::Config => CONFIG.to_owned(),
        FileType::Pack => format!("data/{:.2}/{}", name.as_str(), name.as_str()),
        _ => format!("{}/{}", kind.dirname(), name.as_str()),
    }
}

pub(crate) fn marker(pack: &Id) -> String {
    format!("{DAMAGED_PACKS}/{}", pack.to_hex().as_str())
}

impl ReadBackend for Backend {
    fn location(&self) -> String {
        "the store".to_owned()
    }

    fn list_with_size(&self, kind: FileType) -> RusticResult<Vec<(Id, u32)>> {
        let list = || match kind {
            FileType::Config => Ok(self.state().config.iter().map(|_| (Id::default(), 0)).collect()),
            FileType::Index => Ok(self.state().index.keys().map(|id| (*id, 0)).collect()),
            // The library gives up at a damaged key, although another may fit.
            FileType::Key => {
                let mut intact = vec![];
                for (id, size) in self.stored(kind)? {
                    intact.extend(self.fetch(kind, &id)?.map(|_| (id, size)));
                }
                Ok(intact)
            }
            FileType::Snapshot | FileType::Pack => self.stored(kind),
        };
        list().map_err(|error| self.fatal(error))
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        let own = match kind {
            FileType::Config => self.state().config.clone(),
            FileType::Index => {
                let state = self.state();
                state.index.get(id).and_then(Option::as_ref).or(state.surveyed.get(id)).cloned()
            }
            _ => None,
        };
        self.watch.advance(0);
        if let Some(content) = own {
            return Ok(content);
        }
        let content = self.cache.read(kind, id).map_or_else(|| self.fetch_and_cache(kind, id), Ok)?;
        if kind == FileType::Index {
            self.state().surveyed.insert(*id, content.clone());
        }
        Ok(content)
    }

    fn read_partial(
        &self,
        _: FileType,
        id: &Id,
        is_tree: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        self.watch.advance(0);
        let read = || {
            let near = if is_tree {
                self.read_tree(id, offset, length)?
            } else {
                self.read_prefetched(id, offset, length)
            };
            near.map_or_else(|| self.read_range(id, offset, length), Ok)
        };
        read().map_err(|error| self.fatal(error))
    }

    fn warmup_path(&self, kind: FileType, id: &Id) -> String {
        path(kind, id)
    }
}

impl WriteBackend for Backend {
    fn create(&self) -> RusticResult<()> {
        self.files.create().map_err(|error| self.fatal(error))
    }

    fn write_bytes(
        &self,
        kind: FileType,
        id: &Id,
        is_cacheable: bool,
        content: BytesList,
    ) -> RusticResult<()> {
        // `save` writes the snapshot once it has checked its data.
        if kind == FileType::Snapshot {
            return Ok(());
        }
        let content = Bytes::from(content.into_vec().concat());
        self.files.write(&path(kind, id), content.clone()).map_err(|error| self.fatal(error))?;
        match kind {
            FileType::Config => self.use_config(content),
            FileType::Index => _ = self.cache.write(kind, id, &content),
            FileType::Pack if is_cacheable => _ = self.cache.write(kind, id, &content),
            _ => {}
        }
        Ok(())
    }

    fn remove(&self, kind: FileType, id: &Id, _: bool) -> RusticResult<()> {
        self.files.remove(&path(kind, id)).map_err(|error| self.fatal(error))
    }
}
