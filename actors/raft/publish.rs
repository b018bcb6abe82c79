//! Publishes the state, and how this node's log stands.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use mill_consensus::Revert;
use mill_model::{NodeId, Term, Timings};
use tracing::{error, info, warn};

use super::{LogEnd, PublishedState, Raft};

impl Raft {
    pub(super) fn publish(&mut self, timings: &Timings) {
        let PublishedState { index, known, cluster, .. } = &self.args.published;
        if self.applied < index.load(Ordering::Relaxed) {
            return;
        }
        if std::mem::take(&mut self.changed) {
            known.send_replace(Arc::new(self.cluster.clone()));
            self.withheld = true;
        }
        if self.withheld && self.has_all(timings) {
            self.withheld = false;
            index.store(self.applied, Ordering::Relaxed);
            let known = Arc::clone(&known.borrow());
            cluster.send_replace(known);
        }
    }

    /// Returns true if the state has everything that clients were told in earlier lives. The disk shows which entries
    /// were written, but not which were committed. A leader reports that soon after the start. Entries that the
    /// leader lacks were never confirmed. While the disk accepts no writes there may be no leader, and the known
    /// state is shown.
    fn has_all(&self, timings: &Timings) -> bool {
        self.applied >= self.recovered.min(self.replica.last_index())
            || self.args.published.trouble.borrow().is_some()
            || self.begun.elapsed() >= timings.catch_up_timeout
    }

    /// Publishes this node's role, the voters, and where the log ends.
    pub(super) fn publish_standing(&self) {
        let PublishedState { role, voters, log_end, .. } = &self.args.published;
        role.send_if_modified(|role| std::mem::replace(role, self.role) != self.role);
        let votes: BTreeSet<NodeId> = self.replica.members().voters.iter().copied().map(NodeId).collect();
        voters.send_if_modified(|known| {
            let has_changed = *known != votes;
            *known = votes;
            has_changed
        });
        let (term, index) = self.replica.log_end();
        log_end.send_replace(LogEnd { term: Term(term), index });
        self.publish_revert();
    }

    fn publish_revert(&self) {
        let revert = self.replica.revert();
        if *self.args.published.revert.borrow() == revert {
            return;
        }
        self.args.published.revert.send_replace(revert);
        match revert {
            None => info!("this node's Raft log agrees with the leader's again"),
            Some(Revert::CatchingUp { index }) => {
                warn!(index, "this node's disk was restored to an earlier state; catching up");
            }
            Some(Revert::LeaderBehind { leader, .. }) => {
                error!(leader, "the leader was restored to an earlier state than this node's");
            }
            Some(Revert::FollowerAhead { follower }) => {
                error!(
                    follower,
                    "this node was restored to an earlier state than a follower's, and stops leading"
                );
            }
        }
    }
}
