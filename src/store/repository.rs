//! The tasks, on a repository.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes as Blob;
use mill_drivers::store::{Label, Snapshot, StoreAnswer, StoreError, StoreRequest, StoreTask};
use mill_drivers::tree::{Entry, Kind, Ownership, TreeWriter};
use mill_model::{Bytes, Timestamp, Timings};
use pariter::IteratorExt as _;
use rustic_core::repofile::{BlobType, KeyId, SnapshotFile, SnapshotId};
use rustic_core::{
    BackupOptions, BlobId, ConfigOptions, Credentials, KeyOptions, LsOptions, OpenStatus, PruneOptions,
    Repository, RepositoryBackends, RepositoryOptions, RusticError, RusticResult,
};

use crate::Watch;
use crate::backend::{Backend, Files, failure};
use crate::nodes::{Links, Source};

/// The tag of Mill's snapshots. Others in the repository are left alone.
const TAG: &str = "mill";

/// The tag with a volume's size in bytes begins so.
const SIZE_TAG: &str = "size=";

/// The path of the cluster's state. No project has a dot in its name.
const STATE_PATH: &str = "/cluster.state";

/// Blobs that a restore fetches at a time. Each small file is one, and each takes a round trip.
const FETCHES: usize = 16;

type Open = Repository<OpenStatus>;

pub(crate) fn run(
    files: Box<dyn Files>,
    request: StoreRequest,
    watch: &Arc<Watch>,
    timings: &Timings,
) -> Result<StoreAnswer, StoreError> {
    let StoreRequest { access, task } = request;
    let explain = |error: Box<RusticError>| match watch.failure.get() {
        _ if error.is_incorrect_password() => StoreError::Passphrase,
        Some(reason) => StoreError::failed(reason),
        None => StoreError::failed(error.display_log().split_whitespace().collect::<Vec<_>>().join(" ")),
    };
    let backend = Arc::new(Backend { files, watch: Arc::clone(watch), retries: timings.store_retries });
    let options = RepositoryOptions::default().no_cache(true);
    let closed = Repository::new(&options, &RepositoryBackends::new(backend, None)).map_err(explain)?;
    let is_new = closed.config_id().map_err(explain)?.is_none();
    if is_new && !matches!(task, StoreTask::Open { may_create: true, .. }) {
        return Err(StoreError::Missing { location: access.location });
    }
    let credentials = match &task {
        StoreTask::Open { passphrase, .. } => Credentials::password(passphrase),
        _ => Credentials::Masterkey(
            serde_json::from_str(&access.key)
                .map_err(|_| StoreError::failed("the store's key is damaged"))?,
        ),
    };
    if is_new && closed.list::<KeyId>().map_err(explain)?.next().is_some() {
        return Err(StoreError::failed("the place has the keys of a repository, but not its file `config`"));
    }
    let repository = match is_new {
        true => closed.init(&credentials, &KeyOptions::default(), &ConfigOptions::default()),
        false => closed.open(&credentials),
    };
    let repository = repository.map_err(explain)?;
    let key = serde_json::to_string(&repository.key()).map_err(StoreError::failed)?;
    let snapshots = match task {
        StoreTask::Open { .. } => return Ok(StoreAnswer { key, is_new, snapshots: vec![] }),
        StoreTask::List => {
            list(&repository).map(|all| all.into_iter().map(|(_, snapshot)| snapshot).collect())
        }
        StoreTask::Save { directory, label, keep } => save(repository, (directory, &label), keep, watch),
        StoreTask::Restore { id, directory, size } => {
            let writer =
                directory.map(|directory| TreeWriter::for_volume(&directory, size, Ownership::Exact));
            restore(repository, &id, writer.transpose().map_err(StoreError::failed)?, watch).map(|()| vec![])
        }
        StoreTask::Prune => {
            let options = PruneOptions::default();
            repository.prune_plan(&options).and_then(|plan| repository.prune(&options, plan)).map(|()| vec![])
        }
    };
    Ok(StoreAnswer { snapshots: snapshots.map_err(explain)?, ..StoreAnswer::default() })
}

/// Another node may forget a snapshot between the listing and the reading, so that is tried twice.
fn list(repository: &Open) -> RusticResult<Vec<(SnapshotId, Snapshot)>> {
    let mut all = repository.get_all_snapshots().or_else(|_| repository.get_all_snapshots())?;
    all.sort_by_key(|file| file.time.timestamp());
    Ok(all.iter().filter_map(|file| Some((file.id, describe(file)?))).collect())
}

/// `None` if it isn't Mill's.
fn describe(file: &SnapshotFile) -> Option<Snapshot> {
    let path = file.paths.iter().next().filter(|_| file.tags.contains(TAG))?;
    let volume = if path == STATE_PATH { None } else { Some(path.strip_prefix('/')?.parse().ok()?) };
    let size = file.tags.iter().find_map(|tag| tag.strip_prefix(SIZE_TAG)?.parse().ok()).map(Bytes);
    Some(Snapshot {
        id: file.id.to_hex().to_string(),
        label: Label { series: file.hostname.clone(), volume, size },
        at: Timestamp(file.time.timestamp().as_millisecond().try_into().ok()?),
        bytes: Bytes(file.summary.as_ref().map_or(0, |summary| summary.total_bytes_processed)),
    })
}

fn save(
    repository: Open,
    (directory, label): (PathBuf, &Label),
    keep: u32,
    watch: &Arc<Watch>,
) -> RusticResult<Vec<Snapshot>> {
    let is_same = |snapshot: &Snapshot| {
        (&snapshot.label.series, &snapshot.label.volume) == (&label.series, &label.volume)
    };
    let earlier: Vec<SnapshotId> =
        list(&repository)?.into_iter().filter(|(_, it)| is_same(it)).map(|(id, _)| id).collect();
    let name = PathBuf::from(
        label.volume.as_ref().map_or_else(|| STATE_PATH.to_owned(), |volume| format!("/{volume}")),
    );
    let mut file = SnapshotFile { hostname: label.series.clone(), ..SnapshotFile::default() };
    file.tags.add(TAG.to_owned());
    label.size.into_iter().for_each(|size| file.tags.add(format!("{SIZE_TAG}{}", size.0)));
    let mut options = BackupOptions::default();
    options.parent_opts.parents = earlier.last().map(|id| id.to_hex().to_string()).into_iter().collect();
    options.parent_opts.force = earlier.is_empty();
    let (repository, source) =
        (repository.to_indexed_ids()?, Source { directory, name: name.clone(), watch: Arc::clone(watch) });
    let saved = repository.archive(&options, &source, file, &[name])?;
    // The new one is never among them, whatever the node's clock says.
    let old = (earlier.len() + 1).saturating_sub(usize::try_from(keep.max(1)).unwrap_or(usize::MAX));
    repository.delete_snapshots(earlier.get(..old).unwrap_or_default())?;
    Ok(describe(&saved).into_iter().collect())
}

/// A step of a restore. Its blob is named first, and fetched later.
enum Step<B> {
    Create(Entry),
    Append(B),
}

fn restore(repository: Open, id: &str, mut writer: Option<TreeWriter>, watch: &Watch) -> RusticResult<()> {
    let file = repository.get_snapshot_from_str(id, |_| true)?;
    let repository = repository.to_indexed()?;
    let root =
        repository.node_from_snapshot_and_path(&file, file.paths.iter().next().map_or("", String::as_str))?;
    let nodes = std::iter::once(Ok((PathBuf::new(), root.clone())))
        .chain(repository.ls(&root, &LsOptions::default())?);
    let mut links = Links::default();
    let steps = nodes.flat_map(|node| match node {
        Ok((path, node)) => steps(&mut links, &path, &node).map(Ok).collect(),
        Err(error) => vec![Err(error)],
    });
    let fetch = |step: RusticResult<Step<BlobId>>| -> RusticResult<Step<Blob>> {
        Ok(match step? {
            Step::Create(entry) => Step::Create(entry),
            Step::Append(id) => Step::Append(repository.get_blob_cached(&id, BlobType::Data)?),
        })
    };
    let (mut offset, failed) = (0, |error| failure(watch.fail(error)));
    std::thread::scope(|scope| {
        steps.parallel_map_scoped_custom(scope, |options| options.threads(FETCHES), fetch).try_for_each(
            |step| {
                let written = match step? {
                    Step::Create(entry) => {
                        offset = 0;
                        watch.advance(0);
                        writer.as_mut().map(|writer| writer.create(&entry))
                    }
                    Step::Append(blob) => {
                        let (start, length) = (offset, blob.len() as u64);
                        offset += length;
                        watch.advance(length);
                        writer.as_mut().map(|writer| writer.write(start, &blob, true))
                    }
                };
                written.unwrap_or(Ok(())).map_err(failed)
            },
        )
    })?;
    writer.map_or(Ok(()), |mut writer| writer.finish().and_then(|()| writer.sync())).map_err(failed)
}

fn steps(
    links: &mut Links,
    path: &Path,
    node: &rustic_core::repofile::Node,
) -> impl Iterator<Item = Step<BlobId>> {
    let entry = links.entry(path, node);
    let has_content = entry.as_ref().is_some_and(|entry| matches!(entry.kind, Kind::File { .. }));
    let blobs = node.content.iter().flatten().filter(move |_| has_content);
    entry.map(Step::Create).into_iter().chain(blobs.map(|id| Step::Append(BlobId::from(**id))))
}
