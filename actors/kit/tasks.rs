//! Timers, tasks and watches: what an actor sends off and hears of again as a message.
//!
//! All end with the life that began them, and put their message into that life's own mailbox: nothing of an
//! earlier life reaches a later one. A dropped handle also takes back a message that already waits.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt as _;
use thiserror::Error;
use tokio::sync::watch;
use tokio::task::AbortHandle;

use super::actor::{Crash, Message, panic_text};
use super::address::{Mailbox, Source};

/// The hold on an errand: dropped, it ends it.
struct Hold {
    cancelled: Arc<AtomicBool>,
    abort: AbortHandle,
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.cancelled.store(true, Ordering::Release);
        self.abort.abort();
    }
}

/// A message to oneself, later. Dropped, it never arrives, not even if it already waits in the mailbox.
#[must_use = "a timer that is dropped is cancelled"]
pub struct TimerHandle {
    hold: Hold,
}

impl TimerHandle {
    /// Takes it back; the same as dropping it.
    pub fn cancel(self) {}
}

impl fmt::Debug for TimerHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Timer({})", if self.hold.abort.is_finished() { "fired" } else { "waits" })
    }
}

/// Work beside the mailbox. Dropped, it is aborted at its next await, and its result never arrives.
#[must_use = "a task that is dropped is aborted"]
pub struct TaskHandle {
    hold: Hold,
    name: &'static str,
}

impl TaskHandle {
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Returns true if the task has ended. Its result may still wait in the mailbox.
    pub fn is_finished(&self) -> bool {
        self.hold.abort.is_finished()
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

pub(super) fn after<M: Message>(mailbox: &Mailbox<M>, delay: Duration, msg: M) -> TimerHandle {
    let cancelled = Arc::new(AtomicBool::new(false));
    let (to, source) = (mailbox.clone(), Source::Errand { is_cancelled: Arc::clone(&cancelled) });
    let abort = send_off(mailbox, async move {
        tokio::time::sleep(delay).await;
        // Refused only when the life is over, and its messages with it.
        let _ = to.put(msg, source, usize::MAX);
    });
    TimerHandle { hold: Hold { cancelled, abort } }
}

pub(super) fn task<M, F>(
    mailbox: &Mailbox<M>,
    name: &'static str,
    future: F,
    done: impl FnOnce(Result<F::Output, TaskPanicked>) -> M + Send + 'static,
) -> TaskHandle
where
    M: Message,
    F: Future + Send + 'static,
    F::Output: Send,
{
    let cancelled = Arc::new(AtomicBool::new(false));
    let (to, source) = (mailbox.clone(), Source::Errand { is_cancelled: Arc::clone(&cancelled) });
    // A future that is awaited by one that owns it is kept twice in that. In a box it isn't: the wait for a container's
    // end had grown to 14 KB so.
    let caught = Box::pin(AssertUnwindSafe(future).catch_unwind());
    let abort = send_off(mailbox, async move {
        let result = caught.await;
        let result = result.map_err(|panic| TaskPanicked { task: name, text: panic_text(&*panic) });
        match std::panic::catch_unwind(AssertUnwindSafe(|| done(result))) {
            Ok(msg) => {
                let _ = to.put(msg, source, usize::MAX);
            }
            // The room would wait for ever for a message that can't be made.
            Err(panic) => to.life.fail(Crash::panicked(&*panic)),
        }
    });
    TaskHandle { hold: Hold { cancelled, abort }, name }
}

pub(super) fn watch<M: Message, T: Send + Sync + 'static>(
    mailbox: &Mailbox<M>,
    mut watched: watch::Receiver<T>,
    msg: fn() -> M,
) {
    watched.mark_unchanged();
    let (to, is_waiting) = (mailbox.clone(), Arc::new(AtomicBool::new(false)));
    send_off(mailbox, async move {
        while watched.changed().await.is_ok() {
            if !is_waiting.swap(true, Ordering::AcqRel) {
                let _ = to.put(msg(), Source::Watch { is_waiting: Arc::clone(&is_waiting) }, usize::MAX);
            }
        }
    });
}

fn send_off<M>(mailbox: &Mailbox<M>, errand: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
    let over = mailbox.life.over.clone();
    let errand = Box::pin(errand);
    let bounded = async move {
        let _ = over.run_until_cancelled(errand).await;
    };
    mailbox.life.tasks.spawn(bounded).abort_handle()
}
