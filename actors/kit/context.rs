//! The hand that a running actor has on itself.

use std::sync::Arc;
use std::time::Duration;

use mill_model::Timings;
use thiserror::Error;
use tokio::sync::watch;
use tokio::time::Instant;

use super::actor::Actor;
use super::address::{Address, Mailbox, Slot};
use super::introspect::Introspect;
use super::run::ActorRun;
use super::supervisor::{self, Restart};
use super::tasks::{self, TaskHandle, TaskPanicked, TimerHandle};
use super::tree_node::{ActorPath, SupervisorCommand};

/// A running actor's hand on itself, for one life.
pub struct ActorContext<A: Actor> {
    mailbox: Mailbox<A::Msg>,
    slot: Arc<Slot<A::Msg>>,
}

/// Reason why a child wasn't started.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ChildError {
    /// The name is taken. The child that has it goes on.
    #[error("actor `{path}` exists already")]
    Duplicate {
        /// The child that would have been.
        path: ActorPath,
    },
    /// The parent is about to end.
    #[error("actor `{path}` can't be started: its parent is stopping")]
    Stopping {
        /// The child that would have been.
        path: ActorPath,
    },
}

impl<A: Actor> ActorContext<A> {
    pub(super) fn new(mailbox: Mailbox<A::Msg>, slot: Arc<Slot<A::Msg>>) -> Self {
        Self { mailbox, slot }
    }

    pub(super) fn life(&self) -> &Arc<ActorRun> {
        &self.mailbox.life
    }

    /// Returns the address of this actor, valid in this run and the next ones.
    pub fn address(&self) -> Address<A::Msg> {
        Address::of(Arc::clone(&self.slot))
    }

    /// Path of this actor in its tree.
    pub fn path(&self) -> &ActorPath {
        &self.life().node.path
    }

    /// The durations of this tree.
    pub fn timings(&self) -> &Arc<Timings> {
        &self.life().world.timings
    }

    /// A view of this actor and all under it.
    pub fn introspect(&self) -> Introspect {
        Introspect::new(Arc::clone(&self.life().node), Arc::clone(self.timings()))
    }

    /// Shows a failure that the actor survives as its last error in `mill actors`.
    pub fn record_error(&self, text: String) {
        self.life().node.stats.failed(text);
    }

    /// Tells itself `msg` after `delay`, unless the timer is dropped or this life ends before.
    pub fn send_after(&self, delay: Duration, msg: A::Msg) -> TimerHandle {
        tasks::after(&self.mailbox, delay, msg)
    }

    /// Runs `future` beside the mailbox and tells itself what `done` makes of the result, unless the task is
    /// dropped or this life ends before: then it is aborted at its next await.
    pub fn spawn_task<F>(
        &self,
        name: &'static str,
        future: F,
        done: impl FnOnce(Result<F::Output, TaskPanicked>) -> A::Msg + Send + 'static,
    ) -> TaskHandle
    where
        F: Future + Send + 'static,
        F::Output: Send,
    {
        tasks::task(&self.mailbox, name, future, done)
    }

    /// Sends `msg` to this actor after each change of the watched value, until this life ends. At most one such
    /// message waits at a time. An actor that reads the value after this call and at each message misses no change.
    pub fn watch<T: Send + Sync + 'static>(&self, watched: watch::Receiver<T>, msg: fn() -> A::Msg) {
        tasks::watch(&self.mailbox, watched, msg);
    }

    /// Starts an actor under this one. It can be told things at once; they wait until it is up.
    ///
    /// If a child of this name was dropped and hasn't ended yet, the new one starts when it has, and is
    /// unreachable until then.
    ///
    /// # Errors
    /// The name is taken, or this actor is stopping.
    pub fn spawn_child<B: Actor>(
        &self,
        name: impl Into<String>,
        args: B::Args,
        restart: Restart,
    ) -> Result<Address<B::Msg>, ChildError> {
        supervisor::start_child::<B>(self.life(), name.into(), args, restart)
    }

    /// Returns true if there is a child of this name that hasn't been dropped.
    pub fn has_child(&self, name: &str) -> bool {
        self.life().node.family().living.contains_key(name)
    }

    /// Ends a child in order and for good; its name is free at once. Nothing happens if there is none.
    pub fn stop_child(&self, name: &str) {
        let mut family = self.life().node.family();
        let Some(child) = family.living.remove(name) else { return };
        family.forget(name);
        family.leaving.push(Arc::clone(&child));
        drop(family);
        child.order(SupervisorCommand::Stop { deadline: Instant::now() + self.timings().shutdown_deadline });
    }

    /// Ends this actor in order, children first. Messages that wait are dropped, new ones refused.
    pub fn stop(&self) {
        self.life().close();
        self.life().leave.cancel();
    }
}
