//! Gives background work access to the replicated log.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use mill_fsm::{Command, CommandOutput};
use thiserror::Error;

use super::{Msg, ProposeError};
use crate::kit::{Address, AskError, JobError};

/// Waits until this node's state has every committed entry. Returns false if no majority confirms that.
pub type CatchUp = Arc<dyn Fn() -> BoxFuture<'static, bool> + Send + Sync>;

#[derive(Clone)]
pub struct LogClient {
    raft: Address<Msg>,
    deadline: Duration,
}

/// Reason why a command wasn't applied.
#[derive(Debug, Error)]
pub enum CommitError {
    #[error(transparent)]
    Unanswered(#[from] AskError),
    #[error(transparent)]
    Refused(#[from] ProposeError),
}

impl LogClient {
    pub const fn new(raft: Address<Msg>, deadline: Duration) -> Self {
        Self { raft, deadline }
    }

    /// Has a command applied by whichever node leads.
    pub(crate) async fn write(&self, command: Command) -> Result<CommandOutput, CommitError> {
        Ok(self.raft.ask(self.deadline, |reply| Msg::Write { command, reply }).await??)
    }

    /// Has a command applied only if this node leads. Another leader decides again.
    pub(crate) async fn propose(&self, command: Command) -> Result<CommandOutput, CommitError> {
        Ok(self.raft.ask(self.deadline, |reply| Msg::Propose { command, reply }).await??)
    }

    /// Waits until this node's state has everything that any client was told before.
    pub(crate) async fn catch_up(&self) -> Result<(), CommitError> {
        Ok(self.raft.ask(self.deadline, Msg::Read).await?)
    }

    pub fn into_catch_up(self) -> CatchUp {
        Arc::new(move || {
            let log = self.clone();
            Box::pin(async move { log.catch_up().await.is_ok() })
        })
    }
}

impl CommitError {
    /// Returns true if the command reached the state machine, which refused it.
    pub(crate) const fn is_rejection(&self) -> bool {
        matches!(self, Self::Refused(ProposeError::Rejected(_)))
    }
}

impl From<CommitError> for JobError {
    fn from(error: CommitError) -> Self {
        let failure = Self::because("the cluster state can't be updated", &error);
        // Each election interrupts writes.
        if error.is_rejection() { failure } else { failure.expected() }
    }
}
