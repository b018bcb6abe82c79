//! Confirms that the voters on which a removal relies are up at the time of the request.
//!
//! # Why
//! Gossip needs 3 to 20 s to declare a node down. Removing a second voter within that time would cost the cluster its
//! quorum permanently. So a voter counts only if the leader has had a Raft message from it since the request.

use std::collections::BTreeSet;
use std::time::Duration;

use mill_model::NodeId;

use super::{MembershipInput, QuorumAtRisk, spare};

/// The nodes that have answered the leader since a removal was requested.
#[derive(Debug, Default)]
pub struct RemovalQuorum {
    /// The node to remove, and the time at which its check expires.
    request: Option<(NodeId, Duration)>,
    responders: BTreeSet<NodeId>,
}

impl RemovalQuorum {
    pub fn record_message(&mut self, from: NodeId) {
        if self.request.is_some() {
            self.responders.insert(from);
        }
    }

    /// Starts or continues the check. Call it again while it fails: voters answer the next heartbeat.
    ///
    /// # Errors
    /// Too few of the other voters have answered so far.
    pub fn confirm(&mut self, facts: &MembershipInput<'_>, node: NodeId) -> Result<(), QuorumAtRisk> {
        if self.request.is_none_or(|(requested, expires)| requested != node || expires <= facts.now) {
            self.request = Some((node, facts.now.saturating_add(facts.timings.ask_deadline)));
            self.responders = BTreeSet::from([facts.leader]);
        }
        let remains =
            |id: &&u64| **id != node.0 && facts.counts(**id) && self.responders.contains(&NodeId(**id));
        for voters in [&facts.members.voters, &facts.members.outgoing] {
            let left = voters.iter().filter(remains).count();
            if voters.contains(&node.0) && spare(left, voters.len()) < 0 {
                return Err(QuorumAtRisk { voters: voters.len(), left, is_passing: true });
            }
        }
        self.request = None;
        Ok(())
    }
}
