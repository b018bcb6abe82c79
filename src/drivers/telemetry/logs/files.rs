//! Logs in files: the real driver.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use mill_drivers_system::files::unless_gone;
use mill_drivers_system::systemd::FdStore;
use mill_model::{AllocId, ProjectName, RetainedLog, Timestamp, Workload};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::archive::{self, Archive};
use super::capture::FifoCapture;
use super::cursor::RECORD_DELAY;
use super::layout::{self, Bounds};
use super::merge::{Batch, Merge};
use super::pipe::{self};
use super::{
    Capture, Chunk, LogError, Logs, Now, Output, PipeHandle, Query, Retention, Stream, StreamName, prune,
    space,
};

/// Chunks that wait for a slow reader, beyond the batch in hand: a few lines, or some megabytes of many.
const CHUNKS_AHEAD: usize = 16;

/// Logs of this node's containers, in files.
#[derive(Clone)]
pub struct FileLogs {
    root: PathBuf,
    archive: Archive,
    now: Now,
    /// Interval at which a follower checks for new output.
    poll: Duration,
    bounds: Bounds,
    /// Store that keeps captured pipes open after this process ends.
    store: FdStore,
}

impl FileLogs {
    /// Logs under `<data>/allocs` and `<data>/logs`; followers look for more every `poll` (`Timings::log_poll`).
    pub fn new(allocs: PathBuf, now: Now, poll: Duration) -> Self {
        let archive = Archive(allocs.with_file_name("logs"));
        Self { root: allocs, archive, now, poll, bounds: Bounds::default(), store: FdStore::default() }
    }

    /// The same; pipes that are captured lie in this store too, so that they are held also when this process and the
    /// daemon are both dead.
    #[must_use]
    pub fn kept_in(self, store: FdStore) -> Self {
        Self { store, ..self }
    }

    /// The same with other bounds, so that tests needn't write megabytes.
    #[cfg(test)]
    pub(super) fn bounded(self, bounds: Bounds) -> Self {
        Self { bounds, ..self }
    }

    /// The same under another directory.
    #[cfg(test)]
    pub(super) fn elsewhere(self, root: &Path) -> Self {
        Self { root: root.to_owned(), ..self }
    }

    async fn read_in(&self, directory: PathBuf, alloc: &AllocId, query: Query) -> Result<Output, LogError> {
        let (sender, chunks) = mpsc::channel(CHUNKS_AHEAD);
        let (complete, cancelled) = (CancellationToken::new(), CancellationToken::new());
        let _searching = cancelled.clone().drop_guard();
        let reader = Reader {
            now: Arc::clone(&self.now),
            ends_at: query.until.map(|until| until.after(RECORD_DELAY)),
            directory,
            follow: query.follow,
            poll: query.pause.unwrap_or(self.poll),
            complete: complete.clone(),
            sender,
        };
        let (directory, alloc) = (reader.directory.clone(), alloc.clone());
        let merge = blocking(move || {
            // After the places were found: what was removed until then is told, and what goes later is read.
            let opened = Merge::open(&directory, &alloc, &query, &cancelled);
            let removed = Stream::ALL.map(|stream| Ok((stream, layout::removed_until(&directory, stream)?)));
            let removed: io::Result<Vec<_>> = removed.into_iter().collect();
            opened
                .and_then(|merge| Ok((merge, removed?)))
                .map_err(|source| LogError::Read { path: directory, source })
        });
        let (merge, removed) = merge.await?;
        tokio::spawn(reader.run(merge));
        let removed = removed.into_iter().filter_map(|(stream, until)| Some((stream, until?))).collect();
        Ok(Output { chunks, removed, complete, _searching })
    }

    pub(super) async fn open_capture(&self, name: &StreamName, fifo: &Path) -> Result<FifoCapture, LogError> {
        let directory = layout::directory(&self.root, &name.alloc);
        let now = Arc::clone(&self.now);
        let limits = (self.bounds, self.archive.clone());
        let capture = FifoCapture::open(directory, name.clone(), fifo.to_owned(), limits, now).await?;
        let (store, label, fifo) = (self.store.clone(), name.to_string(), fifo.to_owned());
        // Opened once more: the store's must not have the capture's lock, which the next process takes.
        blocking(move || pipe::open_pipe(&fifo).map(|pipe| store.keep(&label, pipe.as_fd()))).await?;
        Ok(capture)
    }
}

#[async_trait]
impl Logs for FileLogs {
    fn fifo(&self, name: &StreamName) -> PathBuf {
        layout::fifo(&self.root, name)
    }

    async fn pipes(&self) -> Result<Vec<StreamName>, LogError> {
        let path = self.root.clone();
        blocking(move || layout::fifos(&path).map_err(|source| LogError::Read { path, source })).await
    }

    async fn allocs(&self) -> Result<Vec<AllocId>, LogError> {
        let path = self.root.clone();
        blocking(move || layout::allocs(&path).map_err(|source| LogError::Read { path, source })).await
    }

    async fn hold(&self, name: &StreamName) -> Result<PipeHandle, LogError> {
        let directory = layout::directory(&self.root, &name.alloc);
        let fifo = self.fifo(name);
        blocking(move || {
            // Programs print secrets.
            mill_drivers_system::files::create_private_directory(&directory)
                .map_err(|source| LogError::Make { path: directory, source })?;
            pipe::make(&fifo)?;
            Ok(Box::new(pipe::hold(&fifo)?) as PipeHandle)
        })
        .await
    }

    async fn release(&self, name: &StreamName) -> Result<(), LogError> {
        let path = self.fifo(name);
        blocking(move || layout::remove(&path).map_err(|source| LogError::Remove { path, source })).await
    }

    async fn capture(&self, name: &StreamName, fifo: &Path) -> Result<Box<dyn Capture>, LogError> {
        Ok(Box::new(self.open_capture(name, fifo).await?))
    }

    fn keep_only(&self, wanted: &BTreeSet<String>) {
        self.store.keep_only(|name| wanted.contains(name));
    }

    async fn read(&self, alloc: &AllocId, query: Query) -> Result<Output, LogError> {
        self.read_in(layout::directory(&self.root, alloc), alloc, query).await
    }

    async fn set_owner(&self, alloc: &AllocId, workload: &Workload) -> Result<(), LogError> {
        let (path, workload) = (layout::directory(&self.root, alloc), workload.clone());
        blocking(move || {
            archive::set_owner(&path, &workload).map_err(|source| LogError::Make { path, source })
        })
        .await
    }

    async fn set_size(&self, alloc: &AllocId, bytes: u64) -> Result<(), LogError> {
        let path = layout::directory(&self.root, alloc);
        blocking(move || {
            archive::set_size_limit(&path, bytes).map_err(|source| LogError::Make { path, source })
        })
        .await
    }

    async fn free_space(&self) -> Result<(), LogError> {
        let Self { root, archive, .. } = self.clone();
        blocking(move || {
            [&root, &archive.0].into_iter().try_for_each(|place| {
                space::free(place, 0, &root, &archive)
                    .map_err(|source| LogError::Remove { path: place.clone(), source })
            })
        })
        .await
    }

    async fn retire(&self, alloc: &AllocId) -> Result<(), LogError> {
        let Self { root, archive, .. } = self.clone();
        let path = layout::directory(&root, alloc);
        let alloc = alloc.clone();
        blocking(move || {
            let taken = archive.take(&root, &alloc);
            // If a prune has just removed the service's directory, the next attempt works. After other errors, such as a
            // full disk, the logs must not pile up.
            if !taken.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
                unless_gone(fs::remove_dir_all(&path))
                    .map_err(|source| LogError::Remove { path: path.clone(), source })?;
                // The alloc's own directory goes with the last that is in it; it may not be ours.
                let _ = path.parent().map(fs::remove_dir);
            }
            taken.map_err(|source| LogError::Retain { path, source })
        })
        .await
    }

    async fn retained(&self, project: Option<&ProjectName>) -> Result<Vec<RetainedLog>, LogError> {
        let (archive, project) = (self.archive.clone(), project.cloned());
        blocking(move || {
            archive.list(project.as_ref()).map_err(|source| LogError::Read { path: archive.0, source })
        })
        .await
    }

    async fn read_retained(&self, log: &RetainedLog, query: Query) -> Result<Output, LogError> {
        self.read_in(self.archive.directory(log), &log.alloc, Query { follow: false, ..query }).await
    }

    async fn prune(&self, retention: Retention) -> Result<(), LogError> {
        let Self { root, archive, bounds, .. } = self.clone();
        blocking(move || {
            prune::prune(&root, &archive, bounds, &retention)
                .map_err(|source| LogError::Remove { path: archive.0, source })
        })
        .await
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, LogError> + Send + 'static,
) -> Result<T, LogError> {
    let work: Box<dyn FnOnce() -> _ + Send> = Box::new(work);
    tokio::task::spawn_blocking(work).await.unwrap_or(Err(LogError::Interrupted))
}

/// Feeds one receiver of output.
struct Reader {
    directory: PathBuf,
    follow: bool,
    now: Now,
    /// Time by which all the output that is asked for has been written.
    ends_at: Option<Timestamp>,
    poll: Duration,
    complete: CancellationToken,
    sender: mpsc::Sender<Result<Chunk, LogError>>,
}

impl Reader {
    async fn run(self, mut merge: Merge) {
        // Looks that found a line begun and nothing more of it.
        let mut waited = 0;
        loop {
            let follow = self.follow && self.ends_at.is_none_or(|end| (self.now)() < end);
            let may_be_last = !follow || self.complete.is_cancelled();
            let directory = self.directory.clone();
            let step = blocking(move || {
                let is_last = may_be_last && !(follow && layout::has_pipe(&directory).unwrap_or_default());
                Ok((merge.batch(is_last), is_last, merge))
            });
            let (batch, is_last, back) = match step.await {
                Ok((Ok(batch), is_last, back)) => (batch, is_last, back),
                Ok((Err(source), ..)) => {
                    let path = self.directory;
                    let _ = self.sender.send(Err(LogError::Read { path, source })).await;
                    return;
                }
                Err(error) => {
                    let _ = self.sender.send(Err(error)).await;
                    return;
                }
            };
            merge = back;
            let Batch { chunks, ended, partial } = batch;
            waited = if partial && chunks.is_empty() { waited + 1 } else { 0 };
            for chunk in chunks {
                if self.sender.send(Ok(chunk)).await.is_err() {
                    return;
                }
            }
            match ended {
                true if is_last => return,
                true if waited >= 2 => {
                    merge.flush();
                    waited = 0;
                }
                true => {
                    let pause = tokio::time::sleep(self.poll);
                    tokio::select! {
                        () = self.sender.closed() => return,
                        () = self.complete.cancelled(), if !may_be_last => {}
                        () = pause => {}
                    }
                }
                false => {}
            }
        }
    }
}
