//! Removes the oldest output of each service, by age and by size.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use mill_model::limits::RETAINED_LOGS_MAX;
use mill_model::{AllocId, ProjectName, Timestamp, Workload};

use super::Stream;
use super::archive::{self, Archive};
use super::layout::{self, Bounds, SegmentId};

/// The logs that a node keeps.
#[derive(Debug, Clone, Default)]
pub struct Retention {
    /// Output from before this time is removed.
    pub since: Timestamp,
    /// Bytes that each service keeps, over all its containers.
    pub bytes: u64,
    /// The node's allocs that the cluster lists. Their latest output is kept in any case.
    pub allocs: BTreeMap<AllocId, Workload>,
    /// The projects that exist. The logs of others are removed.
    pub projects: BTreeSet<ProjectName>,
}

/// A segment on the disk.
pub(super) struct SegmentFile {
    directory: PathBuf,
    stream: Stream,
    id: SegmentId,
    pub(super) bytes: u64,
    ended: Timestamp,
    /// True if it is among the latest output of a listed alloc.
    is_protected: bool,
}

pub(super) fn prune(root: &Path, archive: &Archive, bounds: Bounds, retention: &Retention) -> io::Result<()> {
    let mut services: BTreeMap<Workload, Vec<SegmentFile>> = BTreeMap::new();
    let mut retained = archive.list(None)?;
    retained.sort_by_key(|log| Reverse(log.last_at));
    let mut counts: BTreeMap<Workload, usize> = BTreeMap::new();
    for log in retained {
        let count = counts.entry(log.workload.clone()).or_default();
        *count += 1;
        let has_project = retention.projects.contains(&log.workload.project);
        if !has_project || log.last_at < retention.since || *count > RETAINED_LOGS_MAX {
            archive.remove(&log)?;
            continue;
        }
        let files = segment_files(&archive.directory(&log), None)?;
        services.entry(log.workload).or_default().extend(files);
    }
    for (alloc, workload) in &retention.allocs {
        let files = segment_files(&layout::directory(root, alloc), Some(bounds.segment * bounds.segments))?;
        services.entry(workload.clone()).or_default().extend(files);
    }
    services
        .into_values()
        .try_for_each(|files| remove_oldest(files, retention.bytes, Some(retention.since)))?;
    // These need space, so they come after the removals. Allocs that an earlier version started have no owner yet.
    for (alloc, workload) in &retention.allocs {
        archive::set_owner(&layout::directory(root, alloc), workload)?;
    }
    archive::set_size_limit(&archive.0, retention.bytes)
}

/// Lists the segments of an alloc. With `protected_bytes`, that much of each stream is protected, and at least its last segment.
pub(super) fn segment_files(directory: &Path, protected_bytes: Option<u64>) -> io::Result<Vec<SegmentFile>> {
    let mut files = vec![];
    for stream in Stream::ALL {
        let mut newer = 0;
        for id in layout::segments(directory, stream)?.into_iter().rev() {
            // The data plane may have removed it meanwhile.
            let Some(ended) = layout::ended(directory, stream, id) else { continue };
            let bytes = layout::size(directory, stream, id);
            // Half of it counts, since a full segment exceeds its size by a record.
            let is_protected = protected_bytes.is_some_and(|most| newer == 0 || newer + bytes / 2 < most);
            newer += bytes;
            files.push(SegmentFile {
                directory: directory.to_owned(),
                stream,
                id,
                bytes,
                ended,
                is_protected,
            });
        }
    }
    Ok(files)
}

/// Removes segments until at most `kept_bytes` are left, and none from before `since`.
pub(super) fn remove_oldest(
    mut files: Vec<SegmentFile>,
    kept_bytes: u64,
    since: Option<Timestamp>,
) -> io::Result<()> {
    files.sort_by_key(|file| (file.ended, file.id));
    let mut bytes: u64 = files.iter().map(|file| file.bytes).sum();
    let mut claimed = BTreeSet::new();
    for file in files.iter().filter(|file| !file.is_protected) {
        if bytes <= kept_bytes && Some(file.ended) >= since {
            break;
        }
        let SegmentFile { directory, stream, id, .. } = file;
        // A lossless reader needs the segment that it has claimed, and all after it.
        if claimed.contains(&(directory, stream)) || !layout::remove_segment(directory, *stream, *id)? {
            claimed.insert((directory, stream));
            continue;
        }
        bytes -= file.bytes;
    }
    Ok(())
}
