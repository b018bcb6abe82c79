//! Runs each request in a new process of this program.
//!
//! The process reads the request as one line of JSON, and ends when its input does, so it doesn't outlive the daemon.

use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::Command;
use tokio::time::timeout;
use zeroize::Zeroizing;

use super::{StoreAnswer, StoreError, StoreRequest, Stores};

/// The only argument of a worker.
pub const WORKER_COMMAND: &str = "store-worker";

#[derive(Serialize, Deserialize)]
pub struct WorkerInput {
    pub request: StoreRequest,
    pub cache: PathBuf,
}

/// A line of a worker's output.
#[derive(Serialize, Deserialize)]
pub enum WorkerLine {
    /// It has made progress, and has dealt with so many bytes of files.
    Progress(u64),
    Done(Result<StoreAnswer, StoreError>),
}

#[derive(Debug, Clone)]
pub struct StoreWorkers {
    /// Time without progress after which a worker is killed.
    pub patience: Duration,
    /// Directory for copies of the repository's snapshot, index and tree files. They stay encrypted there.
    pub cache: PathBuf,
}

#[async_trait]
impl Stores for StoreWorkers {
    async fn run(&self, request: StoreRequest, done: Arc<AtomicU64>) -> Result<StoreAnswer, StoreError> {
        let failed = |error: std::io::Error| {
            StoreError::failed(format_args!("the backup store process failed: {error}"))
        };
        // That is this very version, also after the package was upgraded.
        let mut command = Command::new("/proc/self/exe");
        #[cfg(unix)]
        command.arg0("mill");
        command.arg(WORKER_COMMAND).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().map_err(failed)?;
        let (mut input, output) = child
            .stdin
            .take()
            .zip(child.stdout.take())
            .ok_or_else(|| failed(std::io::ErrorKind::BrokenPipe.into()))?;
        let request = WorkerInput { request, cache: self.cache.clone() };
        let line = Zeroizing::new(serde_json::to_string(&request).map_err(StoreError::failed)? + "\n");
        input.write_all(line.as_bytes()).await.map_err(failed)?;
        let mut lines = BufReader::new(output).lines();
        let before = done.load(Ordering::Relaxed);
        loop {
            let stalled = StoreError::Stalled { seconds: self.patience.as_secs() };
            let Some(line) =
                timeout(self.patience, lines.next_line()).await.map_err(|_| stalled)?.map_err(failed)?
            else {
                let status = child.wait().await.map_err(failed)?;
                return Err(StoreError::failed(format_args!(
                    "the backup store process exited with {status}"
                )));
            };
            match serde_json::from_str(&line).map_err(StoreError::failed)? {
                WorkerLine::Progress(bytes) => done.store(before + bytes, Ordering::Relaxed),
                WorkerLine::Done(answer) => return answer,
            }
        }
    }
}
