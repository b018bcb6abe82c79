//! Converts between the entries of a tree and the nodes of a snapshot.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use mill_drivers_storage::store::LeftOutList;
use mill_drivers_storage::tree::{
    Attributes, ChangeTimes, Entry, Kind, LeftOutFile, LeftOutFiles, OpenEntry, Version, Walk,
};
use rustic_core::jiff::Timestamp;
use rustic_core::repofile::{Metadata, Node, NodeType};
use rustic_core::{ReadSource, ReadSourceEntry, RusticResult};
use serde_json::json;

use crate::Watch;
use crate::backend::failure;
use crate::sparse::{self, SparseFiles, ZERO_BLOB_BYTES};

/// The set-user-ID, set-group-ID and sticky bits, and their places in Go's `FileMode`, which snapshots have.
const SPECIAL_BITS: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];

/// A directory as the source of a snapshot, in which it has the path `name`.
#[derive(Clone)]
pub(crate) struct Source {
    pub(crate) directory: PathBuf,
    pub(crate) name: PathBuf,
    pub(crate) change_times: Option<PathBuf>,
    pub(crate) left_out: Option<LeftOutList>,
    /// The instant of the files, if they are in a device-mapper snapshot.
    pub(crate) taken_at: Option<mill_model::Timestamp>,
    pub(crate) sparse_files: SparseFiles,
    pub(crate) watch: Arc<Watch>,
}

/// A range of a file. Errors fail the task.
pub(crate) struct Content {
    data: Data,
    range: Range<u64>,
    path: PathBuf,
    watch: Arc<Watch>,
}

enum Data {
    Zeros,
    File(Arc<File>),
    LeftOut(Box<LeftOutFile>),
}

impl Read for Content {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // The library would read on to the end of the tree.
        if self.watch.failure.get().is_some() {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        let rest = usize::try_from(self.range.end - self.range.start).unwrap_or(usize::MAX);
        let length = buffer.len().min(rest);
        let buffer = &mut buffer[..length];
        let named = |error| self.watch.fail(io::Error::other(format!("{}: {error}", self.path.display())));
        let read = match &mut self.data {
            Data::File(file) if length > 0 => file.read_at(buffer, self.range.start),
            Data::LeftOut(file) if length > 0 => file.read(buffer),
            _ => Ok(0),
        };
        let count = match read.map_err(named)? {
            count @ 1.. => count,
            // The node has promised its size, also if the file has shrunk since.
            _ => {
                buffer.fill(0);
                length
            }
        };
        self.range.start += count as u64;
        self.watch.advance(count as u64);
        Ok(count)
    }
}

impl ReadSource for Source {
    type Open = Content;
    type Iter = Box<dyn Iterator<Item = RusticResult<ReadSourceEntry<Content>>> + Send>;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Self::Iter {
        let entries: Box<dyn Iterator<Item = _> + Send> = match self.clone().walk() {
            Ok(entries) => Box::new(entries),
            Err(error) => Box::new(std::iter::once(Err(error))),
        };
        let watch = Arc::clone(&self.watch);
        Box::new(entries.flat_map(move |entries| {
            watch.advance(0);
            match entries {
                Ok(entries) => entries.into_iter().map(Ok).collect(),
                Err(error) => vec![Err(failure(watch.fail(error)))],
            }
        }))
    }
}

impl Source {
    /// Visits the directory's entries and those that were left out of it, in the order of their paths.
    fn walk(self) -> io::Result<impl Iterator<Item = io::Result<Vec<ReadSourceEntry<Content>>>> + Send> {
        let mut present = Walk::new(File::open(&self.directory)?, self.name.clone()).peekable();
        let left_out = self.left_out.as_ref().map(|it| LeftOutFiles::open(&it.list, &it.original));
        let mut left_out = left_out.transpose()?.into_iter().flatten().peekable();
        let mut times = self.change_times.as_deref().and_then(|file| ChangeTimes::open(file).ok());
        Ok(std::iter::from_fn(move || {
            let comes_first = |file: &io::Result<LeftOutFile>| match (file, present.peek()) {
                (Ok(file), Some(Ok(found))) => self.name.join(&file.entry.path) < found.entry.path,
                _ => true,
            };
            Some(match left_out.next_if(comes_first) {
                Some(file) => file.and_then(|file| Ok(vec![self.convert_left_out(file)?])),
                None => present.next()?.and_then(|found| self.convert(found, times.as_mut())),
            })
        }))
    }

    fn convert_left_out(&self, file: LeftOutFile) -> io::Result<ReadSourceEntry<Content>> {
        let node = node(&file.entry, None, mix_in_inode(file.version()))?;
        let path = self.name.join(&file.entry.path);
        let open = Some(self.content(&path, Data::LeftOut(Box::new(file)), 0..node.meta.size));
        Ok(ReadSourceEntry { path, node, open })
    }

    fn content(&self, path: &Path, data: Data, range: Range<u64>) -> Content {
        Content { data, range, path: path.to_owned(), watch: Arc::clone(&self.watch) }
    }

    /// Returns one entry, or for a sparse file a directory and its parts.
    fn convert(
        &self,
        found: OpenEntry,
        times: Option<&mut ChangeTimes>,
    ) -> io::Result<Vec<ReadSourceEntry<Content>>> {
        let original = times.and_then(|times| times.of(found.entry.path.strip_prefix(&self.name).ok()?));
        let own = (found.metadata.ino(), found.metadata.ctime(), found.metadata.ctime_nsec());
        let (inode, seconds, nanoseconds) = original.unwrap_or(own);
        let changed = (seconds, nanoseconds);
        let (seconds, nanoseconds) = self.taken_at.map_or(changed, |at| recorded_change_time(changed, at));
        let node = node(&found.entry, Some(&found.metadata), mix_in_inode((inode, seconds, nanoseconds)))?;
        let path = found.entry.path;
        let Some(file) = found.file.map(Arc::new) else {
            return Ok(vec![ReadSourceEntry { path, node, open: None }]);
        };
        let content = |data, range| Some(self.content(&path, data, range));
        let Some(ranges) = sparse::data_ranges(&file, node.meta.size) else {
            return Ok(vec![ReadSourceEntry {
                open: content(Data::File(file), 0..node.meta.size),
                path,
                node,
            }]);
        };
        let directory = Node::new_node(&node.name(), NodeType::Dir, Metadata::default());
        let mut entries = vec![ReadSourceEntry { path: path.clone(), node: directory, open: None }];
        let data = ranges.iter().map(|range| (Data::File(Arc::clone(&file)), range.clone()));
        for (number, (data, range)) in [(Data::Zeros, 0..ZERO_BLOB_BYTES)].into_iter().chain(data).enumerate()
        {
            let name = format!("{number:016x}");
            // The time keeps it from matching a file of a real directory that had this path.
            let meta =
                Metadata { size: range.end - range.start, mtime: node.meta.ctime, ..Metadata::default() };
            let node = Node::new_node(name.as_ref(), NodeType::File, meta);
            entries.push(ReadSourceEntry { path: path.join(name), node, open: content(data, range) });
        }
        self.sparse_files.insert(path, node, ranges);
        Ok(entries)
    }
}

/// Returns the change time to record for a file of a snapshot. A write just after the snapshot can leave the same time as one just
/// before it, because some file systems count whole seconds. Such a file gets a time that makes the next backup read it again.
fn recorded_change_time(changed: (i64, i64), taken_at: mill_model::Timestamp) -> (i64, i64) {
    let milliseconds = i64::try_from(taken_at.0).unwrap_or(i64::MAX);
    let seconds = milliseconds / 1000;
    // The kernel's clock for files lags by up to a tick, which may cross into the previous second.
    if changed.0 < seconds - 1 { changed } else { (seconds, milliseconds % 1000 * 1_000_000 + 1) }
}

/// Returns a change time whose nanoseconds also depend on the inode. Renaming a directory changes no time of the files below it, so
/// another file with the same size and times can come to a path.
///
/// A node's own field for the inode can't do that: it identifies the hard links of the copy, and `rustic_core` 0.13 ignores it. No
/// restore sets a change time.
fn mix_in_inode((inode, seconds, nanoseconds): Version) -> (i64, i64) {
    const SECOND: i64 = 1_000_000_000;
    (seconds, (nanoseconds + inode.cast_signed().rem_euclid(SECOND)) % SECOND)
}

/// Leaves out what differs between two copies of a tree and isn't needed, so that unchanged directories aren't saved again.
///
/// Only a file that a copy has left out lacks `metadata`.
fn node(entry: &Entry, metadata: Option<&fs::Metadata>, changed: (i64, i64)) -> io::Result<Node> {
    let Attributes { mode, uid, gid, modified, extended } = &entry.attributes;
    let (kind, kind_bit) = match &entry.kind {
        Kind::Directory => (NodeType::Dir, 1 << 31),
        Kind::File { .. } | Kind::HardLink { .. } => (NodeType::File, 0),
        Kind::Symlink { target } => (NodeType::from_link(target), 1 << 27),
        Kind::Pipe => (NodeType::Fifo, 1 << 25),
    };
    let special: u32 = SPECIAL_BITS.iter().filter(|(bit, _)| mode & bit != 0).map(|(_, bit)| bit).sum();
    let time =
        |(seconds, nanoseconds): (i64, i64)| Timestamp::new(seconds, nanoseconds.try_into().ok()?).ok();
    // The library doesn't export their type.
    let extended = extended
        .iter()
        .map(|(name, value)| json!({ "name": String::from_utf8_lossy(name), "value": BASE64.encode(value) }));
    let size = match entry.kind {
        Kind::File { size } => Some(size),
        Kind::HardLink { .. } => metadata.map(fs::Metadata::len),
        Kind::Directory | Kind::Symlink { .. } | Kind::Pipe => None,
    };
    let linked = metadata.filter(|it| it.is_file() && it.nlink() > 1);
    let meta = Metadata {
        mode: Some(mode & 0o777 | special | kind_bit),
        mtime: time(*modified),
        atime: time(*modified),
        ctime: time(if size.is_some() { changed } else { *modified }),
        uid: Some(*uid),
        gid: Some(*gid),
        inode: linked.map_or(0, MetadataExt::ino),
        device_id: linked.map_or(0, MetadataExt::dev),
        size: size.unwrap_or_default(),
        links: metadata.map_or(1, MetadataExt::nlink),
        extended_attributes: serde_json::from_value(extended.collect())?,
        ..Metadata::default()
    };
    Ok(Node::new_node(entry.path.file_name().unwrap_or_default(), kind, meta))
}

/// The first paths of a snapshot's files with several names, by device and inode.
#[derive(Default)]
pub(crate) struct Links(BTreeMap<(u64, u64), PathBuf>);

impl Links {
    /// `None` for devices and sockets.
    pub(crate) fn entry(&mut self, path: &Path, node: &Node) -> Option<Entry> {
        let meta = &node.meta;
        let kind = match &node.node_type {
            NodeType::Dir => Kind::Directory,
            NodeType::File => {
                let first = (meta.links > 1)
                    .then(|| self.0.entry((meta.device_id, meta.inode)).or_insert_with(|| path.to_owned()));
                first
                    .filter(|first| *first != path)
                    .map_or(Kind::File { size: meta.size }, |first| Kind::HardLink { first: first.clone() })
            }
            NodeType::Symlink { .. } => Kind::Symlink { target: node.node_type.to_link().to_owned() },
            NodeType::Fifo => Kind::Pipe,
            NodeType::Dev { .. } | NodeType::Chardev { .. } | NodeType::Socket => return None,
        };
        let (mode, modified) =
            (meta.mode.unwrap_or_default(), meta.mtime.unwrap_or_default().as_nanosecond());
        let special: u32 = SPECIAL_BITS.iter().filter(|(_, bit)| mode & bit != 0).map(|(bit, _)| bit).sum();
        let part = |part: i128| i64::try_from(part).unwrap_or_default();
        let extended = meta
            .extended_attributes
            .iter()
            .map(|it| (it.name.clone().into_bytes(), it.value.clone().unwrap_or_default()));
        let attributes = Attributes {
            mode: mode & 0o777 | special,
            uid: meta.uid.unwrap_or_default(),
            gid: meta.gid.unwrap_or_default(),
            modified: (part(modified.div_euclid(1_000_000_000)), part(modified.rem_euclid(1_000_000_000))),
            extended: extended.collect(),
        };
        Some(Entry { path: path.to_owned(), kind, attributes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_that_changed_just_before_a_snapshot_is_read_again_by_the_next_backup() {
        let recorded = |changed, taken_at| recorded_change_time(changed, mill_model::Timestamp(taken_at));
        assert_eq!(recorded((98, 0), 100_300), recorded((98, 0), 900_000));
        assert_ne!(recorded((100, 0), 100_300), recorded((100, 0), 900_000));
        assert_ne!(recorded((100, 0), 100_300), recorded((100, 0), 100_800));
    }
}
