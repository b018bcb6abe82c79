//! Captures one stream.
//!
//! - owns: the capture of one container's output
//! - messages from: the readers' room, its own capture
//! - fails when: the pipe can't be opened or has another reader (an earlier life's last write, for a moment)
//! - restarted by: the readers' room, however often

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use mill_drivers_telemetry::logs::{Capture, CopyReport, LogError, Logs, StreamName};
use serde_json::{Value, json};
use strum::IntoStaticStr;
use tokio::sync::Notify;

use crate::kit::{self, ActorContext, Address, Crash, TaskHandle, TaskPanicked};

#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub(super) enum Msg {
    /// The container is gone: what is in the pipe is all that will come.
    Ended,
    /// The capture has ended.
    Captured(Result<Result<(), LogError>, TaskPanicked>),
}

#[derive(Clone)]
pub(super) struct Args {
    pub(super) name: StreamName,
    pub(super) fifo: PathBuf,
    /// True if the container is gone. A message also reports this, for a task that waits for output.
    pub(super) ended: Arc<AtomicBool>,
    pub(super) logs: Arc<dyn Logs>,
    pub(super) readers: Address<super::Msg>,
}

/// Amounts of output moved in this run.
#[derive(Default)]
struct Counts {
    kept: AtomicU64,
    dropped: AtomicU64,
}

impl Counts {
    fn add(&self, moved: CopyReport) {
        self.kept.fetch_add(moved.kept, Ordering::Relaxed);
        self.dropped.fetch_add(moved.dropped, Ordering::Relaxed);
    }
}

pub(super) struct Reader {
    name: StreamName,
    readers: Address<super::Msg>,
    counts: Arc<Counts>,
    /// Rung when the container is gone.
    end: Arc<Notify>,
    ended: Arc<AtomicBool>,
    _capturing: Option<TaskHandle>,
}

impl Reader {
    fn captured(&self, result: Result<Result<(), LogError>, TaskPanicked>) -> Result<(), Crash> {
        result??;
        // A room that is between two lives starts this one anew, and it is drained again.
        let _ = self.readers.tell(super::Msg::Drained(self.name.clone()));
        Ok(())
    }
}

/// Captures until the container is gone and nothing is left.
async fn capture(
    mut capture: Box<dyn Capture>,
    end: Arc<Notify>,
    counts: Arc<Counts>,
) -> Result<(), LogError> {
    loop {
        tokio::select! {
            biased;
            () = end.notified() => break,
            moved = capture.pump() => counts.add(moved?),
        }
    }
    counts.add(capture.drain().await?);
    Ok(())
}

impl kit::Actor for Reader {
    type Msg = Msg;
    type Args = Args;

    async fn start(ctx: &ActorContext<Self>, args: Args) -> Result<Self, Crash> {
        let Args { name, fifo, ended, logs, readers } = args;
        let opened = logs.capture(&name, &fifo).await;
        let gone = |source: &io::Error| source.kind() == io::ErrorKind::NotFound;
        let mut state = Self {
            name,
            readers,
            counts: Arc::default(),
            end: Arc::new(Notify::new()),
            ended,
            _capturing: None,
        };
        match opened {
            Ok(opened) => {
                if state.ended.load(Ordering::Acquire) {
                    state.end.notify_one();
                }
                let work = capture(opened, Arc::clone(&state.end), Arc::clone(&state.counts));
                state._capturing = Some(ctx.spawn_task("capture", work, Msg::Captured));
            }
            // The daemon has removed it because it was drained, and the tables don't say so yet.
            Err(LogError::Open { source, .. }) if gone(&source) && state.ended.load(Ordering::Acquire) => {
                state.captured(Ok(Ok(())))?;
            }
            Err(error) => return Err(error.into()),
        }
        Ok(state)
    }

    async fn handle(&mut self, _me: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        match msg {
            Msg::Ended => self.end.notify_one(),
            Msg::Captured(result) => self.captured(result)?,
        }
        Ok(())
    }

    fn observe(&self) -> Value {
        json!({
            "kept_bytes": self.counts.kept.load(Ordering::Relaxed),
            "dropped_bytes": self.counts.dropped.load(Ordering::Relaxed),
            "ended": self.ended.load(Ordering::Acquire),
        })
    }
}
