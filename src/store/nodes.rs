//! Converts between the entries of a tree and the nodes of a snapshot.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use mill_drivers::tree::{Attributes, Entry, Kind, OpenEntry, Walk};
use rustic_core::jiff::Timestamp;
use rustic_core::repofile::{Metadata, Node, NodeType};
use rustic_core::{ReadSource, ReadSourceEntry, RusticResult};
use serde_json::json;

use crate::Watch;
use crate::backend::failure;

/// The set-user-ID, set-group-ID and sticky bits, and their places in Go's `FileMode`, which snapshots have.
const SPECIAL_BITS: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];

/// A directory as the source of a snapshot, in which it has the path `name`.
pub(crate) struct Source {
    pub(crate) directory: PathBuf,
    pub(crate) name: PathBuf,
    pub(crate) watch: Arc<Watch>,
}

/// A file's content. Errors fail the task.
pub(crate) struct Content {
    file: io::Take<io::Chain<File, io::Repeat>>,
    path: PathBuf,
    watch: Arc<Watch>,
}

impl Read for Content {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // The library would read on to the end of the tree.
        if self.watch.failure.get().is_some() {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        let named = |error| self.watch.fail(io::Error::other(format!("{}: {error}", self.path.display())));
        self.file.read(buffer).map_err(named).inspect(|count| self.watch.advance(*count as u64))
    }
}

impl ReadSource for Source {
    type Open = Content;
    type Iter = Box<dyn Iterator<Item = RusticResult<ReadSourceEntry<Content>>> + Send>;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Self::Iter {
        let watch = Arc::clone(&self.watch);
        let walk = File::open(&self.directory).map(|root| Walk::new(root, self.name.clone()));
        let walk = walk.map_err(|error| watch.fail(error)).into_iter().flatten();
        Box::new(walk.map(move |found| {
            watch.advance(0);
            let node = found.and_then(|found| Ok((node(&found)?, found)));
            let (node, OpenEntry { entry, metadata, file }) =
                node.map_err(|error| failure(watch.fail(error)))?;
            // The node has promised this size, whatever happens to the file meanwhile.
            let content = |file: File| Content {
                file: file.chain(io::repeat(0)).take(metadata.len()),
                path: entry.path.clone(),
                watch: Arc::clone(&watch),
            };
            Ok(ReadSourceEntry { open: file.map(content), path: entry.path, node })
        }))
    }
}

fn node(OpenEntry { entry, metadata, .. }: &OpenEntry) -> io::Result<Node> {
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
    let meta = Metadata {
        mode: Some(mode & 0o777 | special | kind_bit),
        mtime: time(*modified),
        atime: time(*modified),
        ctime: time((metadata.ctime(), metadata.ctime_nsec())),
        uid: Some(*uid),
        gid: Some(*gid),
        inode: metadata.ino(),
        device_id: metadata.dev(),
        size: if metadata.is_file() { metadata.len() } else { 0 },
        links: metadata.nlink(),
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
