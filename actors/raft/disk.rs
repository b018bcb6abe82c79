//! Moves data to and from the log's directory: batches and snapshots of the state.

use mill_drivers_storage::disk::{Directory, DiskError};
use mill_model::Timings;
use mill_wal::{Batch, WalError};
use tokio::task::JoinError;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::{Args, BatchResult, Msg, Raft, SnapshotError, WriteError};
use crate::kit::{ActorContext, Crash, TaskPanicked};

/// Room that a snapshot leaves on the disk: the frames around it, its directory's entry, and the next segment's begin.
const SNAPSHOT_SPARE_BYTES: u64 = 1 << 20;

impl Raft {
    pub(super) fn written(&mut self, ctx: &ActorContext<Self>, written: BatchResult) -> Result<(), Crash> {
        if let Some((_, begun)) = self.writing.take() {
            metrics::histogram!("mill_raft_disk_write_duration_seconds").record(begun.elapsed());
        }
        let directory = match written.result {
            Ok(directory) => directory,
            Err(error) => return self.fail(ctx, error.into_crash()),
        };
        self.args.published.trouble.send_if_modified(|trouble| trouble.take().is_some());
        self.directory = Some(directory);
        self.replica.persisted(written.number);
        Ok(())
    }

    /// Nothing can be written any more. Who leads gives that away before it ends: the others would notice it only after an
    /// election timeout.
    fn fail(&mut self, ctx: &ActorContext<Self>, why: Crash) -> Result<(), Crash> {
        self.args.published.trouble.send_replace(Some(why.to_string()));
        if self.role.leader != Some(self.args.node) || self.successor().is_none() {
            return Err(why);
        }
        self.hand_over();
        self.failed = Some((why, ctx.send_after(ctx.timings().hand_over_deadline, Msg::GiveUp)));
        Ok(())
    }

    /// Ends by what made it unable to write, if anything did.
    pub(super) fn give_up(&mut self) -> Result<(), Crash> {
        self.failed.take().map_or(Ok(()), |(why, _)| Err(why))
    }

    /// Has the state written down, if the disk has room for it.
    pub(super) fn make_snapshot(&mut self, ctx: &ActorContext<Self>) {
        let (cluster, index) = (self.cluster.clone(), self.applied);
        let (disk, directory) = (self.args.disk.clone(), self.args.directory.clone());
        self.others.hold(index, cluster.clone());
        let write_down = move || {
            let data = cluster.to_snapshot();
            let (bytes, free) = (data.len() as u64, disk.free(&directory)?);
            match free >= bytes.saturating_add(SNAPSHOT_SPARE_BYTES) {
                true => Ok(data),
                false => Err(SnapshotError::NoRoom { bytes, free, directory }),
            }
        };
        let made = async move { tokio::task::spawn_blocking(write_down).await };
        let done = move |made| Msg::SnapshotMade { index, data: written_down(made) };
        self.snapshot = Some(ctx.spawn_task("snapshot", made, done));
    }

    pub(super) fn snapshot_made(
        &mut self,
        ctx: &ActorContext<Self>,
        index: u64,
        data: Result<Vec<u8>, SnapshotError>,
    ) -> Result<(), Crash> {
        self.snapshot = None;
        match data {
            Ok(data) => self.replica.snapshot_made(index, data),
            Err(error @ (SnapshotError::NoRoom { .. } | SnapshotError::Disk(_))) => {
                warn!(error = %Crash::from(error), "the Raft log can't be compacted, and keeps growing");
                self.again = Some(ctx.send_after(ctx.timings().snapshot_retry, Msg::Snapshot));
            }
            Err(error @ (SnapshotError::Task(_) | SnapshotError::Join(_))) => return Err(error.into()),
        }
        Ok(())
    }

    pub(super) fn write_batch(&mut self, ctx: &ActorContext<Self>, batch: Batch) -> Result<(), Crash> {
        let Some(mut directory) = self.directory.take() else {
            return Err(Crash::because("a batch was handed out while another is written"));
        };
        let number = batch.number;
        let write = async move {
            let perform = move || {
                batch.ops.iter().try_for_each(|op| directory.perform(op))?;
                Ok(directory)
            };
            tokio::task::spawn_blocking(perform).await
        };
        let done = move |result: Result<Result<Result<Box<dyn Directory>, _>, JoinError>, _>| {
            let result = match result {
                Ok(Ok(Ok(directory))) => Ok(directory),
                Ok(Ok(Err(error))) => Err(WriteError::Disk(error)),
                Ok(Err(error)) => Err(WriteError::Join(error)),
                Err(error) => Err(WriteError::Task(error)),
            };
            Msg::Written(BatchResult { number, result })
        };
        self.writing = Some((ctx.spawn_task("write", write, done), Instant::now()));
        Ok(())
    }
}

/// Opens the log's directory. What the life before was writing when it ended is still being written: that holds the
/// directory for another moment, and is no crash of this one.
pub(super) async fn open_directory(args: &Args, timings: &Timings) -> Result<Box<dyn Directory>, Crash> {
    let end = Instant::now() + timings.lock_patience;
    loop {
        let (disk, path) = (args.disk.clone(), args.directory.clone());
        match tokio::task::spawn_blocking(move || disk.open(&path)).await? {
            Err(DiskError::Locked { .. }) if Instant::now() < end => sleep(timings.lock_look).await,
            opened => return opened.map_err(Crash::external),
        }
    }
}

/// A member's log is gone.
#[derive(Debug, thiserror::Error)]
#[error("{} has no Raft log, but this node was a cluster member: restore it, or start with another directory", directory.display())]
pub(super) struct LogMissing {
    pub(super) directory: std::path::PathBuf,
}

/// A state that can't be written down is never taken for an empty one.
fn written_down(
    made: Result<Result<Result<Vec<u8>, SnapshotError>, JoinError>, TaskPanicked>,
) -> Result<Vec<u8>, SnapshotError> {
    made??
}

/// A disk that doesn't answer may do so later; a log that is damaged stays so.
pub(super) fn unreadable(error: WalError<DiskError>) -> Crash {
    match error {
        WalError::Read { source } => Crash::external(source),
        damaged => damaged.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_state_that_can_not_be_written_down_is_not_an_empty_one() {
        let panicked =
            tokio::task::spawn_blocking(|| -> Result<Vec<u8>, SnapshotError> { panic!("on purpose") }).await;
        assert!(matches!(written_down(Ok(panicked)), Err(SnapshotError::Join(_))));
        assert_eq!(written_down(Ok(Ok(Ok(vec![7])))).unwrap(), [7]);
    }
}
