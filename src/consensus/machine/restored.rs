//! Handles members whose disk was reverted to an earlier state, as by a provider's snapshot. Raft assumes that this never happens.
//!
//! A follower that has lost entries tells the leader, which sends them again. A leader that has lost committed entries learns
//! that from a follower, and stops leading: only a person can choose between the two logs.
//!
//! # Why
//! - **A sole voter skips a random number of terms.** Otherwise it would use the terms of its lost entries again, and no follower
//!   could tell the new entries from those.
//! - **Both notices are rejections of index 0**, which a leader of an earlier version drops as stale.

use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::RaftNode;

const LOST_ENTRIES: &[u8] = b"lost";
const CONFLICT: &[u8] = b"conflict";

/// A revert goes unnoticed if both boots draw the same number. A larger range would sooner use up the gap of a takeover.
const TERM_SKIP_MAX: usize = 4096;

/// The effect of a reverted disk on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Revert {
    /// This node lacks entries that it had acknowledged. It doesn't vote until it has committed this index again.
    CatchingUp { index: u64 },
    /// The leader of this term lacks entries that are committed here. This node doesn't follow it.
    LeaderBehind { leader: u64, term: u64 },
    /// This node led, and lacks entries that a follower has committed. It doesn't campaign.
    FollowerAhead { follower: u64 },
}

impl RaftNode {
    pub fn revert(&self) -> Option<Revert> {
        self.revert
    }

    /// Returns the message for raft-rs, unless it is dealt with.
    pub(super) fn screen(&mut self, mut message: Message) -> Option<Message> {
        use MessageType as M;
        let is_current = message.term >= self.term();
        let is_rejected =
            self.revert == Some(Revert::LeaderBehind { leader: message.from, term: message.term });
        match message.get_msg_type() {
            M::MsgAppend | M::MsgHeartbeat if is_rejected => self.notify_leader(&message, CONFLICT),
            M::MsgAppend | M::MsgSnapshot if is_current && self.contradicts_commits(&message) => {
                self.revert = Some(Revert::LeaderBehind { leader: message.from, term: message.term });
                self.notify_leader(&message, CONFLICT);
            }
            M::MsgAppend => {
                if is_current && self.raw.raft.raft_log.match_term(message.index, message.log_term) {
                    self.matched_in = message.term;
                }
                return Some(message);
            }
            M::MsgHeartbeat if is_current && !self.has_leaders_entry(message.commit, message.term) => {
                self.revert = Some(Revert::CatchingUp { index: message.commit });
                self.notify_leader(&message, LOST_ENTRIES);
                message.commit = self.commit_index();
                return Some(message);
            }
            M::MsgAppendResponse if !message.context.is_empty() => self.take_notice(&message),
            M::MsgRequestVote | M::MsgRequestPreVote
                if matches!(self.revert, Some(Revert::CatchingUp { .. })) => {}
            _ => return Some(message),
        }
        None
    }

    /// Ends a revert that the last message has repaired. `committed` is the commit index before that message.
    pub(super) fn end_revert(&mut self, committed: u64) {
        let log = &self.raw.raft.raft_log;
        self.revert.take_if(|revert| match revert {
            Revert::CatchingUp { index } => log.committed >= *index,
            Revert::LeaderBehind { .. } => log.committed > committed,
            Revert::FollowerAhead { .. } => log.committed > committed && log.unstable_snapshot().is_some(),
        });
    }

    /// Takes the tick at which the election timeout ends.
    pub(super) fn campaign_after_timeout(&mut self) {
        if !self.may_campaign() {
            return;
        }
        if self.skip_terms() {
            // Skipping has restarted the timeout.
            self.raw.raft.election_elapsed = self.timeout;
        }
        self.with(raft::RawNode::tick);
    }

    /// Gives a sole voter's next campaign a term that no lost entry is likely to have. The first entry of a log has no predecessors.
    pub(super) fn skip_terms(&mut self) -> bool {
        let members = self.members();
        let is_sole_voter = members.outgoing.is_empty() && members.voters.iter().eq([&self.raw.raft.id]);
        if !is_sole_voter || self.last_index() <= 1 || self.raw.raft.state == StateRole::Leader {
            return false;
        }
        // A torn write may have kept an entry, and lost the term that it was written in.
        let term = self.term().max(self.log_end().0) + 1 + self.random.below(TERM_SKIP_MAX) as u64;
        self.with(|raw| raw.raft.become_follower(term, 0));
        true
    }

    /// Returns true if this node has the entry that a leader has at `index`.
    fn has_leaders_entry(&self, index: u64, leaders_term: u64) -> bool {
        let log = &self.raw.raft.raft_log;
        let is_same = self.matched_in == leaders_term || log.match_term(index, leaders_term);
        index <= log.committed || index <= log.last_index() && is_same
    }

    /// Returns true if the message shows an entry that can't be in one log with those that are committed here.
    fn contradicts_commits(&self, message: &Message) -> bool {
        let log = &self.raw.raft.raft_log;
        let Ok(committed_term) = log.term(log.committed) else { return false };
        let contradicts = |(index, term): (u64, u64)| {
            if index > log.committed {
                term < committed_term
            } else if index + 1 >= log.first_index() {
                !log.match_term(index, term)
            } else {
                term > committed_term
            }
        };

        if message.get_msg_type() == MessageType::MsgSnapshot {
            let snapshot = message.get_snapshot().get_metadata();
            return contradicts((snapshot.index, snapshot.term));
        }
        let entries = message.entries.iter().map(|entry| (entry.index, entry.term));
        entries.chain([(message.index, message.log_term)]).any(contradicts)
    }

    fn notify_leader(&mut self, received: &Message, notice: &'static [u8]) {
        let mut answer = Message::default();
        answer.set_msg_type(MessageType::MsgAppendResponse);
        answer.from = received.to;
        answer.to = received.from;
        answer.term = received.term;
        answer.reject = true;
        answer.context = notice.into();
        self.raw.raft.msgs.push(answer);
    }

    fn take_notice(&mut self, notice: &Message) {
        let (term, next) = (self.term(), self.last_index() + 1);
        if self.raw.raft.state != StateRole::Leader || notice.term != term {
            return;
        }
        let Some(progress) = self.raw.raft.mut_prs().get_mut(notice.from) else { return };
        if notice.context == LOST_ENTRIES && progress.matched > 0 {
            progress.matched = 0;
            progress.committed_index = 0;
            progress.become_probe();
            progress.next_idx = next;
        } else if notice.context == CONFLICT {
            self.revert = Some(Revert::FollowerAhead { follower: notice.from });
            self.with(|raw| raw.raft.become_follower(term, 0));
        }
    }
}
