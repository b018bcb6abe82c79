//! Saves directories as snapshots.
//!
//! # Why
//! A snapshot is written only after a fresh look at the store has found all of its data. A pack may have been lost, or marked by a
//! prune, while the backup ran. The library also takes an unchanged directory from the parent without checking that its tree exists.

use std::io;
use std::sync::Arc;

use mill_drivers_storage::store::SaveSource;
use mill_drivers_volumes::is_snapshot_intact;
use mill_model::backup::Snapshot;
use rustic_core::repofile::{SnapshotFile, SnapshotId};
use rustic_core::{BackupOptions, IndexedIdsStatus, Repository, RusticResult};

use crate::index::{Survey, is_complete};
use crate::nodes::Source;
use crate::repository::Store;
use crate::snapshots;
use crate::sparse::{self, SparseFiles};

pub(crate) fn run(
    store: &Store,
    label: &snapshots::Label,
    sources: &[SaveSource],
) -> RusticResult<Vec<Snapshot>> {
    Survey::take(store)?;
    let mut files = attempt(store, label, sources)?;
    if files.is_none() {
        // This reads all files, but sends only what the store lacks.
        let without_parents: Vec<SaveSource> =
            sources.iter().map(|source| SaveSource { parent: None, ..source.clone() }).collect();
        files = attempt(store, label, &without_parents)?;
    }
    let lost = || store.backend.fatal(io::Error::other("the store has lost data that was just sent to it"));
    let files = files.ok_or_else(lost)?;
    check_devices(sources).map_err(|error| store.backend.fatal(error))?;

    let mut saved = vec![];
    for mut file in files {
        file.id = SnapshotId::default();
        file.id = store.write(&file)?.into();
        saved.extend(snapshots::describe(&file));
    }
    store.require_config()?;
    Ok(saved)
}

/// Fails if a device-mapper snapshot has overflowed. Its directories may have looked empty since.
fn check_devices(sources: &[SaveSource]) -> io::Result<()> {
    for device in sources.iter().filter_map(|source| source.device.as_ref()) {
        if !is_snapshot_intact(&device.origin)? {
            return Err(io::Error::other("the volume's snapshot has become invalid"));
        }
    }
    Ok(())
}

/// Sends the data and returns the snapshot files. `None` if the store lacks some of their data afterwards.
fn attempt(
    store: &Store,
    label: &snapshots::Label,
    sources: &[SaveSource],
) -> RusticResult<Option<Vec<SnapshotFile>>> {
    let known = store.reopen()?.to_indexed_ids()?;
    let mut drafts = vec![];
    for source in sources {
        drafts.push(archive(store, &known, source, snapshots::draft(label, &source.subject))?);
    }
    drop(known);
    Survey::take(store)?;
    let indexed = store.reopen()?.to_indexed()?;
    let mut files = vec![];
    for (mut file, sparse_files) in drafts {
        if !is_complete(store, &indexed, file.tree)? {
            return Ok(None);
        }
        sparse::join(store, &indexed, &mut file, &sparse_files)?;
        files.push(file);
    }
    Ok(Some(files))
}

fn archive(
    store: &Store,
    known: &Repository<IndexedIdsStatus>,
    SaveSource { directory, subject, parent, change_times, left_out, device }: &SaveSource,
    draft: SnapshotFile,
) -> RusticResult<(SnapshotFile, SparseFiles)> {
    let mut options = BackupOptions::default();
    options.parent_opts.parents = parent.iter().cloned().collect();
    options.parent_opts.force = parent.is_none();
    let source = Source {
        directory: directory.clone(),
        name: snapshots::path_of(subject),
        change_times: change_times.clone(),
        left_out: left_out.clone(),
        taken_at: device.as_ref().map(|device| device.taken_at),
        sparse_files: SparseFiles::default(),
        watch: Arc::clone(&store.backend.watch),
    };
    let file = known.archive(&options, &source, draft, std::slice::from_ref(&source.name))?;
    match store.backend.watch.failure.get() {
        Some(reason) => Err(store.backend.fatal(io::Error::other(reason.clone()))),
        None => Ok((file, source.sparse_files)),
    }
}
