//! Keeps the data of one instant on the node while a backup uploads it: as a device-mapper snapshot, or as a copy of the files.

use std::io;
use std::path::PathBuf;

use mill_drivers_storage::store::{LeftOutList, SourceDevice};
use mill_drivers_storage::tree::sync::{Original, TreeCopy};
use mill_drivers_storage::volumes::{DeviceSnapshot, MountedVolume, SnapshotDirectory};
use mill_drivers_system::files::off_thread;
use mill_model::{Bytes, Timestamp};

/// The local copy of one volume, while it is made.
pub(super) enum LocalCopy {
    Files(Box<FileCopy>),
    /// Holds the time of its last pass.
    Snapshot(Box<dyn DeviceSnapshot>, Timestamp),
}

pub(super) struct FileCopy {
    original: Original,
    target: TreeCopy,
    directory: SnapshotDirectory,
}

/// A complete local copy. It is removed when this value is dropped.
pub(super) enum FinishedCopy {
    Files(SnapshotDirectory),
    Snapshot { snapshot: Box<dyn DeviceSnapshot>, directory: PathBuf, taken_at: Timestamp },
}

impl LocalCopy {
    /// Leaves out the files that haven't changed since `saved_at`.
    pub(super) async fn of_files(
        volume: &MountedVolume,
        directory: SnapshotDirectory,
        saved_at: Option<Timestamp>,
    ) -> io::Result<Self> {
        tokio::fs::create_dir(directory.files()).await?;
        let mut original = Original::at(&volume.path)?;
        if let Some(saved_at) = saved_at {
            original.leave_out_files_before(saved_at);
        }
        Ok(Self::Files(Box::new(FileCopy {
            original,
            target: TreeCopy::new(&directory.files(), None)?,
            directory,
        })))
    }

    /// Brings the copy up to date. After the last pass it no longer changes.
    pub(super) async fn pass(self, now: Timestamp, is_last: bool) -> io::Result<Self> {
        match self {
            Self::Files(copy) => copy.pass(now, is_last).await.map(Self::Files),
            Self::Snapshot(mut snapshot, _) => {
                let pass = move || {
                    if is_last { snapshot.take() } else { snapshot.flush() }?;
                    Ok(Self::Snapshot(snapshot, now))
                };
                off_thread(pass).await?
            }
        }
    }

    /// Makes the copy ready for the store. For a copy of files it records when the originals were changed, by which the store finds
    /// those that it has already.
    pub(super) async fn finish(self) -> io::Result<FinishedCopy> {
        let finish = move || match self {
            Self::Files(copy) => {
                copy.original.write_change_times(&copy.directory.change_times())?;
                copy.original.write_left_out(&copy.directory.left_out())?;
                Ok(FinishedCopy::Files(copy.directory))
            }
            Self::Snapshot(mut snapshot, taken_at) => {
                let directory = snapshot.mount()?;
                Ok(FinishedCopy::Snapshot { snapshot, directory, taken_at })
            }
        };
        off_thread(finish).await?
    }
}

impl FileCopy {
    /// Copies the changes since the last pass. It stops after the current batch if it is cancelled.
    async fn pass(mut self: Box<Self>, now: Timestamp, is_last: bool) -> io::Result<Box<Self>> {
        self = off_thread(move || self.original.begin_pass(now, is_last).map(|()| self)).await??;
        loop {
            let step = move || {
                let progress = self.original.copy_batch(&mut self.target)?;
                Ok::<_, io::Error>((self, progress.ends_pass))
            };
            match off_thread(step).await?? {
                (done, true) => return Ok(done),
                (back, false) => self = back,
            }
        }
    }
}

impl FinishedCopy {
    pub(super) fn directory(&self) -> PathBuf {
        match self {
            Self::Files(directory) => directory.files(),
            Self::Snapshot { directory, .. } => directory.clone(),
        }
    }

    pub(super) fn change_times(&self) -> Option<PathBuf> {
        let Self::Files(directory) = self else { return None };
        Some(directory.change_times())
    }

    pub(super) fn left_out(&self, volume: &MountedVolume) -> Option<LeftOutList> {
        let Self::Files(directory) = self else { return None };
        Some(LeftOutList { list: directory.left_out(), original: volume.path.clone() })
    }

    pub(super) fn device(&self) -> Option<SourceDevice> {
        let Self::Snapshot { snapshot, taken_at, .. } = self else { return None };
        Some(SourceDevice { origin: snapshot.origin_name().to_owned(), taken_at: *taken_at })
    }

    /// Returns the capacity of a snapshot that has run out of space.
    pub(super) fn exceeded_capacity(&self) -> Option<Bytes> {
        let Self::Snapshot { snapshot, .. } = self else { return None };
        matches!(snapshot.is_intact(), Ok(false)).then(|| snapshot.capacity())
    }
}
