//! Runs the timers, tasks and watches of an actor, and delivers their results as messages.
//!
//! They end with the run that started them, and send to that run's own mailbox, so no message of an earlier run reaches a
//! later one. Dropping a handle also cancels a message that already waits.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use thiserror::Error;
use tokio::sync::watch;
use tokio::task::AbortHandle;

use super::actor::{Crash, panic_text};
use super::any_actor::AnyMessage;
use super::mailbox::{Mailbox, Source, UNBOUNDED};

/// Cancels a task and its message when it is dropped.
struct CancelOnDrop {
    cancelled: Arc<AtomicBool>,
    abort: AbortHandle,
}

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.cancelled.store(true, Ordering::Release);
        self.abort.abort();
    }
}

/// A pending timer. If the handle is dropped, the message isn't handled, even if it already waits in the mailbox.
#[must_use = "a timer that is dropped is cancelled"]
pub struct TimerHandle {
    guard: CancelOnDrop,
}

impl TimerHandle {
    /// Cancels the timer, as dropping the handle does.
    pub fn cancel(self) {}
}

impl fmt::Debug for TimerHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Timer({})", if self.guard.abort.is_finished() { "fired" } else { "waits" })
    }
}

/// A running task. If the handle is dropped, the task is aborted at its next await, and its result isn't handled.
#[must_use = "a task that is dropped is aborted"]
pub struct TaskHandle {
    guard: CancelOnDrop,
    name: &'static str,
}

impl TaskHandle {
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Returns true if the task has ended. Its result may still wait in the mailbox.
    pub fn is_finished(&self) -> bool {
        self.guard.abort.is_finished()
    }
}

impl fmt::Debug for TaskHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Task({}, {})", self.name, if self.is_finished() { "ended" } else { "runs" })
    }
}

/// A task panicked.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("task `{task}` panicked: {text}")]
pub struct TaskPanicked {
    pub task: &'static str,
    pub text: String,
}

/// Converts the result of a task into a message.
pub(super) type IntoMessage<T> = Box<dyn FnOnce(Result<T, TaskPanicked>) -> AnyMessage + Send>;

pub(super) fn timer(mailbox: &Mailbox, delay: Duration, msg: AnyMessage) -> TimerHandle {
    let fire = async move {
        tokio::time::sleep(delay).await;
        msg
    };
    TimerHandle { guard: send_when_ready(mailbox, Box::pin(fire)) }
}

pub(super) fn task<T: Send + 'static>(
    mailbox: &Mailbox,
    name: &'static str,
    future: BoxFuture<'static, T>,
    into_message: IntoMessage<T>,
) -> TaskHandle {
    let run = async move {
        let result = AssertUnwindSafe(future).catch_unwind().await;
        into_message(result.map_err(|panic| TaskPanicked { task: name, text: panic_text(&*panic) }))
    };
    TaskHandle { guard: send_when_ready(mailbox, Box::pin(run)), name }
}

pub(super) fn watch<T: Send + Sync + 'static>(
    mailbox: &Mailbox,
    mut watched: watch::Receiver<T>,
    msg: Box<dyn Fn() -> AnyMessage + Send>,
) {
    watched.mark_unchanged();
    let recipient = mailbox.clone();
    let is_waiting = Arc::new(AtomicBool::new(false));
    let notify = async move {
        while watched.changed().await.is_ok() {
            if !is_waiting.swap(true, Ordering::AcqRel) {
                let _ =
                    recipient.put(msg(), Source::Watch { is_waiting: Arc::clone(&is_waiting) }, UNBOUNDED);
            }
        }
    };
    spawn(mailbox, Box::pin(notify));
}

fn send_when_ready(mailbox: &Mailbox, msg: BoxFuture<'static, AnyMessage>) -> CancelOnDrop {
    let cancelled = Arc::new(AtomicBool::new(false));
    let source = Source::Task { is_cancelled: Arc::clone(&cancelled) };
    let recipient = mailbox.clone();
    let send = async move {
        match AssertUnwindSafe(msg).catch_unwind().await {
            // The mailbox refuses only after the run has ended.
            Ok(msg) => drop(recipient.put(msg, source, UNBOUNDED)),
            // Otherwise the actor would wait forever for a message that can't be created.
            Err(panic) => recipient.run.fail(Crash::panicked(&*panic)),
        }
    };
    CancelOnDrop { cancelled, abort: spawn(mailbox, Box::pin(send)) }
}

/// Runs a future until it completes or the run ends.
fn spawn(mailbox: &Mailbox, future: BoxFuture<'static, ()>) -> AbortHandle {
    let ended = mailbox.run.ended.clone();
    let bounded = async move {
        let _ = ended.run_until_cancelled(future).await;
    };
    mailbox.run.tasks.spawn(bounded).abort_handle()
}
