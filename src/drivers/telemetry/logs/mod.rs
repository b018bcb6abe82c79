//! Captures the output of containers so that no crash of Mill loses any of it, keeps it within limits, and reads it
//! back by time.
//!
//! # Why
//!
//! A container writes into a FIFO (its shim does; docs/architecture.md). The reader must neither lose bytes when it is
//! killed nor make the container wait:
//!
//! - **A kill loses nothing.** The capture opens the FIFO for reading and writing, so it never sees an end of file.
//!   It moves bytes with `splice(2)` straight into a file, at an offset that it tracks. Bytes leave the pipe exactly
//!   when they are in the file, in one system call that a signal can't interrupt between the two. (`O_APPEND` files
//!   refuse splice, hence the offset.) A `read` and a `write` would lose the bytes between them. This was seen to
//!   work on ext4 and tmpfs (Linux 6.18). Where a file system refuses splice (`EINVAL`), the capture reads and
//!   writes, and a kill between the two can lose up to 64 KB. The capture logs this once.
//! - **Times are stored beside the output, not inside.** A log file holds the container's bytes and nothing else. Its
//!   *index* gets a record after each splice, with the offset reached and the time. After a crash the length of the
//!   log is authoritative: bytes that no record covers get the time of the restart, and a torn record is cut off.
//! - **A full disk never blocks a container.** Bytes that can't be written are read and dropped, counted, and shown
//!   to readers as a gap. The count survives a kill: it is overwritten in place, in a block that the index has had
//!   since it was created.
//! - **The pipe is always held open.** A pipe's bytes vanish with the last process that has it open. If the plane is
//!   dead and the container ends, the daemon's [`Logs::hold`] keeps the pipe open until the plane reports the stream
//!   drained. If both are dead, systemd does: the plane keeps captured pipes in its store ([`mill_drivers_system::systemd`]).
//!
//! # Files
//!
//! `<data>/allocs/<ALLOC>/logs/`: `stdout.3.fifo`, `stdout.3.0.log`, `stdout.3.0.index`, `stdout.3.1.log` … (stream,
//! incarnation, number of the segment). A segment takes `limits::LOG_SEGMENT_BYTES` with its index. A stream of an
//! alloc takes at most the setting `log-size` over all its incarnations, and may always take three segments. The oldest
//! is removed first, and `stdout.removed` records the time up to which output was removed. Readers need no capture: they
//! work while it is down and while files are removed during reading.
//!
//! The directory of a forgotten alloc moves to `<data>/logs` (`archive.rs`). The daemon holds each service's logs in both
//! places to the size and the age of the settings (`prune.rs`). An alloc may have a smaller limit of its own, in its
//! `size-limit`. A disk that runs short overrides all of these (`space.rs`).
//!
//! A *lossless* reader makes the program wait rather than lose output. It holds a shared lock on the segment that it
//! reads, and before there is one on `stdout.reader`. The capture removes no locked segment and none after it; it
//! leaves the output in the pipe until the reader has moved on. The kernel unlocks the files of a reader that died.

mod archive;
mod capture;
mod claim;
mod cursor;
#[cfg(any(test, feature = "fakes"))]
mod fake;
mod files;
mod index;
mod layout;
mod merge;
mod pipe;
mod prune;
mod search;
mod segment;
mod space;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use mill_model::{AllocId, Incarnation, ProjectName, RetainedLog, Timestamp, Workload};
use thiserror::Error;
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};

#[cfg(any(test, feature = "fakes"))]
pub use fake::{FakeCapture, FakeLogs};
pub use files::FileLogs;
pub use prune::Retention;
pub use search::Pattern;

/// Wall time, for the index.
pub type Now = Arc<dyn Fn() -> Timestamp + Send + Sync>;

/// One of a container's outputs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Stream {
    Stdout,
    Stderr,
}

impl Stream {
    /// Both of them.
    pub const ALL: [Self; 2] = [Self::Stdout, Self::Stderr];

    /// `stdout` or `stderr`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Stdout => "stdout",
            Self::Stderr => "stderr",
        }
    }
}

impl fmt::Display for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// An output of one run of a container.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamName {
    pub alloc: AllocId,
    /// Of which run.
    pub incarnation: Incarnation,
    pub stream: Stream,
}

impl fmt::Display for StreamName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.alloc, self.incarnation, self.stream)
    }
}

/// Output of one stream and one time: whole lines, or a part of one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunk {
    /// Time at which the first byte of each of its lines was captured, by the node's clock.
    pub at: Timestamp,
    pub alloc: AllocId,
    /// Of which run.
    pub incarnation: Incarnation,
    pub stream: Stream,
    /// The lines with their line feeds. A last line without one is continued by the next output, or was the last.
    pub bytes: Bytes,
    /// Number of bytes that are missing here, 0 if it isn't known. `bytes` is then a line that says so. They
    /// couldn't be written, or were removed before they were read.
    pub missing: Option<u64>,
}

impl Chunk {
    /// Returns true if the last line has no line feed yet.
    pub fn is_open(&self) -> bool {
        !self.bytes.ends_with(b"\n")
    }
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Runs {
    /// All that are kept.
    #[default]
    All,
    /// One of them. Which one is the last or the one before is the alloc's to say: a run that printed nothing has no
    /// files.
    Only(Incarnation),
}

#[derive(Debug, Default, Clone)]
pub struct Query {
    /// Only the last so many lines of those already there.
    pub tail: Option<usize>,
    /// Only lines since then.
    pub since: Option<Timestamp>,
    /// Only lines up to then. A reader that follows ends at that time.
    pub until: Option<Timestamp>,
    /// Only the lines that match. `tail` counts those.
    pub pattern: Option<Pattern>,
    /// True to begin with a notice if output since `since` was removed.
    pub marks_removed: bool,
    pub runs: Runs,
    /// True to continue with output that is written from now on.
    pub follow: bool,
    /// True to make the program wait rather than lose output that isn't read yet.
    pub lossless: bool,
    /// Time between two looks for new output. `None`: so short that a person notices none.
    pub pause: Option<Duration>,
}

/// Output in order of time, as it is read. Dropping it ends the reading.
#[derive(Debug)]
pub struct Output {
    chunks: mpsc::Receiver<Result<Chunk, LogError>>,
    /// Up to when lines of each output were removed to make room, as far as some were.
    removed: BTreeMap<Stream, Timestamp>,
    complete: CancellationToken,
    /// Ends a search that finds nothing, and so never notices that its receiver is gone.
    _searching: DropGuard,
}

impl Output {
    /// The next chunk; `None` when all are read. While following, `None` only once the output [is complete].
    ///
    /// [is complete]: Self::when_complete
    pub async fn next(&mut self) -> Option<Result<Chunk, LogError>> {
        self.chunks.recv().await
    }

    /// Token to be cancelled when no container writes any more. A reader that follows then ends, once the alloc's
    /// pipes are drained and all is read.
    pub fn when_complete(&self) -> CancellationToken {
        self.complete.clone()
    }

    /// Up to which moment lines of an output, or of either, had been removed to make room when the reading began;
    /// `None`: none had.
    pub fn removed_until(&self, stream: Option<Stream>) -> Option<Timestamp> {
        match stream {
            Some(stream) => self.removed.get(&stream).copied(),
            None => self.removed.values().max().copied(),
        }
    }

    /// The rest of them.
    ///
    /// # Errors
    /// The first that reading met.
    pub async fn collect(mut self) -> Result<Vec<Chunk>, LogError> {
        let mut chunks = vec![];
        while let Some(chunk) = self.next().await {
            chunks.push(chunk?);
        }
        Ok(chunks)
    }
}

impl futures::Stream for Output {
    type Item = Result<Chunk, LogError>;

    fn poll_next(
        mut self: std::pin::Pin<&mut Self>,
        context: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<Self::Item>> {
        self.chunks.poll_recv(context)
    }
}

/// Result of one copy operation of a capture.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct CopyReport {
    /// Bytes now in the log.
    pub kept: u64,
    /// Bytes that couldn't be written and were dropped.
    pub dropped: u64,
}

/// Error of a log operation.
#[derive(Debug, Error)]
pub enum LogError {
    /// A pipe or directory couldn't be made.
    #[error("failed to make {}", path.display())]
    Make {
        path: PathBuf,
        /// The system's reason.
        source: io::Error,
    },
    /// A pipe or file couldn't be opened.
    #[error("failed to open {}", path.display())]
    Open {
        path: PathBuf,
        /// The system's reason.
        source: io::Error,
    },
    /// Something else lies where the pipe should.
    #[error("{} isn't a pipe", path.display())]
    NoPipe { path: PathBuf },
    /// Another capture has the pipe.
    #[error("{} is read by another process", path.display())]
    Taken { path: PathBuf },
    /// A file couldn't be read.
    #[error("failed to read {}", path.display())]
    Read {
        path: PathBuf,
        /// The system's reason.
        source: io::Error,
    },
    /// A file couldn't be removed.
    #[error("failed to remove {}", path.display())]
    Remove {
        path: PathBuf,
        /// The system's reason.
        source: io::Error,
    },
    /// The logs of a forgotten alloc couldn't be moved to the archive.
    #[error("failed to retain {}", path.display())]
    Retain {
        path: PathBuf,
        /// The system's reason.
        source: io::Error,
    },
    /// The thread that did it is gone; the capture must be made anew.
    #[error("the work was interrupted")]
    Interrupted,
}

/// Holds a pipe open until it is dropped, so that the pipe's bytes aren't lost.
pub type PipeHandle = Box<dyn Send + Sync>;

/// The output of this node's containers.
#[async_trait]
pub trait Logs: Send + Sync + 'static {
    /// Returns the path of a stream's pipe, which may not exist yet.
    fn fifo(&self, name: &StreamName) -> PathBuf;

    /// Every pipe that there is: those of runs whose output isn't drained.
    async fn pipes(&self) -> Result<Vec<StreamName>, LogError>;

    /// Every alloc that has logs or pipes.
    async fn allocs(&self) -> Result<Vec<AllocId>, LogError>;

    /// Makes a stream's pipe, unless it is there already, and holds it open.
    async fn hold(&self, name: &StreamName) -> Result<PipeHandle, LogError>;

    /// Removes a stream's pipe: it is drained. Nothing happens if it is gone.
    async fn release(&self, name: &StreamName) -> Result<(), LogError>;

    /// Begins to capture, or goes on with what an earlier capture left. One capture at a time has a pipe.
    async fn capture(&self, name: &StreamName, fifo: &Path) -> Result<Box<dyn Capture>, LogError>;

    /// Lets go of the pipes that are held beyond this process's end, but for those of the streams of these names.
    fn keep_only(&self, _wanted: &BTreeSet<String>) {}

    /// Reads an alloc's log. An alloc without one has no output.
    async fn read(&self, alloc: &AllocId, query: Query) -> Result<Output, LogError>;

    /// Records the service of an alloc that has pipes or logs, so that these are retained.
    async fn set_owner(&self, alloc: &AllocId, workload: &Workload) -> Result<(), LogError>;

    /// Limits each stream of an alloc, before it is captured. With 0, its output is discarded.
    async fn set_size(&self, alloc: &AllocId, bytes: u64) -> Result<(), LogError>;

    /// Retains the log of a forgotten alloc, or removes it if it has no owner. Nothing happens if there is none.
    async fn retire(&self, alloc: &AllocId) -> Result<(), LogError>;

    /// Lists the retained logs of a project, or of all.
    async fn retained(&self, project: Option<&ProjectName>) -> Result<Vec<RetainedLog>, LogError>;

    /// Reads a retained log. One that is gone has no output.
    async fn read_retained(&self, log: &RetainedLog, query: Query) -> Result<Output, LogError>;

    /// Removes the oldest output if its disk is short of space.
    async fn free_space(&self) -> Result<(), LogError>;

    /// Removes the output that isn't to be kept, and lets running containers use the size limit.
    async fn prune(&self, retention: Retention) -> Result<(), LogError>;
}

/// A capture under way.
#[async_trait]
pub trait Capture: Send + 'static {
    /// Waits for output and moves some of it. May be given up at any time: nothing is lost, and what was moved
    /// meanwhile is part of the next answer.
    async fn pump(&mut self) -> Result<CopyReport, LogError>;

    /// Moves what is in the pipe now, until there is nothing more.
    async fn drain(&mut self) -> Result<CopyReport, LogError>;
}
