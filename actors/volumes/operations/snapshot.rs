//! Makes local copies of volumes for a backup, and pauses their containers.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use mill_drivers::containers::{ContainerError, Containers, State};
use mill_drivers::off_thread;
use mill_drivers::tree::mirror::{Mirror, Original};
use mill_drivers::volumes::{MountedVolume, SnapshotDirectory};
use mill_model::{AllocId, ContainerName, Timestamp};
use tokio::runtime::Handle;
use tracing::warn;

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

pub(super) async fn list_running(
    containers: &impl Containers,
    allocs: &BTreeSet<AllocId>,
) -> Result<Vec<ContainerName>, ContainerError> {
    let found = try_join_all(allocs.iter().map(|alloc| containers.list(alloc))).await?.into_iter().flatten();
    Ok(found.filter(|it| matches!(it.state, State::Running { .. })).map(|it| it.name).collect())
}

/// Containers that are resumed when this value is dropped, at the latest.
pub(super) struct Frozen<C: Containers> {
    containers: C,
    names: Vec<ContainerName>,
    /// Pause before a runtime that doesn't answer is asked again.
    retry_after: Duration,
}

impl<C: Containers> Frozen<C> {
    pub(super) async fn freeze(
        containers: C,
        names: Vec<ContainerName>,
        retry_after: Duration,
    ) -> io::Result<Result<Self, ContainerError>> {
        let frozen = Self { containers, names, retry_after };
        let pause = async move {
            let results = join_all(frozen.names.iter().map(|name| frozen.containers.pause(name))).await;
            results.into_iter().collect::<Result<(), _>>().map(|()| frozen)
        };
        // It continues if the backup is cancelled. Else a pause might take effect after the containers were resumed.
        tokio::spawn(pause).await.map_err(io::Error::other)
    }

    /// Returns true if all were paused until now.
    pub(super) async fn thaw(mut self) -> bool {
        let results = join_all(self.names.iter().map(|name| self.containers.resume(name))).await;
        let mut failed = results.iter().map(Result::is_err);
        self.names.retain(|_| failed.next().unwrap_or(true));
        self.names.is_empty()
    }
}

impl<C: Containers> Drop for Frozen<C> {
    fn drop(&mut self) {
        // Without a runtime the daemon is ending. The next one resumes them when it lists them.
        let Ok(runtime) = Handle::try_current() else { return };
        for ContainerName { alloc, .. } in std::mem::take(&mut self.names) {
            let containers = self.containers.clone();
            let retry_after = self.retry_after;
            // The task outlives the volume's actor. Listing a container resumes it, and is no error if it isn't paused.
            runtime.spawn(async move {
                while let Err(error) = containers.list(&alloc).await {
                    warn!(%alloc, %error, "a container that a backup has paused isn't thawed yet; another attempt follows");
                    tokio::time::sleep(retry_after).await;
                }
            });
        }
    }
}
