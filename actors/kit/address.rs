//! Defines the addresses of actors, the questions sent to them, and the errors of sending.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;
use tokio::sync::oneshot;

use super::actor::Message;
use super::any_actor::AnyMessage;
use super::mailbox::{MailboxError, Slot, UNBOUNDED};
use super::tree_node::ActorPath;

/// Address for sending to an actor, valid over all its runs.
pub struct Address<M> {
    slot: Arc<Slot>,
    message: PhantomData<fn(M)>,
}

impl<M> Clone for Address<M> {
    fn clone(&self) -> Self {
        Self { slot: Arc::clone(&self.slot), message: PhantomData }
    }
}

impl<M> fmt::Debug for Address<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Address({})", self.slot.path)
    }
}

impl<M: Message> Address<M> {
    pub(super) fn new(slot: Arc<Slot>) -> Self {
        Self { slot, message: PhantomData }
    }

    pub fn path(&self) -> &ActorPath {
        &self.slot.path
    }

    /// Sends a message, even to a full mailbox. Use it for replies and notifications, whose number is bounded.
    ///
    /// The message may never be handled: if the actor crashes on an earlier one, its mailbox is dropped.
    ///
    /// # Errors
    /// The actor is restarting, or gone.
    pub fn tell(&self, msg: M) -> Result<(), ActorUnavailable> {
        self.slot.put(AnyMessage::new(msg), UNBOUNDED).map_err(|_| self.unreachable())
    }

    /// Sends a message, unless the mailbox is full. Use it for work that comes from outside.
    ///
    /// # Errors
    /// The actor is restarting, or gone; its mailbox is full.
    pub fn try_tell(&self, msg: M) -> Result<(), TryTellError> {
        self.slot.put(AnyMessage::new(msg), self.slot.capacity).map_err(|refused| match refused {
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

/// The actor is restarting, or gone.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("actor `{path}` is restarting or gone")]
pub struct ActorUnavailable {
    pub path: ActorPath,
}

/// Reason why an offered message was refused.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum TryTellError {
    /// The mailbox is full.
    #[error("actor `{path}` is busy: {waiting} messages wait")]
    Full { path: ActorPath, waiting: usize },
    /// The actor is restarting, or gone.
    #[error(transparent)]
    Unreachable(#[from] ActorUnavailable),
}

/// Reason why a question has no answer.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum AskError {
    /// The actor is restarting, or gone: it doesn't know of the question.
    #[error(transparent)]
    Unreachable(#[from] ActorUnavailable),
    /// The mailbox is full: it doesn't know of the question.
    #[error("actor `{path}` is busy: {waiting} messages wait")]
    Full { path: ActorPath, waiting: usize },
    /// No answer in time; it may still act upon the question.
    #[error("actor `{path}` did not answer within {deadline:?}")]
    Deadline { path: ActorPath, deadline: Duration },
    /// The actor crashed, stopped or chose not to answer; it may have acted upon the question.
    #[error("actor `{path}` gave no answer")]
    Dropped { path: ActorPath },
}
