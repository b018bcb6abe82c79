//! Logs in memory, for tests: they can be told to fail, be slow, forget, and lie.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use mill_model::{AllocId, ProjectName, RetainedLog, Timestamp, Workload};
use tokio::sync::{Notify, mpsc};
use tokio_util::sync::CancellationToken;

use super::{
    Capture, Chunk, CopyReport, LogError, Logs, Output, PipeHandle, Query, Retention, Runs, Stream,
    StreamName,
};

/// Logs in memory. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct FakeLogs {
    inner: Arc<Mutex<Inner>>,
    /// Rung on every change.
    changed: Arc<Notify>,
}

#[derive(Debug, Default)]
struct Inner {
    pipes: BTreeMap<StreamName, Vec<u8>>,
    made: BTreeSet<StreamName>,
    held: BTreeMap<StreamName, usize>,
    captured: BTreeSet<StreamName>,
    /// One line each.
    lines: Vec<Chunk>,
    /// Up to when lines were forgotten.
    removed: BTreeMap<(AllocId, Stream), Timestamp>,
    owners: BTreeMap<AllocId, Workload>,
    retained: BTreeMap<RetainedLog, Vec<Chunk>>,
    now: Timestamp,
    failing: bool,
    is_unreadable: bool,
    dropping: bool,
    slow: Duration,
}

/// A pipe held in memory.
#[derive(Debug)]
struct FakeHeld {
    logs: FakeLogs,
    name: StreamName,
}

/// A capture in memory.
#[derive(Debug)]
pub struct FakeCapture {
    logs: FakeLogs,
    name: StreamName,
}

fn unreadable(alloc: &AllocId) -> LogError {
    let path = Path::new("/fake").join(alloc.as_str());
    LogError::Read { path, source: rustix::io::Errno::IO.into() }
}

fn is_selected(query: &Query, line: &Chunk) -> bool {
    (query.runs == Runs::All || query.runs == Runs::Only(line.incarnation))
        && query.since.is_none_or(|since| line.at >= since)
        && query.until.is_none_or(|until| line.at <= until)
        && query.pattern.as_ref().is_none_or(|pattern| pattern.select(line.clone()).is_some())
}

impl FakeLogs {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn change(&self, change: impl FnOnce(&mut Inner)) {
        change(&mut self.inner());
        self.changed.notify_waiters();
    }

    /// Simulates a container that writes whole lines. They are lost if no process holds or captures the pipe, as in
    /// the kernel.
    pub fn write(&self, name: &StreamName, text: &str) {
        self.change(|inner| {
            if inner.held.contains_key(name) || inner.captured.contains(name) {
                inner.pipes.entry(name.clone()).or_default().extend_from_slice(text.as_bytes());
            }
        });
    }

    /// Lines captured from now on are of this time.
    pub fn set_now(&self, now: Timestamp) {
        self.change(|inner| inner.now = now);
    }

    /// Makes every operation fail from now on, or succeed again.
    pub fn fail(&self, failing: bool) {
        self.change(|inner| inner.failing = failing);
    }

    /// Makes reading fail, also for those who follow, while writing goes on.
    pub fn be_unreadable(&self, is_unreadable: bool) {
        self.change(|inner| inner.is_unreadable = is_unreadable);
    }

    /// Sets the duration of every operation from now on.
    pub fn slow(&self, slow: Duration) {
        self.change(|inner| inner.slow = slow);
    }

    /// Makes the disk full from now on, or frees it again.
    pub fn fill(&self, full: bool) {
        self.change(|inner| inner.dropping = full);
    }

    /// Forgets the oldest lines but `kept`, as rotation does.
    pub fn forget(&self, kept: usize) {
        self.change(|inner| {
            let gone = inner.lines.len().saturating_sub(kept);
            let gone: Vec<Chunk> = inner.lines.drain(..gone).collect();
            for line in gone {
                let until = inner.removed.entry((line.alloc, line.stream)).or_default();
                *until = line.at.max(*until);
            }
        });
    }

    /// Lies: puts a line into the log that no container wrote.
    pub fn lie(&self, line: Chunk) {
        self.change(|inner| inner.lines.push(line));
    }

    /// Returns the pipes that are held open.
    pub fn held(&self) -> Vec<StreamName> {
        self.inner().held.keys().cloned().collect()
    }

    pub fn captured(&self) -> Vec<StreamName> {
        self.inner().captured.iter().cloned().collect()
    }

    async fn answer(&self, path: PathBuf) -> Result<(), LogError> {
        let (slow, failing) = {
            let inner = self.inner();
            (inner.slow, inner.failing)
        };
        if !slow.is_zero() {
            tokio::time::sleep(slow).await;
        }
        match failing {
            true => Err(LogError::Open { path, source: io::ErrorKind::Other.into() }),
            false => Ok(()),
        }
    }

    async fn follow(
        self,
        alloc: &AllocId,
        wanted: impl Fn(&Chunk) -> bool,
        mut next: usize,
        (to, complete): (mpsc::Sender<Result<Chunk, LogError>>, CancellationToken),
    ) {
        loop {
            let changed = self.changed.notified();
            if self.inner().is_unreadable {
                return drop(to.send(Err(unreadable(alloc))).await);
            }
            let (new, is_drained): (Vec<Chunk>, bool) = {
                let inner = self.inner();
                let lines = inner.lines.get(next..).unwrap_or_default();
                next = inner.lines.len();
                let is_drained = inner.made.iter().all(|name| name.alloc != *alloc);
                (lines.iter().filter(|line| wanted(line)).cloned().collect(), is_drained)
            };
            for line in new {
                if to.send(Ok(line)).await.is_err() {
                    return;
                }
            }
            let is_complete = complete.is_cancelled();
            if is_complete && is_drained {
                return;
            }
            tokio::select! {
                () = changed => {}
                () = complete.cancelled(), if !is_complete => {}
                () = to.closed() => return,
            }
        }
    }
}

impl Drop for FakeHeld {
    fn drop(&mut self) {
        self.logs.change(|inner| {
            if let Some(count) = inner.held.get_mut(&self.name) {
                *count -= 1;
                if *count == 0 {
                    inner.held.remove(&self.name);
                }
            }
            inner.lose_what_nobody_holds();
        });
    }
}

impl Drop for FakeCapture {
    fn drop(&mut self) {
        self.logs.change(|inner| {
            inner.captured.remove(&self.name);
            inner.lose_what_nobody_holds();
        });
    }
}

impl Inner {
    fn lose_what_nobody_holds(&mut self) {
        let (held, captured) = (&self.held, &self.captured);
        self.pipes.retain(|name, _| held.contains_key(name) || captured.contains(name));
    }

    fn capture(&mut self, name: &StreamName) -> CopyReport {
        let bytes = self.pipes.get_mut(name).map(std::mem::take).unwrap_or_default();
        let count = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        if bytes.is_empty() {
            return CopyReport::default();
        }
        let line = |bytes: &[u8], missing| Chunk {
            at: self.now,
            alloc: name.alloc.clone(),
            incarnation: name.incarnation,
            stream: name.stream,
            bytes: Bytes::copy_from_slice(bytes),
            missing,
        };
        if self.dropping {
            self.lines.push(line(format!("[{count} bytes dropped]\n").as_bytes(), Some(count)));
            return CopyReport { kept: 0, dropped: count };
        }
        let lines = bytes.split_inclusive(|byte| *byte == b'\n').map(|bytes| line(bytes, None));
        let lines: Vec<Chunk> = lines.collect();
        self.lines.extend(lines);
        CopyReport { kept: count, dropped: 0 }
    }
}

#[async_trait]
impl Logs for FakeLogs {
    fn fifo(&self, name: &StreamName) -> PathBuf {
        Path::new("/fake").join(name.to_string())
    }

    async fn pipes(&self) -> Result<Vec<StreamName>, LogError> {
        self.answer(PathBuf::from("/fake")).await?;
        Ok(self.inner().made.iter().cloned().collect())
    }

    async fn allocs(&self) -> Result<Vec<AllocId>, LogError> {
        self.answer(PathBuf::from("/fake")).await?;
        let inner = self.inner();
        let named =
            inner.made.iter().map(|name| &name.alloc).chain(inner.lines.iter().map(|line| &line.alloc));
        let allocs: BTreeSet<AllocId> = named.cloned().collect();
        Ok(allocs.into_iter().collect())
    }

    async fn hold(&self, name: &StreamName) -> Result<PipeHandle, LogError> {
        self.answer(self.fifo(name)).await?;
        self.change(|inner| {
            inner.made.insert(name.clone());
            *inner.held.entry(name.clone()).or_default() += 1;
        });
        Ok(Box::new(FakeHeld { logs: self.clone(), name: name.clone() }))
    }

    async fn release(&self, name: &StreamName) -> Result<(), LogError> {
        self.answer(self.fifo(name)).await?;
        self.change(|inner| {
            inner.made.remove(name);
        });
        Ok(())
    }

    async fn capture(&self, name: &StreamName, fifo: &Path) -> Result<Box<dyn Capture>, LogError> {
        self.answer(fifo.to_owned()).await?;
        let mut free = false;
        self.change(|inner| free = inner.captured.insert(name.clone()));
        match free {
            true => Ok(Box::new(FakeCapture { logs: self.clone(), name: name.clone() })),
            false => Err(LogError::Taken { path: fifo.to_owned() }),
        }
    }

    async fn read(&self, alloc: &AllocId, query: Query) -> Result<Output, LogError> {
        self.answer(Path::new("/fake").join(alloc.as_str())).await?;
        if self.inner().is_unreadable {
            return Err(unreadable(alloc));
        }
        let (sender, chunks) = mpsc::channel(64);
        let (of, alloc) = (alloc.clone(), alloc.clone());
        let asked = query.clone();
        let wanted = move |line: &Chunk| line.alloc == alloc && is_selected(&asked, line);
        let (there, next, removed) = {
            let inner = self.inner();
            let there: Vec<Chunk> = inner.lines.iter().filter(|line| wanted(line)).cloned().collect();
            let removed = |stream| Some((stream, *inner.removed.get(&(of.clone(), stream))?));
            (there, inner.lines.len(), Stream::ALL.into_iter().filter_map(removed).collect())
        };
        let skip = query.tail.map_or(0, |tail| there.len().saturating_sub(tail));
        let (logs, complete) = (self.clone(), CancellationToken::new());
        let ending = complete.clone();
        tokio::spawn(async move {
            for line in there.into_iter().skip(skip) {
                if sender.send(Ok(line)).await.is_err() {
                    return;
                }
            }
            if query.follow {
                logs.follow(&of, wanted, next, (sender, ending)).await;
            }
        });
        Ok(Output { chunks, removed, complete, _searching: CancellationToken::new().drop_guard() })
    }

    async fn set_owner(&self, alloc: &AllocId, workload: &Workload) -> Result<(), LogError> {
        self.answer(Path::new("/fake").join(alloc.as_str())).await?;
        self.inner().owners.insert(alloc.clone(), workload.clone());
        Ok(())
    }

    async fn set_size(&self, alloc: &AllocId, _: u64) -> Result<(), LogError> {
        self.answer(Path::new("/fake").join(alloc.as_str())).await
    }

    async fn free_space(&self) -> Result<(), LogError> {
        Ok(())
    }

    async fn retire(&self, alloc: &AllocId) -> Result<(), LogError> {
        self.answer(Path::new("/fake").join(alloc.as_str())).await?;
        self.change(|inner| {
            let lines: Vec<Chunk> = inner.lines.extract_if(.., |line| line.alloc == *alloc).collect();
            let times = lines.first().zip(lines.last()).map(|(first, last)| (first.at, last.at));
            if let Some((workload, (first_at, last_at))) = inner.owners.remove(alloc).zip(times) {
                inner
                    .retained
                    .insert(RetainedLog { workload, alloc: alloc.clone(), first_at, last_at }, lines);
            }
            inner.made.retain(|name| name.alloc != *alloc);
        });
        Ok(())
    }

    async fn retained(&self, project: Option<&ProjectName>) -> Result<Vec<RetainedLog>, LogError> {
        self.answer(PathBuf::from("/fake")).await?;
        let is_meant = |log: &&RetainedLog| project.is_none_or(|project| log.workload.project == *project);
        Ok(self.inner().retained.keys().filter(is_meant).cloned().collect())
    }

    async fn read_retained(&self, log: &RetainedLog, query: Query) -> Result<Output, LogError> {
        self.answer(Path::new("/fake").join(log.to_string())).await?;
        let copy = Self::default();
        copy.inner().lines = self.inner().retained.get(log).cloned().unwrap_or_default();
        copy.read(&log.alloc, Query { follow: false, ..query }).await
    }

    async fn prune(&self, retention: Retention) -> Result<(), LogError> {
        self.answer(PathBuf::from("/fake")).await?;
        let Retention { since, projects, .. } = retention;
        self.inner()
            .retained
            .retain(|log, _| log.last_at >= since && projects.contains(&log.workload.project));
        Ok(())
    }
}

#[async_trait]
impl Capture for FakeCapture {
    async fn pump(&mut self) -> Result<CopyReport, LogError> {
        loop {
            let changed = self.logs.changed.notified();
            self.logs.answer(self.logs.fifo(&self.name)).await?;
            let mut moved = CopyReport::default();
            {
                let mut inner = self.logs.inner();
                if inner.pipes.get(&self.name).is_some_and(|pipe| !pipe.is_empty()) {
                    moved = inner.capture(&self.name);
                }
            }
            if moved != CopyReport::default() {
                self.logs.changed.notify_waiters();
                return Ok(moved);
            }
            changed.await;
        }
    }

    async fn drain(&mut self) -> Result<CopyReport, LogError> {
        self.logs.answer(self.logs.fifo(&self.name)).await?;
        let mut moved = CopyReport::default();
        self.logs.change(|inner| moved = inner.capture(&self.name));
        Ok(moved)
    }
}
