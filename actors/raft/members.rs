//! Determines the members of the log from the state and from the nodes that are present.

use mill_control::members::{MembershipDecision, MembershipInput, QuorumAtRisk, may_remove, next};
use mill_model::{NodeId, Timings};
use tracing::{debug, info};

use super::{Msg, ProposeError, Raft, Unreachable};
use crate::kit::ActorContext;

impl Raft {
    /// Looks whether the members are as they should be, where this node leads, if anything that matters has changed.
    pub(super) fn reconcile_members(&mut self, ctx: &ActorContext<Self>) {
        if !std::mem::take(&mut self.members_due) {
            return;
        }
        self.look = None;
        if !self.role.is_leading || self.halted.is_some() {
            return;
        }
        if self.cluster.was_removed(self.args.node) && self.successor().is_some() {
            // The next leader removes this node, which could not complete its own removal.
            self.hand_over();
            self.look = Some(ctx.send_after(ctx.timings().leader_round, Msg::Members));
            return;
        }
        let (MembershipDecision { change, wake }, now) =
            self.ask_about_members(ctx.timings(), |facts| (next(facts), facts.now));
        if let Some(change) = change {
            match self.replica.change(&change) {
                Ok(()) => info!(?change, "Raft membership is changing"),
                Err(refused) => debug!(%refused, ?change, "members of the log don't change yet"),
            }
        }
        self.look = wake.map(|wake| ctx.send_after(wake.saturating_sub(now), Msg::Members));
    }

    fn ask_about_members<T>(&self, timings: &Timings, question: impl FnOnce(&MembershipInput<'_>) -> T) -> T {
        let since = |away: &Unreachable| away.since.saturating_duration_since(self.begun);
        let down = self.args.published.down.borrow().clone();
        let down = down.iter().map(|(node, away)| (*node, since(away))).collect();
        question(&MembershipInput {
            cluster: &self.cluster,
            leader: self.args.node,
            members: &self.replica.members(),
            matched: &self.replica.matched(),
            down: &down,
            leaving: self.leaving,
            now: self.begun.elapsed(),
            timings,
        })
    }

    /// Looks whether a node can be done without. One at a time: what isn't applied yet, this node doesn't see.
    pub(super) fn can_remove(&mut self, node: NodeId, timings: &Timings) -> Result<(), ProposeError> {
        if !self.role.is_leading || self.removing > self.applied {
            return Err(ProposeError::NotLeader { leader: None });
        }
        if let Err(risk) = self.ask_about_members(timings, |facts| may_remove(facts, node)) {
            self.leaving = risk.is_passing.then(|| (node, self.begun.elapsed()));
            self.members_due = true;
            return Err(vote_needed(risk));
        }
        let mut check = std::mem::take(&mut self.removal_quorum);
        let confirmed = self.ask_about_members(timings, |facts| check.confirm(facts, node));
        self.removal_quorum = check;
        confirmed.map_err(vote_needed)
    }

    /// Returns the node to which this one may hand leadership: the node that has most of the log.
    pub(super) fn successor(&self) -> Option<NodeId> {
        let (members, matched) = (self.replica.members(), self.replica.matched());
        let votes = |id: u64| id != self.args.node.0 && members.voters.contains(&id);
        let down = self.args.published.down.borrow().clone();
        let others = matched.into_iter().filter(|(id, _)| votes(*id) && !down.contains_key(&NodeId(*id)));
        others.max_by_key(|(_, matched)| *matched).map(|(id, _)| NodeId(id))
    }
}

const fn vote_needed(QuorumAtRisk { voters, left, is_passing }: QuorumAtRisk) -> ProposeError {
    ProposeError::Needed { voters, left, is_passing }
}
