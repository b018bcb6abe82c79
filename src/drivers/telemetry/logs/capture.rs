//! The way of bytes from a container's pipe into its log.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use mill_drivers_system::files;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::task::JoinHandle;
use tracing::{debug, info, warn};

use super::archive::{self, Archive};
use super::layout::{self, Bounds, SegmentId};
use super::pipe::{self, Step};
use super::segment::Segment;
use super::{Capture, CopyReport, LogError, Now, StreamName};
use super::{index, space};

/// Most bytes that one go moves: a container that never pauses mustn't keep its reader from hearing orders.
const GO_BYTES_MAX: u64 = 1 << 20;

/// Bytes read at a time where splice can't be had, or where they are dropped: what a pipe holds by default.
const BUFFER_BYTES: usize = 64 << 10;

/// Interval at which a capture looks whether a lossless reader has made room. The pipe is full meanwhile.
const CLAIM_POLL: Duration = Duration::from_millis(2);

/// Captures a pipe into files.
pub(super) struct FifoCapture {
    pipe: AsyncFd<Arc<OwnedFd>>,
    /// Away while a go is under way.
    writer: Option<Box<Writer>>,
    /// Copy operation in progress on another thread. If a caller stops waiting, the next call finds it here.
    going: Option<JoinHandle<(Box<Writer>, CopyResult)>>,
}

/// Registers a pipe for readiness.
#[expect(unsafe_code, reason = "tokio can't see that an owned descriptor stays open")]
fn watched(pipe: Arc<OwnedFd>) -> io::Result<AsyncFd<Arc<OwnedFd>>> {
    // SAFETY: the `Arc` keeps the descriptor open and its number the same until the `AsyncFd` that owns it is gone.
    let registered = unsafe { AsyncFd::register_with_interest(pipe, Interest::READABLE) };
    registered.map_err(Into::into)
}

/// Result of one copy operation.
struct CopyResult {
    moved: CopyReport,
    end: CopyEnd,
}

/// Reason for the end of a copy operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CopyEnd {
    /// The pipe is empty.
    Empty,
    /// The operation has moved as much as one may.
    Enough,
    /// A lossless reader needs the segments that would have to go.
    Claimed,
}

impl FifoCapture {
    pub(super) async fn open(
        directory: PathBuf,
        name: StreamName,
        fifo: PathBuf,
        limits: (Bounds, Archive),
        now: Now,
    ) -> Result<Self, LogError> {
        let writer = tokio::task::spawn_blocking(move || Writer::open(directory, name, &fifo, limits, now));
        let writer = writer.await.map_err(|_| LogError::Interrupted)??;
        let pipe = watched(Arc::clone(&writer.pipe))
            .map_err(|source| LogError::Open { path: writer.directory.clone(), source })?;
        Ok(Self { pipe, writer: Some(Box::new(writer)), going: None })
    }

    /// As on a file system that knows no splice.
    #[cfg(test)]
    pub(super) fn without_splice(mut self) -> Self {
        if let Some(writer) = &mut self.writer {
            writer.splices = false;
        }
        self
    }

    /// One go, on a thread that may wait for the disk. Given up in the middle, it is the next one's result.
    async fn go(
        writer: &mut Option<Box<Writer>>,
        going: &mut Option<JoinHandle<(Box<Writer>, CopyResult)>>,
    ) -> Result<CopyResult, LogError> {
        if let Some(mut taken) = writer.take() {
            *going = Some(tokio::task::spawn_blocking(move || {
                let gone = taken.go();
                (taken, gone)
            }));
        }
        let under_way = going.as_mut().ok_or(LogError::Interrupted)?;
        let done = under_way.await;
        *going = None;
        let (back, gone) = done.map_err(|_| LogError::Interrupted)?;
        *writer = Some(back);
        Ok(gone)
    }
}

#[async_trait]
impl Capture for FifoCapture {
    async fn pump(&mut self) -> Result<CopyReport, LogError> {
        loop {
            let mut ready = self.pipe.readable().await.map_err(|_| LogError::Interrupted)?;
            let gone = Self::go(&mut self.writer, &mut self.going).await?;
            if gone.end == CopyEnd::Empty {
                // What came since then has made the pipe ready anew; this doesn't clear that.
                ready.clear_ready();
            }
            if gone.moved != CopyReport::default() {
                return Ok(gone.moved);
            }
            if gone.end == CopyEnd::Claimed {
                tokio::time::sleep(CLAIM_POLL).await;
            }
        }
    }

    async fn drain(&mut self) -> Result<CopyReport, LogError> {
        let mut all = CopyReport::default();
        loop {
            let gone = Self::go(&mut self.writer, &mut self.going).await?;
            all.kept += gone.moved.kept;
            all.dropped += gone.moved.dropped;
            match gone.end {
                CopyEnd::Empty => return Ok(all),
                CopyEnd::Enough => {}
                CopyEnd::Claimed => tokio::time::sleep(CLAIM_POLL).await,
            }
        }
    }
}

/// The blocking side.
struct Writer {
    pipe: Arc<OwnedFd>,
    directory: PathBuf,
    name: StreamName,
    bounds: Bounds,
    /// The alloc's own limit. With 0, its output is discarded.
    size_limit: u64,
    segment_bytes: u64,
    /// Has the size limit of the cluster's settings.
    archive: Archive,
    now: Now,
    /// Made when the first byte comes: most containers write to one stream only.
    segment: Option<Segment>,
    next_number: u32,
    /// Dropped before there was a segment to note it in.
    dropped_before: u64,
    /// True while bytes are being dropped. Only the beginning and the end of that are logged.
    dropping: bool,
    splices: bool,
}

impl Writer {
    fn open(
        directory: PathBuf,
        name: StreamName,
        fifo: &Path,
        limits: (Bounds, Archive),
        now: Now,
    ) -> Result<Self, LogError> {
        let pipe = pipe::open_pipe(fifo)?;
        pipe::claim(&pipe, fifo)?;
        // If that can't be, output is dropped and counted until it can.
        let _ = files::create_private_directory(&directory);
        let segments = layout::segments(&directory, name.stream).unwrap_or_default();
        let last = segments.into_iter().rfind(|id| id.incarnation == name.incarnation);
        let segment = last.and_then(|id| match Segment::resume(&directory, &name, id, now()) {
            Ok(segment) => Some(segment),
            Err(error) => {
                warn!(stream = %name, %error, "can't append to the log; starting a new file");
                None
            }
        });
        let (bounds, archive) = limits;
        let size_limit = archive::size_limit(&directory).unwrap_or(u64::MAX);
        let segment_bytes = bounds.narrowed(size_limit, space::segment_bytes_max(&directory)).segment;
        Ok(Self {
            size_limit,
            segment_bytes,
            pipe: Arc::new(pipe),
            directory,
            name,
            bounds,
            archive,
            now,
            segment,
            next_number: last.map_or(0, |id| id.number.saturating_add(1)),
            dropped_before: 0,
            dropping: false,
            splices: true,
        })
    }

    /// Moves bytes until the pipe is empty, or enough for one go.
    fn go(&mut self) -> CopyResult {
        if self.size_limit == 0 {
            return self.discard();
        }

        let mut moved = CopyReport::default();
        while moved.kept + moved.dropped < GO_BYTES_MAX {
            if !matches!(rustix::io::ioctl_fionread(&*self.pipe), Ok(1..)) {
                return CopyResult { moved, end: CopyEnd::Empty };
            }
            let step = match self.make_segment() {
                Ok(true) => self.step(),
                Ok(false) => return CopyResult { moved, end: CopyEnd::Claimed },
                Err(error) => self.drop_some(&error),
            };
            if step == CopyReport::default() {
                return CopyResult { moved, end: CopyEnd::Empty };
            }
            moved.kept += step.kept;
            moved.dropped += step.dropped;
        }
        CopyResult { moved, end: CopyEnd::Enough }
    }

    /// Moves some bytes, into the log if that can be.
    fn step(&mut self) -> CopyReport {
        let Some(segment) = &mut self.segment else { return CopyReport::default() };
        let room = usize::try_from(self.segment_bytes.saturating_sub(segment.size())).unwrap_or(usize::MAX);
        let step = match self.splices {
            true => pipe::splice_into(&self.pipe, &segment.log, segment.length, room),
            false => Step::NoSplice,
        };
        match step {
            Step::Moved(bytes) => {
                segment.grown(bytes, (self.now)());
                self.kept(bytes)
            }
            Step::Empty => CopyReport::default(),
            Step::Refused(error) => self.drop_some(&error),
            Step::NoSplice => {
                if std::mem::replace(&mut self.splices, false) {
                    warn!(
                        stream = %self.name,
                        "the file system doesn't support splice: output is copied, and killing mill can lose some of it"
                    );
                }
                self.copy_some(room)
            }
        }
    }

    /// Sees to it that there is a segment with room. Returns false if a lossless reader has to move on before.
    fn make_segment(&mut self) -> io::Result<bool> {
        // A record may come with the bytes, and a gap's before it.
        let full = |segment: &Segment| segment.size() + 2 * index::RECORD >= self.segment_bytes;
        if self.segment.as_ref().is_some_and(|segment| !full(segment)) {
            return Ok(true);
        }
        self.free_space();
        let bounds = self.bounds.widened(archive::size_limit(&self.archive.0).unwrap_or_default());
        let bounds = bounds.narrowed(self.size_limit, self.segment_bytes);
        if !layout::make_room(&self.directory, self.name.stream, bounds)? {
            return Ok(false);
        }
        let id = SegmentId { incarnation: self.name.incarnation, number: self.next_number };
        let start = self.segment.as_ref().map_or(0, |last| last.end());
        let mut made = Segment::create(&self.directory, self.name.stream, id, start)?;
        self.next_number = self.next_number.saturating_add(1);
        let dropped = std::mem::take(&mut self.dropped_before);
        if dropped > 0 {
            made.dropped(dropped, (self.now)());
        }
        self.segment = Some(made);
        Ok(true)
    }

    fn free_space(&self) {
        let Some(root) = layout::root_of(&self.directory) else { return };
        if let Err(error) = space::free(root, self.segment_bytes, root, &self.archive) {
            debug!(%error, "failed to remove old logs");
        }
    }

    fn discard(&self) -> CopyResult {
        let taken = pipe::take(&self.pipe, &mut vec![0; BUFFER_BYTES]).unwrap_or_default();
        let end = if taken == 0 { CopyEnd::Empty } else { CopyEnd::Enough };
        CopyResult { moved: CopyReport::default(), end }
    }

    /// Copies by read and write where splice isn't available.
    fn copy_some(&mut self, room: usize) -> CopyReport {
        let mut buffer = vec![0; BUFFER_BYTES.min(room)];
        let taken = pipe::take(&self.pipe, &mut buffer).unwrap_or_default();
        let Some(segment) = &mut self.segment else { return CopyReport::default() };
        let mut moved = CopyReport::default();
        let mut rest = buffer.get(..taken).unwrap_or_default();
        while !rest.is_empty() {
            match segment.log.write_at(rest, segment.length) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Ok(written) if written > 0 => {
                    let bytes = bytes(written);
                    segment.grown(bytes, (self.now)());
                    moved.kept += bytes;
                    rest = rest.get(written..).unwrap_or_default();
                }
                refused => {
                    moved.dropped = bytes(rest.len());
                    segment.dropped(moved.dropped, (self.now)());
                    let error = refused.err().unwrap_or_else(|| io::ErrorKind::WriteZero.into());
                    self.tell_of_dropping(&error);
                    return moved;
                }
            }
        }
        self.kept(moved.kept)
    }

    /// Takes bytes out of the pipe that can't be written, so that the container needn't wait.
    fn drop_some(&mut self, error: &io::Error) -> CopyReport {
        let mut buffer = vec![0; BUFFER_BYTES];
        let dropped = bytes(pipe::take(&self.pipe, &mut buffer).unwrap_or_default());
        if dropped > 0 {
            match &mut self.segment {
                Some(segment) => segment.dropped(dropped, (self.now)()),
                None => self.dropped_before += dropped,
            }
            self.tell_of_dropping(error);
        }
        CopyReport { kept: 0, dropped }
    }

    fn tell_of_dropping(&mut self, error: &io::Error) {
        if !std::mem::replace(&mut self.dropping, true) {
            warn!(stream = %self.name, %error, "output can't be written and is dropped");
        }
    }

    fn kept(&mut self, kept: u64) -> CopyReport {
        if kept > 0 && std::mem::replace(&mut self.dropping, false) {
            info!(stream = %self.name, "output is written again");
        }
        CopyReport { kept, dropped: 0 }
    }
}

fn bytes(count: usize) -> u64 {
    u64::try_from(count).unwrap_or(u64::MAX)
}
