//! Holds the state of one run of an actor, from its start to its end.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use mill_model::Timings;
use ractor::ActorRef;
use serde_json::Value;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::Span;

use super::actor::Crash;
use super::mailbox::Envelope;
use super::tree_node::ActorNode;

/// Data that a whole actor tree shares.
pub(super) struct TreeContext {
    pub(super) timings: Arc<Timings>,
    /// The span in which the tree was started: it carries the node, and is the parent of each actor's.
    pub(super) span: Span,
}

pub(super) enum RunEnd {
    /// The actor has stopped gracefully, by itself or on request.
    Stopped,
    /// By an error or panic, or because a child gave up.
    Crashed(Crash),
    /// An operator has restarted the actor.
    ManualRestart,
}

pub(super) struct ActorRun {
    pub(super) node: Arc<ActorNode>,
    pub(super) tree: Arc<TreeContext>,
    /// Messages sent and not yet handled.
    pub(super) depth: AtomicUsize,
    /// Fired when `start` has succeeded.
    pub(super) started: CancellationToken,
    /// Fired when the run has ended. It ends children, tasks and timers.
    pub(super) ended: CancellationToken,
    /// Fired when the actor wants to stop.
    pub(super) stop_requested: CancellationToken,
    /// Tasks and timers.
    pub(super) tasks: TaskTracker,
    /// True while a question about the state is in the mailbox. So a stuck actor gets one question, not one per
    /// request.
    pub(super) observing: AtomicBool,
    closed: AtomicBool,
    end: Mutex<Option<RunEnd>>,
    actor: OnceLock<ActorRef<Envelope>>,
}

impl ActorRun {
    pub(super) fn new(node: Arc<ActorNode>, tree: Arc<TreeContext>) -> Self {
        Self {
            node,
            tree,
            depth: AtomicUsize::new(0),
            started: CancellationToken::new(),
            ended: CancellationToken::new(),
            stop_requested: CancellationToken::new(),
            tasks: TaskTracker::new(),
            observing: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            end: Mutex::new(None),
            actor: OnceLock::new(),
        }
    }

    pub(super) fn set_actor(&self, actor: ActorRef<Envelope>) {
        let _ = self.actor.set(actor);
    }

    /// Takes no more messages, and handles none that wait.
    pub(super) fn close(&self) {
        self.closed.store(true, Ordering::Release);
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Records how the run has ended. Only the first call counts.
    pub(super) fn record_end(&self, end: RunEnd) {
        let mut recorded = self.end.lock().unwrap_or_else(PoisonError::into_inner);
        recorded.get_or_insert(end);
    }

    pub(super) fn take_end(&self) -> Option<RunEnd> {
        self.end.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// Crashes the actor at its next await.
    pub(super) fn fail(&self, crash: Crash) {
        self.node.stats.crashed(&crash);
        self.record_end(RunEnd::Crashed(crash));
        self.kill();
    }

    pub(super) fn kill(&self) {
        if let Some(actor) = self.actor.get() {
            actor.kill();
        }
    }

    /// Asks the actor to stop after the current message.
    pub(super) fn stop_gracefully(&self) {
        if let Some(actor) = self.actor.get() {
            actor.stop(None);
        }
    }

    /// Asks for the state; `None` if an earlier question is still open or the actor is gone.
    pub(super) fn observe(&self) -> Option<oneshot::Receiver<Value>> {
        let actor = self.actor.get()?;
        if self.observing.swap(true, Ordering::AcqRel) {
            return None;
        }
        let (sender, receiver) = oneshot::channel();
        actor.send_message(Envelope::Observe(sender)).is_ok().then_some(receiver)
    }

    /// Makes the actor panic after the waiting messages. Returns false if the actor is gone.
    pub(super) fn panic(&self) -> bool {
        self.actor.get().is_some_and(|actor| actor.send_message(Envelope::Panic).is_ok())
    }
}
