//! Makes local copies of volumes for a backup.

use std::io;

use mill_drivers::off_thread;
use mill_drivers::tree::mirror::{Mirror, Original};
use mill_drivers::volumes::{MountedVolume, SnapshotDirectory};
use mill_model::Timestamp;

/// A copy of one volume on the node's disk.
pub(super) struct LocalCopy {
    original: Original,
    mirror: Mirror,
    pub(super) directory: SnapshotDirectory,
}

impl LocalCopy {
    pub(super) async fn create(volume: &MountedVolume, directory: SnapshotDirectory) -> io::Result<Self> {
        tokio::fs::create_dir(directory.files()).await?;
        Ok(Self {
            original: Original::at(&volume.path)?,
            mirror: Mirror::new(&directory.files(), None)?,
            directory,
        })
    }

    /// Copies the changes since the last pass. It stops after the current batch if it is cancelled.
    pub(super) async fn pass(mut self, now: Timestamp, is_last: bool) -> io::Result<Self> {
        self = off_thread(move || self.original.begin_pass(now, is_last).map(|()| self)).await??;
        loop {
            let step = move || {
                let progress = self.original.copy_batch(&mut self.mirror)?;
                Ok::<_, io::Error>((self, progress.ends_pass))
            };
            match off_thread(step).await?? {
                (done, true) => return Ok(done),
                (back, false) => self = back,
            }
        }
    }

    /// Records when the original files were changed, by which the store finds those that it has already.
    pub(super) async fn finish(self) -> io::Result<SnapshotDirectory> {
        let Self { original, directory, .. } = self;
        let file = directory.change_times();
        off_thread(move || original.write_change_times(&file)).await??;
        Ok(directory)
    }
}
