//! Defines the mailbox of one run, and the slot through which an address finds the current mailbox.

use std::any::TypeId;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use ractor::ActorRef;
use serde_json::Value;
use tokio::sync::oneshot;

use super::actor::Actor;
use super::any_actor::AnyMessage;
use super::run::ActorRun;
use super::tree_node::ActorPath;

/// The limit for messages that must not be lost.
pub(super) const UNBOUNDED: usize = usize::MAX;

/// Content of a mailbox entry.
pub(super) enum Envelope {
    Message {
        msg: AnyMessage,
        source: Source,
    },
    /// Asks for the part of the state that `mill actors` shows.
    Observe(oneshot::Sender<Value>),
    /// Makes the actor panic.
    Panic,
}

/// Sender of a message.
pub(super) enum Source {
    /// A holder of the address.
    Address,
    /// A timer or a task. The flag is set when its handle was dropped: then the message isn't handled.
    Task { is_cancelled: Arc<AtomicBool> },
    /// A watch. The flag is set while its message waits: then the watch sends no other.
    Watch { is_waiting: Arc<AtomicBool> },
}

impl Source {
    /// Notes that the message has left the mailbox. Returns false if it must not be handled.
    pub(super) fn take(self) -> bool {
        match self {
            Self::Address => true,
            Self::Task { is_cancelled } => !is_cancelled.load(Ordering::Acquire),
            // A swap, so that the handler sees every change for which no further message is sent.
            Self::Watch { is_waiting } => is_waiting.swap(false, Ordering::AcqRel),
        }
    }
}

/// Reason why a mailbox accepted no message.
pub(super) enum MailboxError {
    Gone,
    Full { waiting: usize },
}

/// The mailbox of one run.
#[derive(Clone)]
pub(super) struct Mailbox {
    actor: ActorRef<Envelope>,
    pub(super) run: Arc<ActorRun>,
}

impl Mailbox {
    /// Connects a run with its ractor actor. The supervisor and the actor both call this, because either may be first.
    pub(super) fn attach(actor: ActorRef<Envelope>, run: Arc<ActorRun>) -> Self {
        run.set_actor(actor.clone());
        Self { actor, run }
    }

    /// Adds a message, if fewer than `max` wait.
    pub(super) fn put(&self, msg: AnyMessage, source: Source, max: usize) -> Result<(), MailboxError> {
        if self.run.is_closed() {
            return Err(MailboxError::Gone);
        }
        let waiting = self.run.depth.fetch_add(1, Ordering::Relaxed);
        let sent = if waiting >= max {
            Err(MailboxError::Full { waiting })
        } else {
            self.actor.send_message(Envelope::Message { msg, source }).map_err(|_| MailboxError::Gone)
        };
        if sent.is_err() {
            self.run.depth.fetch_sub(1, Ordering::Relaxed);
        }
        sent
    }
}

/// Holds the mailbox of an actor's current run. It outlives the runs.
pub(super) struct Slot {
    pub(super) path: ActorPath,
    /// The type of the messages that the addresses of this slot send.
    pub(super) message_type: TypeId,
    /// The actor's [`Actor::MAILBOX_MAX`].
    pub(super) capacity: usize,
    current: RwLock<Option<Mailbox>>,
}

impl Slot {
    pub(super) fn new<A: Actor>(path: ActorPath) -> Self {
        Self {
            path,
            message_type: TypeId::of::<A::Msg>(),
            capacity: A::MAILBOX_MAX,
            current: RwLock::new(None),
        }
    }

    pub(super) fn set(&self, mailbox: Option<Mailbox>) {
        let old = {
            let mut current = self.current.write().unwrap_or_else(PoisonError::into_inner);
            std::mem::replace(&mut *current, mailbox)
        };
        drop(old);
    }

    pub(super) fn put(&self, msg: AnyMessage, max: usize) -> Result<(), MailboxError> {
        // The lock is released first: a refused message is dropped here, and its drop may use this address.
        let current = self.current.read().unwrap_or_else(PoisonError::into_inner).clone();
        current.map_or(Err(MailboxError::Gone), |mailbox| mailbox.put(msg, Source::Address, max))
    }
}
