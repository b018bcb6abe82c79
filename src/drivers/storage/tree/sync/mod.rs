//! Keeps a copy of a tree that is in use, in passes. Each sends the blocks that differ from what the copy has.
//!
//! A pass during which the original isn't written leaves both equal. All work is done in short steps that block.
//!
//! # Why
//! - **The original remembers the hashes of the copy's blocks.** So a pass needs no answers, and the copy reads nothing.
//! - **A file is skipped by its inode and change time**, which no program can set. That time counts only if it was some
//!   seconds old when the file was read: a write within the same tick of the kernel's clock leaves it as it is.
//! - **A pass begins with `syncfs`.** A write through `mmap` changes the time only if it is the first to a clean page.
//! - **A local copy clones files** where the file system has reflinks. A changed file is then neither read nor hashed.

mod log;
mod obstacles;
mod original;
pub(super) mod wire;

use std::fs::File;
use std::io;
use std::path::Path;

use mill_model::{Bytes, Timestamp};
use mill_protos::v1 as pb;
use pb::mirror_change::Kind as Change;
use prost::Message as _;

pub use log::ChangeLog;
pub use obstacles::check_replacement;
pub use original::{CopyIndex, Original};

use super::{Ownership, TreeWriter};

/// Changes in their form between nodes.
#[derive(Debug)]
pub struct Batch {
    pub changes: Vec<u8>,
    pub ends_pass: bool,
}

/// The receiving side: a directory that becomes equal to an [`Original`].
#[derive(Debug)]
pub struct TreeCopy(TreeWriter);

/// The outcome of a [`Batch`].
#[derive(Debug, Clone, Copy)]
pub struct Progress {
    /// Bytes of files that it had.
    pub bytes: u64,
    pub ends_pass: bool,
}

impl TreeCopy {
    /// `size` is that of the volume, if the directory is a file system of its own.
    pub fn new(directory: &Path, size: Option<Bytes>) -> io::Result<Self> {
        TreeWriter::for_volume(directory, size, Ownership::Exact).map(Self)
    }

    /// As [`Self::new`], but it may use the space that the node keeps for itself.
    pub(crate) fn without_limit(directory: &Path) -> io::Result<Self> {
        Ok(Self(TreeWriter::new(File::open(directory)?, Ownership::Exact)))
    }

    pub fn apply(&mut self, changes: &[u8]) -> io::Result<Progress> {
        let pb::MirrorChanges { changes, ends_pass } = pb::MirrorChanges::decode(changes)?;
        let mut bytes = 0;
        for change in changes {
            bytes += self.apply_change(change.kind.ok_or_else(wire::unknown)?)?;
        }
        if ends_pass {
            self.0.finish()?;
        }
        Ok(Progress { bytes, ends_pass })
    }

    /// Returns the bytes of content that it has written.
    fn apply_change(&mut self, change: Change) -> io::Result<u64> {
        match change {
            Change::Create(entry) => self.0.create(&wire::read_entry(entry)?)?,
            Change::Update(entry) => self.0.update(&wire::read_entry(entry)?)?,
            Change::Remove(path) => self.0.remove(&wire::read_path(path))?,
            Change::Block(block) => {
                self.0.write(block.offset, &block.content, block.is_new)?;
                return Ok(block.content.len() as u64);
            }
        }
        Ok(0)
    }

    /// Waits until all is on disk.
    pub fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }
}

/// Makes a directory equal to another one on this machine, and waits until that is on disk. Neither may be in use.
pub fn synchronize(from: &Path, to: &Path) -> io::Result<()> {
    let mut present = Original::at(to)?;
    present.begin_pass(Timestamp(0), true)?;
    while !present.next_batch()?.ends_pass {}
    let mut original = Original::at(from)?;
    present.into_inventory().iter().try_for_each(|part| original.learn(part))?;
    let mut target = TreeCopy::new(to, None)?;
    original.begin_pass(Timestamp(0), true)?;
    while !original.copy_batch(&mut target)?.ends_pass {}
    target.sync()
}

impl Original {
    pub fn at(directory: &Path) -> io::Result<Self> {
        Self::reopen(directory, CopyIndex::default())
    }
}
