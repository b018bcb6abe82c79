//! Lists and forgets snapshots, and converts between their files and their descriptions.
//!
//! Mill's snapshots have the tag `mill`, and the cluster's series as their host. Others in the repository are left alone.
//!
//! | subject | path | further fields |
//! |---|---|---|
//! | volume | `/PROJECT/VOLUME` | the tags `size=BYTES`, `created=MILLISECONDS`, `with=VOLUME` and `companion` |
//! | anonymous volume | the same | also the tags `service=NAME` and `slot=NUMBER`, and its path in the container as the description |
//! | volume, since 0.5 | the same | also `scheduled`, `keep=NUMBER`, `until=MILLISECONDS`, `secret=SECRET@VERSION`, `uses=VOLUME` and `has=VOLUME` |
//! | cluster state | `/cluster.state` | the digests of its images as the description, one per line |
//! | image | `/cluster.images/PROJECT/NAME` | its digest as the description |
//!
//! The tags `epoch=MILLISECONDS` and `state=MILLISECONDS` give the position of the state that wrote a snapshot.
//!
//! No project has a dot in its name. Version 0.1 ignores the paths that it doesn't know.

use std::io;
use std::path::PathBuf;

use mill_drivers_storage::store::StoreError;
use mill_model::backup::{BackupRecord, SavedVolume, Snapshot, StatePosition, Subject};
use mill_model::names::VolumeName;
use mill_model::volume::ReplicaPath;
use mill_model::{Bytes, Pin, Timestamp, Workload};
use pariter::IteratorExt as _;
use rustic_core::jiff::tz::TimeZone;
use rustic_core::repofile::SnapshotFile;
use rustic_core::{FileType, Id, RusticResult, jiff};

use crate::backend::path;
use crate::files::Files as _;
use crate::repository::{ReadOutcome, Store};

const TAG: &str = "mill";
const SIZE_TAG: &str = "size=";
const CREATED_TAG: &str = "created=";
const WITH_TAG: &str = "with=";
const COMPANION_TAG: &str = "companion";
const SERVICE_TAG: &str = "service=";
const SLOT_TAG: &str = "slot=";
const SCHEDULED_TAG: &str = "scheduled";
const KEEP_TAG: &str = "keep=";
const UNTIL_TAG: &str = "until=";
const SECRET_TAG: &str = "secret=";
const USED_TAG: &str = "uses=";
const UNUSED_TAG: &str = "has=";
const EPOCH_TAG: &str = "epoch=";
const STATE_TAG: &str = "state=";
const STATE_PATH: &str = "/cluster.state";
const IMAGES_PATH: &str = "/cluster.images/";

/// Requests for snapshot files at a time. Each is tiny, so 10,000 take 8 s at 50 ms.
const REQUESTS: usize = 64;

pub(crate) fn list(store: &Store) -> RusticResult<Vec<Snapshot>> {
    let mut all: Vec<Snapshot> = read_all(store)?.iter().filter_map(describe).collect();
    all.sort_by(|one, other| (one.at, &one.id).cmp(&(other.at, &other.id)));
    Ok(all)
}

/// Returns the intact snapshots, also those that aren't Mill's.
pub(crate) fn read_all(store: &Store) -> RusticResult<Vec<SnapshotFile>> {
    let ids = store.backend.stored(FileType::Snapshot).map_err(|error| store.backend.fatal(error))?;
    let mut all = vec![];
    store.read_each::<SnapshotFile>(ids.into_iter().map(|(id, _)| id).collect(), REQUESTS, |id, found| {
        if let ReadOutcome::Intact(file) = found {
            all.push(SnapshotFile { id: id.into(), ..file });
        }
        Ok(())
    })?;
    Ok(all)
}

pub(crate) fn forget(store: &Store, ids: &[String]) -> Result<(), StoreError> {
    let remove = |id: &String| {
        let id: Id = id.parse().map_err(|_| io::ErrorKind::InvalidInput)?;
        store.backend.files.remove(&path(FileType::Snapshot, &id))
    };
    let threads = REQUESTS.min(ids.len()).max(1);
    let removed: io::Result<()> = std::thread::scope(|scope| {
        ids.iter().parallel_map_scoped_custom(scope, |options| options.threads(threads), remove).collect()
    });
    removed.map_err(removal_error)
}

pub(crate) fn removal_error(error: io::Error) -> StoreError {
    match error.kind() {
        io::ErrorKind::PermissionDenied => StoreError::AppendOnly,
        _ => StoreError::failed(error),
    }
}

pub(crate) fn path_of(subject: &Subject) -> PathBuf {
    match subject {
        Subject::State { .. } => STATE_PATH.into(),
        Subject::Volume(volume) => format!("/{}", volume.id).into(),
        Subject::Image { repository, .. } => format!("{IMAGES_PATH}{repository}").into(),
    }
}

/// The facts that all snapshots of one request share.
pub(crate) struct Label {
    pub(crate) series: String,
    pub(crate) at: Timestamp,
    pub(crate) written_by: Option<StatePosition>,
}

/// Returns a snapshot file without its path and its tree, which the library adds.
pub(crate) fn draft(Label { series, at, written_by }: &Label, subject: &Subject) -> SnapshotFile {
    let time = i64::try_from(at.0).ok().and_then(|at| jiff::Timestamp::from_millisecond(at).ok());
    let time = time.unwrap_or(jiff::Timestamp::MAX).to_zoned(TimeZone::UTC);
    let mut file = SnapshotFile { hostname: series.clone(), time, ..SnapshotFile::default() };
    let mut tags = vec![TAG.to_owned()];
    if let Some(StatePosition { epoch, time }) = written_by {
        tags.extend([format!("{EPOCH_TAG}{}", epoch.0), format!("{STATE_TAG}{}", time.0)]);
    }
    match subject {
        Subject::State { images } => {
            file.description = Some(images.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"));
        }
        Subject::Image { digest, .. } => file.description = Some(digest.to_string()),
        Subject::Volume(volume) => {
            tags.extend(volume.size.map(|size| format!("{SIZE_TAG}{}", size.0)));
            tags.extend(volume.created_at.map(|at| format!("{CREATED_TAG}{}", at.0)));
            tags.extend(volume.with.iter().map(|name| format!("{WITH_TAG}{name}")));
            tags.extend(volume.is_companion.then(|| COMPANION_TAG.to_owned()));
            tags.extend(volume.record.iter().flat_map(record_tags));
            if let Some(ReplicaPath { service, slot, path }) = &volume.replica {
                tags.extend([format!("{SERVICE_TAG}{service}"), format!("{SLOT_TAG}{slot}")]);
                file.description = Some(path.clone());
            }
        }
    }
    tags.into_iter().for_each(|tag| file.tags.add(tag));
    file
}

/// `None` if it isn't Mill's.
pub(crate) fn describe(file: &SnapshotFile) -> Option<Snapshot> {
    let path = file.paths.iter().next().filter(|_| file.tags.contains(TAG))?;
    let description = file.description.as_deref().unwrap_or_default();
    let values = |name| file.tags.iter().filter_map(move |tag| tag.strip_prefix::<&str>(name));
    let number = |name| values(name).find_map(|value| value.parse().ok());
    let replica = || {
        Some(ReplicaPath {
            service: values(SERVICE_TAG).next()?.parse().ok()?,
            slot: values(SLOT_TAG).next()?.parse().ok()?,
            path: description.to_owned(),
        })
    };
    let subject = if path == STATE_PATH {
        Subject::State { images: description.lines().filter_map(|line| line.parse().ok()).collect() }
    } else if let Some(repository) = path.strip_prefix(IMAGES_PATH) {
        let (project, name) = repository.split_once('/')?;
        let repository = Workload { project: project.parse().ok()?, name: name.parse().ok()? };
        Subject::Image { repository, digest: description.parse().ok()? }
    } else {
        Subject::Volume(SavedVolume {
            id: path.strip_prefix('/')?.parse().ok()?,
            size: number(SIZE_TAG).map(Bytes),
            created_at: number(CREATED_TAG).map(Timestamp),
            with: values(WITH_TAG).filter_map(|name| name.parse().ok()).collect(),
            is_companion: file.tags.contains(COMPANION_TAG),
            replica: replica(),
            record: read_record(file),
        })
    };
    Some(Snapshot {
        id: file.id.to_hex().to_string(),
        series: file.hostname.clone(),
        subject,
        at: Timestamp(file.time.timestamp().as_millisecond().try_into().ok()?),
        written_by: number(EPOCH_TAG)
            .zip(number(STATE_TAG))
            .map(|(epoch, time)| StatePosition { epoch: Timestamp(epoch), time: Timestamp(time) }),
        bytes: Bytes(file.summary.as_ref().map_or(0, |summary| summary.total_bytes_processed)),
    })
}

fn record_tags(record: &BackupRecord) -> Vec<String> {
    let mut tags = vec![format!("{KEEP_TAG}{}", record.keep), format!("{UNTIL_TAG}{}", record.kept_until.0)];
    tags.extend(record.is_scheduled.then(|| SCHEDULED_TAG.to_owned()));
    tags.extend(record.secrets.iter().map(|pin| format!("{SECRET_TAG}{}@{}", pin.secret, pin.version)));
    tags.extend(record.used_volumes.iter().map(|name| format!("{USED_TAG}{name}")));
    tags.extend(record.unused_volumes.iter().map(|name| format!("{UNUSED_TAG}{name}")));
    tags
}

fn read_record(file: &SnapshotFile) -> Option<BackupRecord> {
    let values = |name| file.tags.iter().filter_map(move |tag| tag.strip_prefix::<&str>(name));
    let pin = |text: &str| {
        let (secret, version) = text.rsplit_once('@')?;
        Some(Pin { secret: secret.parse().ok()?, version: version.parse().ok()? })
    };
    let mut record = BackupRecord {
        is_scheduled: file.tags.contains(SCHEDULED_TAG),
        keep: values(KEEP_TAG).next()?.parse().ok()?,
        kept_until: Timestamp(values(UNTIL_TAG).next()?.parse().ok()?),
        ..BackupRecord::default()
    };
    record.secrets.extend(values(SECRET_TAG).filter_map(pin));
    record.used_volumes.extend(values(USED_TAG).filter_map(|name| name.parse::<VolumeName>().ok()));
    record.unused_volumes.extend(values(UNUSED_TAG).filter_map(|name| name.parse::<VolumeName>().ok()));
    Some(record)
}
