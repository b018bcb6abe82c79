//! Makes this node the only voter, after the cluster has lost its majority for good.
//!
//! The log is opened anew for it: what it holds becomes one snapshot, and a new log begins with that. Killed before that is
//! durable, the node finds the old log.

use std::collections::BTreeSet;

use mill_model::NodeId;
use tracing::warn;

use super::Raft;
use crate::kit::{ActorContext, Crash, Reply};

/// A request to lead alone.
#[derive(Debug)]
pub struct Takeover {
    /// The other nodes whose logs have nothing that this node's lacks. The rest may have acted on an entry that will be lost.
    pub not_ahead: BTreeSet<NodeId>,
    pub reply: Reply<bool>,
}

impl Raft {
    /// Carries out a request to lead alone as soon as nothing is being written.
    pub(super) async fn take_over_if_asked(&mut self, ctx: &ActorContext<Self>) -> Result<(), Crash> {
        if self.writing.is_some() {
            return Ok(());
        }
        let Some(Takeover { not_ahead, reply }) = self.takeover.take() else { return Ok(()) };
        if self.role.leader.is_some() || self.halted.is_some() {
            reply.send(false);
            return Ok(());
        }
        warn!("forced recovery: this node takes over as the only voter");
        // The new life takes the directory's lock.
        self.directory = None;
        *self = Self::open(ctx, self.args.clone(), Some(not_ahead)).await?;
        reply.send(true);
        Ok(())
    }
}
