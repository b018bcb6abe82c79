//! Sends the log to the learners of a large cluster in batches.
//!
//! # Why
//! raft-rs sends each entry and each commit to every member at once, and each member then writes and applies it alone.
//! Commits don't depend on learners. So a learner has one append in flight, and the leader processes one of its
//! acknowledgements per interval. A single write still goes out at once. To Raft this is only a slow network.

use std::collections::BTreeMap;

use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::RaftNode;

/// Learners that a cluster can have without batches. A few cost less than the delay would.
const UNPACED_LEARNERS_MAX: usize = 4;

/// Ticks between batches. A learner gets a new replica this much later at most, which is less than its start takes.
const BATCH_TICKS: u64 = 3;

/// The same under the worst congestion. Each order to a learner waits for a batch, so a longer interval slows deploys.
const BATCH_TICKS_MAX: u64 = 9;

/// Learners that have acknowledged in this interval, each with its next acknowledgement.
pub(super) type HeldAcks = BTreeMap<u64, Option<Message>>;

impl RaftNode {
    /// Returns the message unless it has to wait for the next interval, or is of no use in this one.
    pub(super) fn pace(&mut self, message: Message) -> Option<Message> {
        // raft-rs would answer it with an append, ahead of the interval.
        let is_heartbeat = message.get_msg_type() == MessageType::MsgHeartbeatResponse;
        if is_heartbeat && self.held_acks.contains_key(&message.from) && self.is_paced(message.from) {
            return None;
        }
        let is_ack = message.get_msg_type() == MessageType::MsgAppendResponse && !message.reject;
        if !is_ack || message.term != self.term() || !self.is_paced(message.from) {
            return Some(message);
        }
        let Some(held) = self.held_acks.get_mut(&message.from) else {
            self.held_acks.insert(message.from, None);
            return Some(message);
        };
        if held.as_ref().is_none_or(|held| held.index <= message.index) {
            *held = Some(message);
        }
        None
    }

    /// Begins the next interval if it is due.
    pub(super) fn tick_pacing(&mut self) {
        if !self.ticks.is_multiple_of(BATCH_TICKS_MAX.min(BATCH_TICKS * self.congestion_factor)) {
            return;
        }
        for (id, _) in self.matched() {
            let window = if self.is_paced(id) { 1 } else { self.raw.raft.max_inflight };
            self.raw.raft.adjust_max_inflight_msgs(id, window);
        }
        for ack in std::mem::take(&mut self.held_acks).into_values().flatten() {
            self.held_acks.insert(ack.from, None);
            // It fails only if the sender is no longer a member.
            let _ = self.with(|raw| raw.step(ack));
        }
    }

    /// Sends an extra heartbeat to the members that aren't paced.
    pub(super) fn ping_unpaced(&mut self) {
        let earlier = self.raw.raft.msgs.len();
        self.with(raft::RawNode::ping);
        let mut heartbeats = self.raw.raft.msgs.split_off(earlier);
        heartbeats.retain(|heartbeat| !self.is_paced(heartbeat.to));
        self.raw.raft.msgs.append(&mut heartbeats);
    }

    fn is_paced(&self, id: u64) -> bool {
        let learners = self.raw.raft.prs().conf().learners();
        self.raw.raft.state == StateRole::Leader
            && learners.len() > UNPACED_LEARNERS_MAX
            && learners.contains(&id)
    }
}
