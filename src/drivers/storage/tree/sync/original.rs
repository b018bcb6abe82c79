//! The sending side of a sync.

mod clones;

use std::collections::VecDeque;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use mill_model::Timestamp;
use mill_model::limits::{TREE_SYNC_BATCH_BYTES, TREE_SYNC_BLOCK_BYTES};
use mill_protos::v1 as pb;
use pb::mirror_change::Kind as Change;
use prost::Message as _;
use rustix::fs::SeekFrom;
use rustix::io::Errno;
use sha2::{Digest as _, Sha256};

use self::clones::Clones;
use super::{Batch, Progress, TreeCopy, wire};
use crate::tree::{ChangeTimes, Entry, Kind, LeftOutFiles, OpenEntry, Version, Walk, at};

const BLOCK: u64 = TREE_SYNC_BLOCK_BYTES as u64;

/// Age from which a change time is trusted. Some file systems keep whole seconds only.
const SETTLED_SECONDS: u64 = 2;

/// Entries and blocks that one batch looks at, changed or not. They take a part of a second.
const STEPS_PER_BATCH: usize = 256;

/// Size from which a file is never left out. If it changed just before the pause, all of it would be copied within that.
const LEFT_OUT_BYTES_MAX: u64 = 64 << 20;

/// A block's number, big-endian, and the first half of its SHA-256. They sort as the numbers do.
type BlockHash = [u8; 24];

#[derive(Debug)]
pub struct Original {
    root: File,
    /// The copy's entries that this pass has dealt with, or all of them between passes.
    known: Vec<CopiedEntry>,
    pass: Option<Pass>,
    /// Files that last changed before this second had no dirty pages at the latest `syncfs`.
    synced: i64,
    /// Files that last changed before this second may be left out of the copy.
    saved: Option<i64>,
    clones: Clones,
}

/// An [`Original`]'s index of its copy. It holds no file open, so the tree can be unmounted meanwhile.
#[derive(Debug, Default)]
pub struct CopyIndex {
    known: Vec<CopiedEntry>,
    synced: i64,
}

/// An entry as the copy has it.
#[derive(Debug, Default)]
struct CopiedEntry {
    path: PathBuf,
    is_directory: bool,
    is_file: bool,
    /// Inode and change time of the original when it was read. `None` if they prove nothing.
    version: Option<Version>,
    /// Set if the copy lacks this file.
    left_out: Option<Box<Entry>>,
    /// Those that aren't all zeros.
    blocks: Vec<BlockHash>,
}

#[derive(Debug)]
struct Pass {
    walk: Walk,
    /// The copy's entries that the walk hasn't reached.
    ahead: VecDeque<CopiedEntry>,
    /// An entry that waits until those before it are removed.
    found: Option<OpenEntry>,
    file: Option<OpenFile>,
    /// Change times before this second are trusted.
    settled: i64,
    /// Files that last changed before this second are left out.
    left_out_before: Option<i64>,
}

#[derive(Debug)]
struct OpenFile {
    file: File,
    size: u64,
    next: u64,
    /// The copy's blocks from the next on.
    ahead: VecDeque<BlockHash>,
    known: CopiedEntry,
}

impl Original {
    pub fn reopen(directory: &Path, CopyIndex { known, synced }: CopyIndex) -> io::Result<Self> {
        Ok(Self {
            root: File::open(directory)?,
            known,
            pass: None,
            synced,
            saved: None,
            clones: Clones::default(),
        })
    }

    /// Leaves the files that haven't changed since this time out of the copy. [`Self::write_left_out`] lists them.
    pub fn leave_out_files_before(&mut self, saved_at: Timestamp) {
        self.saved = i64::try_from(saved_at.0 / 1000).ok();
    }

    /// Ends the work after a complete pass. A file that may still have dirty mapped pages is read again next time, because a write to
    /// those doesn't change its time.
    pub fn close(self) -> CopyIndex {
        let Self { mut known, synced, .. } = self;
        for entry in &mut known {
            entry.version.take_if(|(_, seconds, _)| *seconds >= synced);
        }
        CopyIndex { known, synced }
    }

    pub fn begin_pass(&mut self, now: Timestamp, is_last: bool) -> io::Result<()> {
        let settled = i64::try_from((now.0 / 1000).saturating_sub(SETTLED_SECONDS)).unwrap_or_default();
        if !is_last {
            rustix::fs::syncfs(&self.root)?;
            self.synced = settled;
        }
        let (walk, ahead) =
            (Walk::new(self.root.try_clone()?, PathBuf::new()), std::mem::take(&mut self.known).into());
        let left_out_before = self.saved.map(|saved| saved.min(self.synced));
        self.pass = Some(Pass { walk, ahead, found: None, file: None, settled, left_out_before });
        Ok(())
    }

    /// After an error the copy's state isn't known, and this value is of no further use.
    pub fn next_batch(&mut self) -> io::Result<Batch> {
        let (mut batch, mut bytes) = (pb::MirrorChanges::default(), 0);
        for _ in 0..STEPS_PER_BATCH {
            let Some(pass) = self.pass.as_mut().filter(|_| bytes < TREE_SYNC_BATCH_BYTES) else { break };
            let mut changes = vec![];
            if !pass.step(&mut self.known, &mut self.clones, &mut changes)? {
                self.pass = None;
            }
            bytes += changes.iter().map(Change::encoded_len).sum::<usize>();
            batch.changes.extend(changes.into_iter().map(|kind| pb::MirrorChange { kind: Some(kind) }));
        }
        batch.ends_pass = self.pass.is_none();
        Ok(Batch { ends_pass: batch.ends_pass, changes: batch.encode_to_vec() })
    }

    /// Applies the next changes to a copy on this machine. Bytes of cloned files aren't counted.
    pub fn copy_batch(&mut self, target: &mut TreeCopy) -> io::Result<Progress> {
        let mut bytes = 0;
        for _ in 0..STEPS_PER_BATCH {
            let Some(pass) = self.pass.as_mut() else { break };
            let mut changes = vec![];
            let has_more = pass.step(&mut self.known, &mut self.clones, &mut changes)?;
            for change in changes {
                bytes += target.apply_change(change)?;
            }
            // A cloned file has no known blocks. One that has some couldn't be cloned before.
            if let Some(open) = pass.file.as_ref().filter(|open| open.next == 0 && open.ahead.is_empty())
                && target.0.clone_content(&open.file)?
            {
                self.known.extend(pass.file.take().map(|open| open.known));
            }
            if !has_more {
                self.pass = None;
                target.0.finish()?;
            }
        }
        Ok(Progress { bytes, ends_pass: self.pass.is_none() })
    }

    /// Writes the change times of the copied files, as far as the next write will change them. A write to a mapped page that is
    /// still dirty wouldn't.
    pub fn write_change_times(&self, file: &Path) -> io::Result<()> {
        let times = self.known.iter().filter_map(|entry| {
            let version @ (_, seconds, _) = entry.version?;
            (seconds < self.synced).then_some((entry.path.as_path(), version))
        });
        ChangeTimes::write(file, times)
    }

    /// Writes the list for [`LeftOutFiles::open`].
    pub fn write_left_out(&self, list: &Path) -> io::Result<()> {
        LeftOutFiles::write(list, self.known.iter().filter_map(|it| it.left_out.as_deref().zip(it.version)))
    }

    /// Returns what a pass has found, for the [`Self::learn`] of another tree whose copy this one is.
    pub fn into_inventory(self) -> Vec<Vec<u8>> {
        let (mut parts, mut part, mut bytes) = (vec![], pb::MirrorInventory::default(), 0);
        for CopiedEntry { path, is_directory, is_file, blocks, .. } in self.known {
            let chunks = blocks.chunks(TREE_SYNC_BATCH_BYTES / size_of::<BlockHash>());
            for blocks in chunks.chain(blocks.is_empty().then_some(&[][..])) {
                let entry = pb::MirroredEntry {
                    path: wire::path(&path),
                    is_directory,
                    is_file,
                    blocks: blocks.concat(),
                };
                bytes += entry.encoded_len();
                part.entries.push(entry);
                if bytes >= TREE_SYNC_BATCH_BYTES {
                    parts.push(std::mem::take(&mut part).encode_to_vec());
                    bytes = 0;
                }
            }
        }
        parts.push(part.encode_to_vec());
        parts
    }

    /// Takes note of what the copy has from an earlier attempt.
    pub fn learn(&mut self, inventory: &[u8]) -> io::Result<()> {
        for pb::MirroredEntry { path, is_directory, is_file, blocks } in
            pb::MirrorInventory::decode(inventory)?.entries
        {
            let (path, blocks) = (wire::read_path(path), blocks.as_chunks().0);
            match self.known.last_mut().filter(|last| last.path == path) {
                Some(last) => last.blocks.extend(blocks),
                None => self.known.push(CopiedEntry {
                    path,
                    is_directory,
                    is_file,
                    blocks: blocks.to_vec(),
                    ..CopiedEntry::default()
                }),
            }
        }
        Ok(())
    }
}

impl Pass {
    /// Deals with one block, removal or entry. Returns false at the end.
    fn step(
        &mut self,
        known: &mut Vec<CopiedEntry>,
        clones: &mut Clones,
        changes: &mut Vec<Change>,
    ) -> io::Result<bool> {
        if let Some(file) = &mut self.file {
            if !file.step(changes).map_err(at(&file.known.path))? {
                known.extend(self.file.take().map(|file| file.known));
            }
            return Ok(true);
        }
        if self.found.is_none() {
            self.found = self.walk.next().transpose()?;
        }
        let is_gone =
            |old: &mut CopiedEntry| self.found.as_ref().is_none_or(|found| old.path < found.entry.path);
        if let Some(gone) = self.ahead.pop_front_if(is_gone) {
            changes.extend(gone.left_out.is_none().then(|| Change::Remove(wire::path(&gone.path))));
            return Ok(true);
        }
        let Some(found) = self.found.take() else { return Ok(false) };
        let old = self.ahead.pop_front_if(|old| old.path == found.entry.path);
        let compared = self.compare(found, old, changes).or_else(|| match changes.last()? {
            Change::Create(entry) | Change::Update(entry) => clones.take(&mut self.file, entry, known.len()),
            _ => None,
        });
        known.extend(compared);
        Ok(true)
    }

    /// Returns the entry as the copy will have it. `None` for a file whose blocks come first.
    fn compare(
        &mut self,
        OpenEntry { entry, metadata, file }: OpenEntry,
        old: Option<CopiedEntry>,
        changes: &mut Vec<Change>,
    ) -> Option<CopiedEntry> {
        let (is_directory, is_file) =
            (entry.kind == Kind::Directory, matches!(entry.kind, Kind::File { .. }));
        // Changes within a directory change the time of its copy, and the first name of a link may be a new file.
        let version =
            self.version(&metadata).filter(|_| !is_directory && !matches!(entry.kind, Kind::HardLink { .. }));
        let old = match old {
            Some(old) if version.is_some() && (old.version, old.is_file) == (version, is_file) => {
                return Some(old);
            }
            None if is_file && version.is_some() && self.may_leave_out(&metadata) => {
                let known =
                    CopiedEntry { path: entry.path.clone(), is_file, version, ..CopiedEntry::default() };
                return Some(CopiedEntry { left_out: Some(Box::new(entry)), ..known });
            }
            Some(old) if old.left_out.is_some() => None,
            Some(old) if old.is_directory != is_directory => {
                changes.push(Change::Remove(wire::path(&old.path)));
                None
            }
            old => old.filter(|old| old.is_file && is_file),
        };
        let message = wire::entry(&entry);
        changes.push(if old.is_some() { Change::Update(message) } else { Change::Create(message) });
        let known =
            CopiedEntry { path: entry.path, is_directory, is_file, version, ..CopiedEntry::default() };
        let Some(file) = file.filter(|_| is_file) else { return Some(known) };
        let ahead = old.unwrap_or_default().blocks.into();
        self.file = Some(OpenFile { file, size: metadata.len(), next: 0, ahead, known });
        None
    }

    /// A file with several names is needed for the links to it.
    fn may_leave_out(&self, metadata: &Metadata) -> bool {
        let is_old = self.left_out_before.is_some_and(|before| metadata.ctime() < before);
        is_old && metadata.nlink() == 1 && metadata.len() < LEFT_OUT_BYTES_MAX
    }

    fn version(&self, metadata: &Metadata) -> Option<Version> {
        (metadata.ctime() < self.settled).then(|| (metadata.ino(), metadata.ctime(), metadata.ctime_nsec()))
    }
}

impl OpenFile {
    /// Compares the next block that has data here or in the copy. Returns false if there is none.
    fn step(&mut self, changes: &mut Vec<Change>) -> io::Result<bool> {
        let data = match rustix::fs::seek(&self.file, SeekFrom::Data(self.next * BLOCK)) {
            Ok(offset) => offset / BLOCK,
            Err(Errno::NXIO) => u64::MAX,
            // Not every file system tells of holes.
            Err(_) => self.next,
        };
        let number = self.ahead.front().map_or(data, |old| data.min(number_of(old)));
        let Some(length) = self.size.checked_sub(number.saturating_mul(BLOCK)).filter(|rest| *rest > 0)
        else {
            return Ok(false);
        };
        let content = self.read(number * BLOCK, usize::try_from(length.min(BLOCK)).unwrap_or_default())?;
        let old = self.ahead.pop_front_if(|old| number_of(old) == number);
        let new = content.iter().any(|byte| *byte != 0).then(|| hash(number, &content));
        if new != old {
            changes.push(Change::Block(pb::MirrorBlock {
                offset: number * BLOCK,
                content,
                is_new: old.is_none(),
            }));
        }
        self.known.blocks.extend(new);
        self.next = number + 1;
        Ok(true)
    }

    /// A file that has shrunk meanwhile is filled up with zeros. The next pass corrects that.
    fn read(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut content = vec![0; length];
        match self.file.read_exact_at(&mut content, offset) {
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => Err(error),
            _ => Ok(content),
        }
    }
}

fn hash(number: u64, content: &[u8]) -> BlockHash {
    let mut hash = [0; 24];
    hash[..8].copy_from_slice(&number.to_be_bytes());
    hash[8..].copy_from_slice(&Sha256::digest(content)[..16]);
    hash
}

fn number_of(hash: &BlockHash) -> u64 {
    hash.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}
