//! Capture and reading on real pipes and files.

mod bounds;
mod capture;
mod fd_store;
mod lossless;
mod reading;
mod retention;
mod search;
mod space;

use std::collections::VecDeque;
use std::io::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use mill_model::{AllocId, Incarnation, Timestamp};

use super::capture::FifoCapture;
use super::layout::Bounds;
use super::*;

/// Logs in a directory of their own, with a clock that tests set.
struct Rig {
    directory: tempfile::TempDir,
    now: Arc<AtomicU64>,
    bounds: Bounds,
}

impl Rig {
    fn new() -> Self {
        Self::bounded(Bounds::default())
    }

    fn bounded(bounds: Bounds) -> Self {
        let now = Arc::new(AtomicU64::new(1));
        let rig = Self { directory: tempfile::tempdir().unwrap(), now, bounds };
        std::fs::create_dir(rig.root()).unwrap();
        rig
    }

    fn root(&self) -> PathBuf {
        self.directory.path().join("allocs")
    }

    fn logs(&self) -> FileLogs {
        let now = Arc::clone(&self.now);
        let now: Now = Arc::new(move || Timestamp(now.load(Ordering::SeqCst)));
        FileLogs::new(self.root(), now, Duration::from_millis(1)).bounded(self.bounds)
    }

    fn at(&self, now: u64) {
        self.now.store(now, Ordering::SeqCst);
    }

    async fn all(&self) -> Vec<Line> {
        self.read(Query::default()).await
    }

    async fn read(&self, query: Query) -> Vec<Line> {
        read(&self.logs(), query).await
    }

    async fn follow(&self, query: Query) -> Lines {
        let output = self.logs().read(&alloc(), Query { follow: true, ..query }).await.unwrap();
        Lines { output, ready: VecDeque::new() }
    }

    /// Files under the directory, without pipes.
    fn files(&self) -> Vec<(String, u64)> {
        let logs = layout::directory(&self.root(), &alloc());
        let entries = std::fs::read_dir(logs).unwrap().map(|entry| entry.unwrap());
        let named = entries.map(|e| (e.file_name().into_string().unwrap(), e.metadata().unwrap().len()));
        let mut files: Vec<_> =
            named.filter(|(name, _)| !name.ends_with(".fifo") && !name.ends_with(".removed")).collect();
        files.sort();
        files
    }
}

/// A container's end of a stream, its holder, and its capture.
struct Running {
    name: StreamName,
    writer: std::fs::File,
    _held: PipeHandle,
    capture: FifoCapture,
}

impl Running {
    async fn begin(rig: &Rig, incarnation: u32, stream: Stream) -> Self {
        let name = name(incarnation, stream);
        let logs = rig.logs();
        let held = logs.hold(&name).await.unwrap();
        let fifo = logs.fifo(&name);
        let writer = std::fs::OpenOptions::new().write(true).open(&fifo).unwrap();
        let capture = logs.open_capture(&name, &fifo).await.unwrap();
        Self { name, writer, _held: held, capture }
    }

    /// Prints, and has it captured.
    async fn print(&mut self, text: &str) -> CopyReport {
        self.writer.write_all(text.as_bytes()).unwrap();
        self.capture.drain().await.unwrap()
    }

    /// The capture is killed and begun anew.
    async fn restart(self, rig: &Rig) -> Self {
        let Self { name, writer, _held, capture } = self;
        drop(capture);
        let logs = rig.logs();
        let capture = logs.open_capture(&name, &logs.fifo(&name)).await.unwrap();
        Self { name, writer, _held, capture }
    }
}

fn alloc() -> AllocId {
    "web-7k2f".parse().unwrap()
}

fn name(incarnation: u32, stream: Stream) -> StreamName {
    StreamName { alloc: alloc(), incarnation: Incarnation(incarnation), stream }
}

fn texts(lines: &[Line]) -> Vec<&str> {
    lines.iter().map(|line| line.text.as_str()).collect()
}

/// Polls until `so` holds.
async fn until(what: &str, so: impl Fn() -> bool) {
    for _ in 0..10_000 {
        if so() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    panic!("never came: {what}");
}

/// A line of a chunk.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Line {
    at: Timestamp,
    incarnation: Incarnation,
    stream: Stream,
    text: String,
    is_open: bool,
    missing: Option<u64>,
}

fn lines(chunk: &Chunk) -> Vec<Line> {
    let Chunk { at, incarnation, stream, missing, .. } = *chunk;
    let parts = chunk.bytes.split_inclusive(|byte| *byte == b'\n');
    let line = |part: &[u8]| {
        let is_open = !part.ends_with(b"\n");
        let text = String::from_utf8_lossy(part.strip_suffix(b"\n").unwrap_or(part)).into_owned();
        Line { at, incarnation, stream, text, is_open, missing }
    };
    parts.map(line).collect()
}

async fn read(logs: &FileLogs, query: Query) -> Vec<Line> {
    let chunks = logs.read(&alloc(), query).await.unwrap().collect().await.unwrap();
    chunks.iter().flat_map(lines).collect()
}

/// Output that is followed, line by line.
struct Lines {
    output: Output,
    ready: VecDeque<Line>,
}

impl Lines {
    async fn next(&mut self) -> Line {
        loop {
            if let Some(line) = self.ready.pop_front() {
                return line;
            }
            let next = tokio::time::timeout(Duration::from_secs(30), self.output.next()).await;
            self.ready.extend(lines(&next.expect("no line came").expect("the lines ended").unwrap()));
        }
    }
}
