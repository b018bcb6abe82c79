//! Keeps the standby copy of another node's volume. It is an incoming copy, so a mount can make it the volume.
//!
//! Syncs have serial numbers. Beside `data`, the copy's directory has:
//!
//! - `synced`: the serial of the sync that `data` is from. It is missing until the first sync is complete.
//! - `journal-SERIAL/`: the changes of a sync, with one [`ChangeLog`] for each pass.
//! - `applying-SERIAL/`: the same after the cluster has committed that sync.
//!
//! # Why
//! - **Changes reach `data` only after the commit.** So an interrupted sync leaves the last copy as it was, and volumes that are
//!   synced together stay at one instant. The first sync has nothing to protect, and writes to `data` directly.
//! - **Each pass is a file of its own**, which is removed once it is applied. After a crash one pass can be applied again, but
//!   not an earlier one.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use mill_drivers_system::files;
use mill_model::volume::{SyncMark, SyncNumber};
use mill_model::{Timestamp, VolumeId};
use tokio::sync::OwnedMutexGuard;

use super::{MountedVolume, NewCopy, VolumeError};
use crate::tree::sync::{ChangeLog, TreeCopy};

const JOURNAL: &str = "journal-";
const APPLYING: &str = "applying-";

/// A node's standby copies, and the data that a failover has left on it.
#[async_trait]
pub trait StandbyCopies {
    /// Creates a standby copy or finds it. Applies the sync that is `committed`, and drops other changes. Waits until an earlier
    /// [`StandbyCopy`] of the volume is dropped.
    async fn open_standby(
        &self,
        volume: &VolumeId,
        copy: NewCopy,
        committed: Option<u64>,
    ) -> Result<StandbyCopy, VolumeError>;

    /// Removes a standby copy, unless it has become the volume.
    async fn discard_standby(&self, volume: &VolumeId, stamp: Timestamp) -> Result<(), VolumeError>;

    /// Opens a volume to send its changes, and marks its data. If it `was_synced`, data without that mark is refused: the node has
    /// lost the volume and begun an empty one, which must not replace the copy.
    async fn open_for_sync(
        &self,
        volume: &VolumeId,
        stamp: Option<Timestamp>,
        was_synced: bool,
    ) -> Result<MountedVolume, VolumeError>;

    /// Reads the mark of the data in the volume's place, which the caller has found to have this stamp.
    async fn sync_mark(&self, id: &VolumeId, stamp: Option<Timestamp>) -> Result<SyncMark, VolumeError>;

    /// Records a sync beside the data with this stamp, before that sync is committed.
    async fn mark_sync(
        &self,
        id: &VolumeId,
        stamp: Option<Timestamp>,
        number: SyncNumber,
    ) -> Result<(), VolumeError>;

    /// Creates a log that has no name, for changes that are about to be sent.
    fn temporary_log(&self) -> io::Result<ChangeLog>;

    /// Renames the data with this stamp to `VOLUME.before-failover-AT`. Only a person removes it.
    async fn keep_diverged(
        &self,
        volume: &VolumeId,
        stamp: Option<Timestamp>,
        at: Timestamp,
    ) -> Result<(), VolumeError>;

    /// Lists those directories.
    async fn diverged(&self) -> Vec<(VolumeId, PathBuf)>;
}

/// The space in which a standby copy lies.
#[derive(Debug, Clone, Copy)]
pub enum StandbySpace {
    /// The node's disk, whose reserve the copy must leave free.
    NodeDisk,
    /// A file system of its own. `enlarge` gets the directory of the files when that is full.
    Own { enlarge: fn(&Path) },
}

/// An open standby copy. Its methods block. After an error it must be opened again.
#[derive(Debug)]
pub struct StandbyCopy {
    directory: PathBuf,
    data: PathBuf,
    space: StandbySpace,
    synced: Option<u64>,
    /// The writer of the first sync.
    target: Option<TreeCopy>,
    /// The log of the running pass.
    log: Option<ChangeLog>,
    passes: u32,
    /// It comes last, so that the files are closed before another user gets the copy.
    _lock: OwnedMutexGuard<()>,
}

impl StandbyCopy {
    /// The file in the copy's directory that has the serial of its sync.
    pub const SYNCED_FILE: &str = "synced";

    /// The copy has its journals in `directory`, and the volume's files in `data`. Call [`Self::settle`] first.
    pub const fn new(
        directory: PathBuf,
        data: PathBuf,
        space: StandbySpace,
        lock: OwnedMutexGuard<()>,
    ) -> Self {
        Self { directory, data, space, synced: None, target: None, log: None, passes: 0, _lock: lock }
    }

    /// The directory of the volume's files.
    pub fn data(&self) -> &Path {
        &self.data
    }

    /// The serial of the sync that the files are from.
    pub const fn synced(&self) -> Option<u64> {
        self.synced
    }

    /// Takes a batch of the sync with this serial.
    pub fn write(&mut self, serial: u64, changes: &[u8]) -> io::Result<()> {
        if self.synced.is_none() {
            let target = match &mut self.target {
                Some(target) => target,
                None if matches!(self.space, StandbySpace::Own { .. }) => {
                    self.target.insert(TreeCopy::without_limit(&self.data)?)
                }
                None => self.target.insert(TreeCopy::new(&self.data, None)?),
            };
            return target.apply(changes).map(drop).inspect_err(|error| self.make_room(error));
        }
        let log = if let Some(log) = &mut self.log {
            log
        } else {
            let file = File::create(self.create_journal(serial)?.join(format!("{:010}", self.passes)))?;
            self.log.insert(ChangeLog::new(file))
        };
        log.append(changes)
    }

    pub fn end_pass(&mut self) -> io::Result<()> {
        self.passes += 1;
        self.log.take().map_or(Ok(()), |log| log.sync())
    }

    /// Waits until all passes are on disk. Then the sync may be committed.
    pub fn seal(&mut self, serial: u64) -> io::Result<()> {
        self.target.take().map_or(Ok(()), |target| target.sync())?;
        files::sync(&self.create_journal(serial)?)?;
        files::sync(&self.directory)
    }

    /// Brings the files to the sync that is committed, and removes all other changes.
    pub fn settle(&mut self, committed: Option<u64>) -> io::Result<()> {
        if let Some(serial) = committed {
            files::unless_gone(fs::rename(self.path(JOURNAL, serial), self.path(APPLYING, serial)))?;
            files::sync(&self.directory)?;
        }
        // The journals go first, because a full disk may be the reason why applying has failed.
        for serial in self.serials(JOURNAL)? {
            fs::remove_dir_all(self.path(JOURNAL, serial))?;
        }
        for serial in self.serials(APPLYING)? {
            let journal = self.path(APPLYING, serial);
            apply_journal(&journal, &self.data).inspect_err(|error| self.make_room(error))?;
            files::replace(&self.directory.join(Self::SYNCED_FILE), &[format!("{serial}\n").as_bytes()])?;
            fs::remove_dir(journal)?;
        }
        self.synced = match fs::read_to_string(self.directory.join(Self::SYNCED_FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            text => Some(text?.trim().parse().map_err(io::Error::other)?),
        };
        Ok(())
    }

    /// Lets a full copy with a size grow at its next mount. It may need more space than its original: a pass creates some files before
    /// it removes others, and an enlarged file system has more inodes than a new one.
    fn make_room(&self, error: &io::Error) {
        if let StandbySpace::Own { enlarge } = self.space
            && error.kind() == ErrorKind::StorageFull
        {
            enlarge(&self.data);
        }
    }

    fn create_journal(&self, serial: u64) -> io::Result<PathBuf> {
        let journal = self.path(JOURNAL, serial);
        // Its parent is missing if the copy was discarded, and must not come back.
        match fs::create_dir(&journal) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
            _ => Ok(journal),
        }
    }

    fn path(&self, prefix: &str, serial: u64) -> PathBuf {
        self.directory.join(format!("{prefix}{serial}"))
    }

    fn serials(&self, prefix: &str) -> io::Result<Vec<u64>> {
        let serial = |path: PathBuf| path.file_name()?.to_str()?.strip_prefix(prefix)?.parse().ok();
        Ok(sorted_entries(&self.directory)?.into_iter().filter_map(serial).collect())
    }
}

fn apply_journal(journal: &Path, data: &Path) -> io::Result<()> {
    for pass in sorted_entries(journal)? {
        let mut log = ChangeLog::new(File::open(&pass)?);
        let mut target = TreeCopy::without_limit(data)?;
        while let Some(changes) = log.read_batch()? {
            target.apply(&changes)?;
        }
        target.sync()?;
        fs::remove_file(&pass)?;
        files::sync(journal)?;
    }
    Ok(())
}

fn sorted_entries(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths =
        fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}
