//! Compares the index with the packs that the store really has, and chooses the index that the library sees.
//!
//! The library believes the stored index. A backup would leave out data whose pack is lost, a restore would miss packs that a
//! prune has marked, and one damaged index file would fail everything.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::io;

use bytes::Buf as _;
use mill_drivers_storage::store::Damage;
use pariter::IteratorExt as _;
use rustic_core::jiff::Timestamp;
use rustic_core::repofile::{BlobType, IndexBlob, IndexFile, IndexPack};
use rustic_core::{DataId, FileType, Id, IndexedFullStatus, Repository, RusticResult, TreeId};

use crate::backend::{IndexView, path};
use crate::format::{HEADER_LENGTH_BYTES, id_of};
use crate::repository::{ReadOutcome, Store};

/// Index files that are read at a time. One may take 10 MB.
const INDEX_REQUESTS: usize = 8;

/// Headers of packs that are read at a time.
const HEADER_REQUESTS: usize = 16;

/// Attempts to read all index files while prunes replace them. A prune does that once.
const SURVEYS_MAX: usize = 3;

/// Blobs in an index file that is built here, as in the library's.
const INDEX_BLOBS_MAX: usize = 50_000;

pub(crate) type IndexedRepository = Repository<IndexedFullStatus>;

/// The result of the comparison.
#[derive(Default)]
pub(crate) struct Survey {
    /// The intact index files, without the packs that are missing or damaged.
    pub(crate) view: IndexView,
    pub(crate) damaged_files: Vec<Id>,
    /// Packs that exist but are damaged, with their blobs if the index has them.
    pub(crate) damaged_packs: Vec<IndexPack>,
    /// Packs that a prune has marked for deletion.
    marked: Vec<IndexPack>,
    /// The sizes of the packs that no index file lists: those of running or killed backups, or of a lost index file.
    unindexed: BTreeMap<Id, u32>,
}

impl Survey {
    /// The library then sees only packs that exist, are intact and aren't marked. New snapshots may rely on those.
    pub(crate) fn take(store: &Store) -> RusticResult<Self> {
        for _ in 0..SURVEYS_MAX {
            if let Some(survey) = Self::attempt(store)? {
                store.backend.use_index(survey.view.clone());
                return Ok(survey);
            }
        }
        Err(store.backend.fatal(io::Error::other("the store lists index files that it doesn't have")))
    }

    /// `None` if an index file has vanished. The packs are listed last, so none that an index names can be too new.
    fn attempt(store: &Store) -> RusticResult<Option<Self>> {
        let backend = &store.backend;
        let fatal = |error| backend.fatal(error);
        backend.reset_index();
        let files = backend.stored(FileType::Index).map_err(fatal)?;
        let sizes: BTreeMap<Id, u32> = backend.stored(FileType::Pack).map_err(fatal)?.into_iter().collect();
        let reported = backend.damaged_packs().map_err(fatal)?;
        let mut survey = Self { unindexed: sizes.clone(), ..Self::default() };
        let mut is_outdated = false;
        let ids = files.into_iter().map(|(id, _)| id).collect();
        store.read_each::<IndexFile>(ids, INDEX_REQUESTS, |id, found| {
            match found {
                ReadOutcome::Intact(mut file) => {
                    let is_changed = survey.sort_packs(store, &mut file, &sizes, &reported);
                    survey.view.insert(id, is_changed.then(|| store.encrypt(&file)).transpose()?);
                }
                ReadOutcome::Damaged => survey.damaged_files.push(id),
                ReadOutcome::Vanished => is_outdated = true,
            }
            Ok(())
        })?;
        for (id, _) in survey.unindexed.extract_if(.., |id, _| reported.contains(id)) {
            survey.damaged_packs.push(IndexPack { id: id.into(), ..IndexPack::default() });
        }
        Ok((!is_outdated).then_some(survey))
    }

    /// Removes the missing and damaged packs from an index file. Returns true if it had any.
    fn sort_packs(
        &mut self,
        store: &Store,
        file: &mut IndexFile,
        sizes: &BTreeMap<Id, u32>,
        reported: &BTreeSet<Id>,
    ) -> bool {
        let is_sound =
            |pack: &IndexPack| sizes.get(&pack.id) == Some(&pack.pack_size()) && !reported.contains(&pack.id);
        // A prune marks packs that no index lists without naming their blobs.
        for pack in file.packs.iter().chain(&file.packs_to_delete).filter(|pack| !pack.blobs.is_empty()) {
            self.unindexed.remove(&pack.id);
        }
        let count = file.packs.len() + file.packs_to_delete.len();
        for pack in file.packs.extract_if(.., |pack| !is_sound(pack)) {
            let path = path(FileType::Pack, &pack.id);
            if sizes.contains_key(&pack.id) {
                store.backend.note(Damage::Corrupt { path });
                self.damaged_packs.push(pack);
            } else {
                store.backend.note(Damage::Missing { path });
            }
        }
        file.packs_to_delete.retain(|pack| sizes.contains_key(&pack.id));
        // The size of a pack without blobs is unknown, and another index file may list it as one that is in use.
        let unsound = file.packs_to_delete.extract_if(.., |pack| !pack.blobs.is_empty() && !is_sound(pack));
        self.damaged_packs.extend(unsound);
        self.marked.extend(file.packs_to_delete.iter().cloned());
        file.packs.len() + file.packs_to_delete.len() != count
    }

    /// Adds the packs that no index file lists, by their headers.
    pub(crate) fn adopt_unindexed(&mut self, store: &Store) -> RusticResult<()> {
        let packs = read_headers(store, &self.unindexed)?;
        self.add(store, packs)
    }

    /// Lets the library see every blob that may be readable. Blobs that a better pack has are taken from that.
    pub(crate) fn add_last_resorts(&mut self, store: &Store) -> RusticResult<()> {
        let sound = store.reopen()?.to_indexed()?;
        let mut packs = read_headers(store, &self.unindexed)?;
        packs.append(&mut self.marked);
        packs.append(&mut self.damaged_packs);
        let mut seen = HashSet::new();
        for pack in &mut packs {
            pack.blobs
                .retain(|blob| !has_blob(&sound, blob) && seen.insert((blob.id, blob.tpe == BlobType::Tree)));
        }
        packs.retain(|pack| !pack.blobs.is_empty());
        self.add(store, packs)
    }

    fn add(&mut self, store: &Store, packs: Vec<IndexPack>) -> RusticResult<()> {
        let mut packs = packs.into_iter().peekable();
        while packs.peek().is_some() {
            let mut file = IndexFile::default();
            let mut blobs = 0;
            while let Some(pack) = packs.next_if(|_| blobs < INDEX_BLOBS_MAX) {
                blobs += pack.blobs.len();
                file.packs.push(pack);
            }
            let content = store.encrypt(&file)?;
            self.view.insert(id_of(&content), Some(content));
        }
        store.backend.use_index(self.view.clone());
        Ok(())
    }
}

/// Returns true if the index has all trees and data below a tree, and the trees can be read.
pub(crate) fn is_complete(store: &Store, indexed: &IndexedRepository, root: TreeId) -> RusticResult<bool> {
    let mut open = vec![root];
    while let Some(id) = open.pop() {
        let tree = match indexed.get_tree(&id) {
            Ok(tree) => tree,
            Err(error) if store.backend.watch.failure.get().is_some() => return Err(error),
            Err(_) => return Ok(false),
        };
        for node in tree.nodes {
            if node.content.iter().flatten().any(|blob| indexed.get_index_entry(blob).is_err()) {
                return Ok(false);
            }
            open.extend(node.subtree);
        }
    }
    Ok(true)
}

fn has_blob(indexed: &IndexedRepository, blob: &IndexBlob) -> bool {
    match blob.tpe {
        BlobType::Tree => indexed.get_index_entry(&TreeId::from(*blob.id)).is_ok(),
        BlobType::Data => indexed.get_index_entry(&DataId::from(*blob.id)).is_ok(),
    }
}

/// Leaves out the packs whose headers are damaged.
fn read_headers(store: &Store, sizes: &BTreeMap<Id, u32>) -> RusticResult<Vec<IndexPack>> {
    let read = |(id, size): (&Id, &u32)| -> io::Result<Option<IndexPack>> {
        let Some(end) = size.checked_sub(HEADER_LENGTH_BYTES) else { return Ok(None) };
        let length = store.backend.read_range(id, end, HEADER_LENGTH_BYTES)?.get_u32_le();
        let Some(start) = end.checked_sub(length).filter(|_| length > 0) else { return Ok(None) };
        let blobs = store.cipher.read_header(&store.backend.read_range(id, start, length)?);
        let pack = blobs.map(|blobs| IndexPack {
            id: (*id).into(),
            blobs,
            time: Some(Timestamp::now()),
            size: None,
        });
        Ok(pack.filter(|pack| pack.pack_size() == *size))
    };
    let packs: io::Result<Vec<Option<IndexPack>>> = std::thread::scope(|scope| {
        sizes
            .iter()
            .parallel_map_scoped_custom(scope, |options| options.threads(HEADER_REQUESTS), read)
            .collect()
    });
    Ok(packs.map_err(|error| store.backend.fatal(error))?.into_iter().flatten().collect())
}
