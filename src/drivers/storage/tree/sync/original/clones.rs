//! Shortens a pass for which writers are paused: it only clones large files that have changed, and reads the clones later.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};

use mill_drivers_system::files::has_reflinks;
use mill_model::limits::TREE_SYNC_BATCH_BYTES;
use mill_protos::v1 as pb;
use prost::Message as _;

use super::{Change, CopiedEntry, OpenFile, Original, STEPS_PER_BATCH};
use crate::tree::at;

/// Size from which reading a file takes longer than cloning it.
const CLONED_BYTES_MIN: u64 = 4 << 20;

/// Clones of one pass. Each holds a descriptor.
const CLONES_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Clones {
    /// The directory in which they are created, without names. `None`: this pass reads all files.
    directory: Option<PathBuf>,
    unread: VecDeque<ClonedFile>,
}

#[derive(Debug)]
struct ClonedFile {
    /// Its place among the copy's entries.
    index: usize,
    /// `None` once the copy knows that its blocks come next.
    entry: Option<pb::TreeEntry>,
    file: OpenFile,
}

impl Clones {
    /// Takes a file whose blocks are still to be compared, and returns a placeholder for its entry at `index`. Leaves the file
    /// where it is if it can't be cloned.
    pub(super) fn take(
        &mut self,
        open: &mut Option<OpenFile>,
        entry: &pb::TreeEntry,
        index: usize,
    ) -> Option<CopiedEntry> {
        let original =
            open.as_ref().filter(|it| it.size >= CLONED_BYTES_MIN && self.unread.len() < CLONES_MAX)?;
        let clone = tempfile::tempfile_in(self.directory.as_ref()?).ok()?;
        rustix::fs::ioctl_ficlone(&clone, &original.file).ok()?;
        let file = OpenFile { file: clone, ..open.take()? };
        self.unread.push_back(ClonedFile { index, entry: Some(entry.clone()), file });
        Some(CopiedEntry::default())
    }
}

impl Original {
    /// Lets the next pass clone files into this directory, if it has reflinks. That pass is complete after
    /// [`Self::next_batch_of_clones`].
    pub fn clone_into_directory(&mut self, directory: &Path) {
        self.clones.directory = has_reflinks(directory).then(|| directory.to_owned());
    }

    /// Returns the changes of the cloned files, and `None` after the last. The tree may be written meanwhile.
    pub fn next_batch_of_clones(&mut self) -> io::Result<Option<Vec<u8>>> {
        self.clones.directory = None;
        if self.clones.unread.is_empty() {
            return Ok(None);
        }
        let mut changes = vec![];
        for _ in 0..STEPS_PER_BATCH {
            let is_full = changes.iter().map(Change::encoded_len).sum::<usize>() >= TREE_SYNC_BATCH_BYTES;
            let Some(clone) = self.clones.unread.front_mut().filter(|_| !is_full) else { break };
            changes.extend(clone.entry.take().map(Change::Update));
            if !clone.file.step(&mut changes).map_err(at(&clone.file.known.path))?
                && let Some(ClonedFile { index, file, .. }) = self.clones.unread.pop_front()
                && let Some(placeholder) = self.known.get_mut(index)
            {
                *placeholder = file.known;
            }
        }
        let changes = changes.into_iter().map(|kind| pb::MirrorChange { kind: Some(kind) }).collect();
        Ok(Some(pb::MirrorChanges { changes, ends_pass: self.clones.unread.is_empty() }.encode_to_vec()))
    }
}
