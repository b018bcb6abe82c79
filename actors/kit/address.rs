//! Defines the addresses of actors, the questions sent to them, and the errors of sending.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use ractor::ActorRef;
use serde_json::Value;
use thiserror::Error;
use tokio::sync::oneshot;

use super::actor::Message;
use super::run::ActorRun;
use super::tree_node::ActorPath;

/// Content of a mailbox entry.
pub(super) enum Envelope<M> {
    Work {
        msg: M,
        source: Source,
    },
    /// Something of the kit's own.
    Aside(SystemMessage),
}

/// Sender of a message.
pub(super) enum Source {
    /// A holder of the address.
    Address,
    /// A timer or a task. The flag is set when its handle was dropped: then the message isn't handled.
    Errand { is_cancelled: Arc<AtomicBool> },
    /// A watch. The flag is set while its message waits: then the watch sends no other.
    Watch { is_waiting: Arc<AtomicBool> },
}

impl Source {
    /// Notes that the message has left the mailbox. Returns false if it must not be handled.
    pub(super) fn take(self) -> bool {
        match self {
            Self::Address => true,
            Self::Errand { is_cancelled } => !is_cancelled.load(Ordering::Acquire),
            // A swap, so that the handler sees every change for which no further message is sent.
            Self::Watch { is_waiting } => is_waiting.swap(false, Ordering::AcqRel),
        }
    }
}

/// Messages that the kit itself puts into a mailbox, besides the actor's own messages.
pub(super) enum SystemMessage {
    /// It asks what to show of the state.
    Observe(oneshot::Sender<Value>),
    /// It has the room panic.
    Panic,
}

/// The mailbox of one life.
pub(super) struct Mailbox<M> {
    pub(super) actor: ActorRef<Envelope<M>>,
    pub(super) life: Arc<ActorRun>,
}

impl<M> Clone for Mailbox<M> {
    fn clone(&self) -> Self {
        Self { actor: self.actor.clone(), life: Arc::clone(&self.life) }
    }
}

impl<M: Message> Mailbox<M> {
    /// Puts a message in, if fewer than `max` wait.
    pub(super) fn put(&self, msg: M, source: Source, max: usize) -> Result<(), MailboxError> {
        if self.life.is_closed() {
            return Err(MailboxError::Gone);
        }
        let waiting = self.life.depth.fetch_add(1, Ordering::Relaxed);
        let refused = match waiting >= max {
            true => Some(MailboxError::Full { waiting }),
            false => {
                let sent = self.actor.send_message(Envelope::Work { msg, source });
                sent.is_err().then_some(MailboxError::Gone)
            }
        };
        match refused {
            None => Ok(()),
            Some(refused) => {
                self.life.depth.fetch_sub(1, Ordering::Relaxed);
                Err(refused)
            }
        }
    }
}

/// Reason why a mailbox accepted no message.
pub(super) enum MailboxError {
    Gone,
    Full { waiting: usize },
}

/// The place that outlives the lives: where the mailbox of the current one is found.
pub(super) struct Slot<M> {
    pub(super) path: ActorPath,
    max: usize,
    current: RwLock<Option<Mailbox<M>>>,
}

impl<M: Message> Slot<M> {
    pub(super) fn new(path: ActorPath, max: usize) -> Self {
        Self { path, max, current: RwLock::new(None) }
    }

    pub(super) fn set(&self, mailbox: Option<Mailbox<M>>) {
        let old = {
            let mut current = self.current.write().unwrap_or_else(PoisonError::into_inner);
            std::mem::replace(&mut *current, mailbox)
        };
        drop(old);
    }

    fn put(&self, msg: M, max: usize) -> Result<(), MailboxError> {
        // Cloned out: a refused message is dropped here, and its drop may use this very address.
        let current = self.current.read().unwrap_or_else(PoisonError::into_inner).clone();
        current.map_or(Err(MailboxError::Gone), |mailbox| mailbox.put(msg, Source::Address, max))
    }
}

/// Address for sending to an actor, valid over all its runs.
pub struct Address<M> {
    slot: Arc<Slot<M>>,
}

impl<M> Clone for Address<M> {
    fn clone(&self) -> Self {
        Self { slot: Arc::clone(&self.slot) }
    }
}

impl<M> fmt::Debug for Address<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Address({})", self.slot.path)
    }
}

impl<M: Message> Address<M> {
    pub(super) fn of(slot: Arc<Slot<M>>) -> Self {
        Self { slot }
    }

    pub fn path(&self) -> &ActorPath {
        &self.slot.path
    }

    /// Sends, however many wait: for replies and notices, whose number is bounded by what was asked.
    ///
    /// Sent is not handled: the actor may crash on an earlier message, and what waits is dropped with that life.
    ///
    /// # Errors
    /// The actor is between two lives, or gone.
    pub fn tell(&self, msg: M) -> Result<(), ActorUnavailable> {
        self.slot.put(msg, usize::MAX).map_err(|_| self.unreachable())
    }

    /// Sends, unless as many wait as the room admits: for work that comes in from outside.
    ///
    /// # Errors
    /// The actor is between two lives, or gone; its mailbox is full.
    pub fn try_tell(&self, msg: M) -> Result<(), TryTellError> {
        self.slot.put(msg, self.slot.max).map_err(|refused| match refused {
            MailboxError::Gone => TryTellError::Unreachable(self.unreachable()),
            MailboxError::Full { waiting } => TryTellError::Full { path: self.slot.path.clone(), waiting },
        })
    }

    /// Asks, and waits for the answer until `deadline` has passed. Bounded as [`Self::try_tell`] is.
    ///
    /// # Errors
    /// The question couldn't be put, or no answer came. In the latter two cases it may have been acted upon.
    pub async fn ask<R: Send + 'static>(
        &self,
        deadline: Duration,
        make: impl FnOnce(Reply<R>) -> M,
    ) -> Result<R, AskError> {
        let (sender, answer) = oneshot::channel();
        self.try_tell(make(Reply { sender })).map_err(|refused| match refused {
            TryTellError::Unreachable(unreachable) => AskError::Unreachable(unreachable),
            TryTellError::Full { path, waiting } => AskError::Full { path, waiting },
        })?;
        match tokio::time::timeout(deadline, answer).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(_)) => Err(AskError::Dropped { path: self.slot.path.clone() }),
            Err(_) => Err(AskError::Deadline { path: self.slot.path.clone(), deadline }),
        }
    }

    fn unreachable(&self) -> ActorUnavailable {
        ActorUnavailable { path: self.slot.path.clone() }
    }
}

/// Channel for the answer to a question. If it is dropped without an answer, the asker is notified.
pub struct Reply<R> {
    sender: oneshot::Sender<R>,
}

impl<R> fmt::Debug for Reply<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reply")
    }
}

impl<R> Reply<R> {
    /// A place for an answer that doesn't come from an actor's mailbox, and the end where it arrives.
    pub fn channel() -> (Self, oneshot::Receiver<R>) {
        let (sender, receiver) = oneshot::channel();
        (Self { sender }, receiver)
    }

    /// Sends the answer. Does nothing if the asker no longer waits.
    pub fn send(self, answer: R) {
        let _ = self.sender.send(answer);
    }

    /// Returns true if the asker no longer waits, so that costly answers can be skipped.
    pub fn is_abandoned(&self) -> bool {
        self.sender.is_closed()
    }
}

/// The actor is between two lives, or gone.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("actor `{path}` is restarting or gone")]
pub struct ActorUnavailable {
    pub path: ActorPath,
}

/// Reason why an offered message was refused.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum TryTellError {
    /// As many messages wait as the room admits.
    #[error("actor `{path}` is busy: {waiting} messages wait")]
    Full { path: ActorPath, waiting: usize },
    /// The actor is between two lives, or gone.
    #[error(transparent)]
    Unreachable(#[from] ActorUnavailable),
}

/// Reason why a question has no answer.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum AskError {
    /// The actor is between two lives, or gone: it doesn't know of the question.
    #[error(transparent)]
    Unreachable(#[from] ActorUnavailable),
    /// As many messages wait as the room admits: it doesn't know of the question.
    #[error("actor `{path}` is busy: {waiting} messages wait")]
    Full { path: ActorPath, waiting: usize },
    /// No answer in time; it may still act upon the question.
    #[error("actor `{path}` did not answer within {deadline:?}")]
    Deadline { path: ActorPath, deadline: Duration },
    /// The actor crashed, stopped or chose not to answer; it may have acted upon the question.
    #[error("actor `{path}` gave no answer")]
    Dropped { path: ActorPath },
}
