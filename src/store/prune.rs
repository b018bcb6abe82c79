//! Repairs the index and frees the space of forgotten snapshots.
//!
//! Nothing is repaired or deleted while a snapshot lacks data: the rest of a damaged pack may be the last copy of some files.

use std::io;
use std::time::Duration;

use mill_drivers_storage::store::{Damage, StoreError, summarize};
use rustic_core::jiff::Span;
use rustic_core::repofile::KeyId;
use rustic_core::{FileType, PruneOptions, RusticResult};

use crate::backend::{marker, path};
use crate::files::Files as _;
use crate::index::Survey;
use crate::repository::Store;
use crate::snapshots::{self, removal_error};

/// A path that no repository has.
const PROBE: &str = "index/probe";

/// Fails if files can't be deleted. A prune would then only add files.
pub(crate) fn check_removal(store: &Store) -> Result<(), StoreError> {
    store.backend.files.remove(PROBE).map_err(removal_error)
}

pub(crate) fn run(store: &Store, grace: Duration) -> RusticResult<()> {
    let grace = Span::try_from(grace).map_err(|error| store.backend.fatal(io::Error::other(error)))?;
    let options = PruneOptions::default().keep_pack(grace).keep_delete(grace);
    store.repair_config()?;
    // This fetches them in parallel, and names a damaged one.
    snapshots::read_all(store)?;
    let mut survey = Survey::take(store)?;
    survey.adopt_unindexed(store)?;
    let mut plan = store.repository.prune_plan(&options).map_err(|error| {
        summarize(store.backend.damage().iter()).map_or(error, |damage| {
            store.backend.fatal(io::Error::other(format!("some backups are incomplete: {damage}")))
        })
    })?;
    if repair(store, survey).map_err(|error| store.backend.fatal(error))? {
        Survey::take(store)?;
        plan = store.repository.prune_plan(&options)?;
    }
    remove_damaged_keys(store)?;
    store.repository.prune(&options, plan)
}

/// Makes the stored index the one that the library has seen. Returns false if it was that already.
fn repair(store: &Store, survey: Survey) -> io::Result<bool> {
    let backend = &store.backend;
    let mut obsolete: Vec<String> = survey.damaged_files.iter().map(|id| path(FileType::Index, id)).collect();
    let mut kept = vec![];
    let mut is_changed = false;
    for (id, content) in survey.view {
        let Some(content) = content else { continue };
        kept.push(path(FileType::Index, &backend.put(FileType::Index, &content)?));
        obsolete.push(path(FileType::Index, &id));
        is_changed = true;
    }
    obsolete.retain(|path| !kept.contains(path));
    for pack in &survey.damaged_packs {
        obsolete.extend([path(FileType::Pack, &pack.id), marker(&pack.id)]);
    }
    obsolete.iter().try_for_each(|path| backend.files.remove(path))?;
    Ok(is_changed || !obsolete.is_empty())
}

/// Keeps them if no key is intact, because a person may be able to repair one.
fn remove_damaged_keys(store: &Store) -> RusticResult<()> {
    // Listing the keys notes the damaged ones.
    if store.repository.list::<KeyId>()?.next().is_none() {
        return Ok(());
    }
    for damage in store.backend.damage() {
        if let Damage::Corrupt { path } = damage
            && path.starts_with(FileType::Key.dirname())
        {
            store.backend.files.remove(&path).map_err(|error| store.backend.fatal(error))?;
        }
    }
    Ok(())
}
