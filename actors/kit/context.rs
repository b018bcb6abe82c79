//! Gives a running actor its timers, tasks and children.

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use mill_model::Timings;
use thiserror::Error;
use tokio::sync::watch;
use tokio::time::Instant;

use super::actor::Actor;
use super::address::Address;
use super::any_actor::{ActorFactory, AnyMessage};
use super::introspect::Introspect;
use super::mailbox::{Mailbox, Slot};
use super::run::ActorRun;
use super::supervisor::{self, Restart};
use super::tasks::{self, TaskHandle, TaskPanicked, TimerHandle};
use super::tree_node::{ActorPath, SupervisorCommand};

/// The context of one run of an actor.
pub struct ActorContext<A: Actor> {
    mailbox: Mailbox,
    slot: Arc<Slot>,
    actor: PhantomData<fn(A)>,
}

/// Reason why a child wasn't started.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ChildError {
    /// Another child has this name, and keeps running.
    #[error("actor `{path}` exists already")]
    Duplicate { path: ActorPath },
    /// The parent is about to end.
    #[error("actor `{path}` can't be started: its parent is stopping")]
    Stopping { path: ActorPath },
}

impl<A: Actor> ActorContext<A> {
    pub(super) fn new(mailbox: Mailbox, slot: Arc<Slot>) -> Self {
        Self { mailbox, slot, actor: PhantomData }
    }

    fn run(&self) -> &Arc<ActorRun> {
        &self.mailbox.run
    }

    /// Returns the address of this actor, valid in this run and the next ones.
    pub fn address(&self) -> Address<A::Msg> {
        Address::new(Arc::clone(&self.slot))
    }

    /// Path of this actor in its tree.
    pub fn path(&self) -> &ActorPath {
        &self.run().node.path
    }

    /// The durations of this tree.
    pub fn timings(&self) -> &Arc<Timings> {
        &self.run().tree.timings
    }

    /// A view of this actor and all under it.
    pub fn introspect(&self) -> Introspect {
        Introspect::new(Arc::clone(&self.run().node), Arc::clone(self.timings()))
    }

    /// Shows a failure that the actor survives as its last error in `mill actors`.
    pub fn record_error(&self, text: String) {
        self.run().node.stats.failed(text);
    }

    /// Sends `msg` to this actor after `delay`, unless the handle is dropped or the run ends before.
    pub fn send_after(&self, delay: Duration, msg: A::Msg) -> TimerHandle {
        tasks::timer(&self.mailbox, delay, AnyMessage::new(msg))
    }

    /// Runs `future` in a task, and sends the message that `done` creates from its result. If the handle is dropped or the
    /// run ends, the task is aborted at its next await.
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
        tasks::task(&self.mailbox, name, Box::pin(future), Box::new(|result| AnyMessage::new(done(result))))
    }

    /// Sends `msg` to this actor after each change of the watched value, until this run ends. At most one such
    /// message waits at a time. An actor that reads the value after this call and at each message misses no change.
    pub fn watch<T: Send + Sync + 'static>(&self, watched: watch::Receiver<T>, msg: fn() -> A::Msg) {
        tasks::watch(&self.mailbox, watched, Box::new(move || AnyMessage::new(msg())));
    }

    /// Starts a child actor. Its address accepts messages at once, and they wait until the child has started.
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
        let name = name.into();
        let slot = Slot::new::<B>(self.path().join(&name));
        supervisor::start_child(self.run(), name, slot, ActorFactory::new::<B>(args), restart)
            .map(Address::new)
    }

    /// Returns true if there is a child of this name that hasn't been dropped.
    pub fn has_child(&self, name: &str) -> bool {
        self.run().node.children().active.contains_key(name)
    }

    /// Stops a child gracefully, if it exists. Its name is free at once.
    pub fn stop_child(&self, name: &str) {
        let mut children = self.run().node.children();
        let Some(child) = children.active.remove(name) else { return };
        children.forget(name);
        children.stopping.push(Arc::clone(&child));
        drop(children);
        child.send(SupervisorCommand::Stop { deadline: Instant::now() + self.timings().shutdown_deadline });
    }

    /// Stops this actor gracefully, children first. Messages that wait are dropped, new ones refused.
    pub fn stop(&self) {
        self.run().close();
        self.run().stop_requested.cancel();
    }
}
