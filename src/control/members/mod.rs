//! Selects the members of the consensus group. It makes at most one membership change at a time,
//! based on the state and on the nodes that are up.
//!
//! [`next`] is called on the leader: after every change of the state, of the log's members and of the set of nodes
//! that count as down, and at its own `wake` time. It keeps no state. Its caller passes the change to
//! `Replica::change` and calls again. A change that the consensus refuses (it knows better which nodes have the log)
//! has no effect and is requested again.
//!
//! # The rules
//! - Every admitted machine gets the log, as a learner. A removed machine leaves.
//! - Up to five managers vote, always an odd number: the fourth is a spare until there is a fifth.
//! - A learner votes once it is a member, has caught up and is up.
//! - A spare replaces a voter that is down for long, is being drained, or is no longer a manager.
//! - No change reduces the number of voters that may fail.
//! - A free seat goes to the zone with the fewest. Once zones are in use, a voter also gives up its seat for that, and the voters
//!   don't become five if that gives a zone the majority.
//! - The voters don't change while most of them are down. The entry would be committed only when they are back.
//! - The seat of a removed voter waits for a manager that is about to catch up, such as a wiped machine that comes
//!   back under another id. Without any, the fourth or the second voter gives up its seat too.
//! - A node isn't removed if the voters that are up would be no majority without it: see [`may_remove`] and
//!   [`RemovalQuorum`].
//!
//! # Why
//! - **Odd**: four voters survive no more failures than three, and each commit waits for more disks.
//! - **An absent voter isn't simply removed** if there is no spare for it. Three voters with one absent lose data
//!   only if two disks fail at once; a single voter would lose it with one disk. But five voters with two absent
//!   become the three that are up, since these survive another failure.
//! - **Learners first, in separate changes**: adding them can't fail, while changes of voters may have to wait.

mod removal_quorum;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mill_consensus::{CAUGHT_UP_WITHIN, Change, Membership, VOTERS_MAX};
use mill_fsm::{Cluster, Node};
use mill_model::{NodeId, Timings};

pub use removal_quorum::RemovalQuorum;

/// Input of a leader's decision.
#[derive(Debug, Clone, Copy)]
pub struct MembershipInput<'a> {
    pub cluster: &'a Cluster,
    /// This node, which leads.
    pub leader: NodeId,
    /// The log's members, by `Replica::members`.
    pub members: &'a Membership,
    /// Last log index that each member has, by `Replica::matched`.
    pub matched: &'a [(u64, u64)],
    /// Nodes that count as down, each with the time since when.
    pub down: &'a BTreeMap<NodeId, Duration>,
    /// Node whose removal was refused last, with the time of that request. For a while it gives up its vote, like a
    /// node that is being drained.
    pub leaving: Option<(NodeId, Duration)>,
    /// Now, by the same clock: time since any fixed moment, by one that doesn't jump.
    pub now: Duration,
    pub timings: &'a Timings,
}

#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct MembershipDecision {
    /// To be proposed now.
    pub change: Option<Change>,
    /// Time of the next call even if nothing changed, by the clock of [`MembershipInput::now`].
    pub wake: Option<Duration>,
}

/// Decides what to do next.
pub fn next(facts: &MembershipInput<'_>) -> MembershipDecision {
    if !facts.cluster.is_bootstrapped() {
        return MembershipDecision::default();
    }
    // Whether a change was taken, whether it is through, and who has caught up: no event tells it.
    let soon = Some(facts.now.saturating_add(facts.timings.leader_round));
    if !facts.members.outgoing.is_empty() {
        return MembershipDecision { change: None, wake: soon };
    }
    match facts.learners().or_else(|| facts.voters()) {
        None => {
            let later = facts.next_lost().into_iter().chain(facts.leaves_until()).min();
            MembershipDecision { change: None, wake: if facts.awaits_a_learner() { soon } else { later } }
        }
        change => MembershipDecision { change, wake: soon },
    }
}

/// Reason for which a node can't be removed now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QuorumAtRisk {
    /// Number of voters, including this node.
    pub voters: usize,
    /// Number of voters that are up and would remain.
    pub left: usize,
    /// True if the voters are about to change, so that a retry makes sense.
    pub is_passing: bool,
}

/// Looks whether a node may be removed now. Nothing that it says is heard from then on, and that it votes no more has
/// to be written by a majority of those that vote until then: if that went with it, nothing could ever be written
/// again.
///
/// # Errors
/// Too few would be left. That it is down already makes no difference: without it the others couldn't write that it
/// is removed, and with its help, when it is back, they would write nothing after that.
pub fn may_remove(facts: &MembershipInput<'_>, node: NodeId) -> Result<(), QuorumAtRisk> {
    let Membership { voters, outgoing, .. } = facts.members;
    let left =
        |voters: &BTreeSet<u64>| voters.iter().filter(|id| **id != node.0 && facts.counts(**id)).count();
    let needs = |voters: &&BTreeSet<u64>| voters.contains(&node.0) && spare(left(voters), voters.len()) < 0;
    match [voters, outgoing].into_iter().find(needs) {
        Some(voters) => {
            let asked = MembershipInput { leaving: Some((node, facts.now)), ..*facts };
            let is_passing =
                !outgoing.is_empty() || facts.awaits_a_learner() || next(&asked).change.is_some();
            Err(QuorumAtRisk { voters: voters.len(), left: left(voters), is_passing })
        }
        None => Ok(()),
    }
}

/// Preference for a node as a voter. The first ranks are chosen first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// It leads: who else votes is known to be of use to it.
    Leader,
    Voter,
    /// A voter that is away, for a moment perhaps.
    Away,
    /// Has caught up and doesn't vote.
    Spare,
    /// A voter that is being drained: its operator is about to switch it off.
    Draining,
    /// A voter that is down for long.
    Lost,
}

impl MembershipInput<'_> {
    /// Returns the change that gives the log to all nodes in the state, and to no others.
    fn learners(&self) -> Option<Change> {
        let nodes = &self.cluster.nodes;
        let add: BTreeSet<u64> =
            nodes.keys().map(|node| node.0).filter(|id| !self.members.contains(*id)).collect();
        let gone = |id: &u64| !nodes.contains_key(&NodeId(*id));
        let remove: BTreeSet<u64> = self.members.learners.iter().copied().filter(gone).collect();
        let nothing = add.is_empty() && remove.is_empty();
        (!nothing).then(|| Change { add, remove, ..Change::default() })
    }

    fn voters(&self) -> Option<Change> {
        let before = &self.members.voters;
        let up = before.iter().filter(|id| !self.down.contains_key(&NodeId(**id))).count();
        if spare(up, before.len()) < 0 {
            return None;
        }

        let after = self.wanted();
        let worse = self.spare(&after) < self.spare(before).max(0);
        let early = after.len() < before.len() && self.awaits_a_learner();
        if after == *before || worse || early {
            return None;
        }
        let promote = after.difference(before).copied().collect();
        // Those that stay in the cluster get the log again as learners, by the next change.
        let remove = before.difference(&after).copied().collect();
        Some(Change { promote, remove, ..Change::default() })
    }

    /// Returns the desired voters: as many as survive the most failures, and among equal numbers the current one.
    fn wanted(&self) -> BTreeSet<u64> {
        let ranked = self.ranked();
        let worth = |size: &usize| {
            let lost = ranked.iter().take(*size).filter(|(rank, _)| *rank == Rank::Lost).count();
            (spare(*size - lost, *size), *size == self.members.voters.len(), *size)
        };
        let sizes = (1..=VOTERS_MAX).step_by(2).filter(|size| *size <= ranked.len());
        let present = self.members.voters.len();
        let is_allowed = |size: &usize| {
            *size <= present
                || !self.balances_zones()
                || !self.can_spread(present)
                || !has_dominant_zone(ranked.iter().take(*size).map(|(_, node)| *node))
        };
        let size = sizes.filter(is_allowed).max_by_key(worth).unwrap_or_default();
        ranked.into_iter().take(size).map(|(_, node)| node.facts.id.0).collect()
    }

    /// Lists the nodes that could vote, in the order in which they get a seat.
    fn ranked(&self) -> Vec<(Rank, &Node)> {
        let balances_zones = self.balances_zones();
        let mut left: Vec<_> =
            self.cluster.nodes.values().filter_map(|node| Some((self.rank(node)?, node))).collect();
        let mut ranked: Vec<(Rank, &Node)> = vec![];
        loop {
            let order = |(rank, node): &(Rank, &Node)| {
                let class = if balances_zones { Rank::Spare.max(*rank) } else { *rank };
                let seats = |zone| ranked.iter().filter(|(_, other)| other.zone() == Some(zone)).count();
                (class, *rank != Rank::Leader, node.zone().map_or(usize::MAX, seats), *rank, node.facts.id)
            };
            let Some((at, _)) = left.iter().enumerate().min_by_key(|(_, it)| order(it)) else {
                return ranked;
            };
            ranked.push(left.swap_remove(at));
        }
    }

    /// Returns true if so many voters could survive the loss of any zone. Managers that are down or drained count, because the
    /// number of voters doesn't shrink again when they return.
    fn can_spread(&self, voters: usize) -> bool {
        let mut managers: BTreeMap<_, usize> = BTreeMap::new();
        for zone in self.cluster.nodes.values().filter(|node| may_vote(node)).filter_map(|node| node.zone()) {
            *managers.entry(zone).or_default() += 1;
        }
        managers.into_values().map(|count| count.min(voters / 2)).sum::<usize>() >= voters
    }

    fn balances_zones(&self) -> bool {
        self.cluster.balances_voters || self.cluster.requires_zones()
    }

    /// `None`: it can't vote, or not yet.
    fn rank(&self, node: &Node) -> Option<Rank> {
        let id = node.facts.id;
        if !may_vote(node) {
            return None;
        }
        let (down, votes) = (self.down.get(&id), self.members.voters.contains(&id.0));
        match (votes, down) {
            (true, Some(since)) if self.lost_at(*since) <= self.now => Some(Rank::Lost),
            (true, _) if self.drains(node) => Some(Rank::Draining),
            (true, Some(_)) => Some(Rank::Away),
            (true, None) if id == self.leader => Some(Rank::Leader),
            (true, None) => Some(Rank::Voter),
            (false, None) if self.has_caught_up(id) && !self.drains(node) => Some(Rank::Spare),
            (false, _) => None,
        }
    }

    /// Returns true if the node is about to leave: it is being drained, or its removal was requested a moment ago.
    fn drains(&self, node: &Node) -> bool {
        let is_leaving = self.leaving.is_some_and(|(id, _)| id == node.facts.id);
        node.drains || (is_leaving && self.leaves_until().is_some())
    }

    /// Returns the time until which a node whose removal was refused gets no vote back. The removal is requested
    /// again until then.
    fn leaves_until(&self) -> Option<Duration> {
        let until = self.leaving.map(|(_, asked)| asked.saturating_add(self.timings.ask_deadline));
        until.filter(|until| self.now < *until)
    }

    /// One of which the leader has heard nothing yet has nothing, however short the log is.
    fn has_caught_up(&self, node: NodeId) -> bool {
        let last = self.matched.iter().map(|(_, matched)| *matched).max().unwrap_or_default();
        let known = self.matched.iter().find(|(id, _)| *id == node.0);
        known.is_some_and(|(_, matched)| *matched > 0 && last - matched <= CAUGHT_UP_WITHIN)
    }

    /// Returns the number of these voters that may fail now. Negative if too many have failed.
    fn spare(&self, voters: &BTreeSet<u64>) -> i64 {
        spare(voters.iter().filter(|id| self.counts(**id)).count(), voters.len())
    }

    /// Returns true if the node may vote and is up.
    fn counts(&self, id: u64) -> bool {
        let node = NodeId(id);
        self.cluster.nodes.get(&node).is_some_and(may_vote) && !self.down.contains_key(&node)
    }

    fn lost_at(&self, since: Duration) -> Duration {
        since.saturating_add(self.timings.voter_replaced_after)
    }

    /// Returns the time at which the next voter will have been down for long.
    fn next_lost(&self) -> Option<Duration> {
        let voters = self.down.iter().filter(|(node, _)| self.members.voters.contains(&node.0));
        voters.map(|(_, since)| self.lost_at(*since)).filter(|at| *at > self.now).min()
    }

    /// Returns true if a manager is about to catch up. One that never does is removed again.
    fn awaits_a_learner(&self) -> bool {
        let awaited = |node: &Node| {
            let id = node.facts.id;
            let learns = self.members.learners.contains(&id.0) && !self.down.contains_key(&id);
            let ready = node.is_member && self.has_caught_up(id);
            learns && node.facts.roles.is_manager() && !ready
        };
        self.cluster.nodes.values().any(awaited)
    }
}

/// Returns true if the loss of one zone would leave these voters without a majority.
fn has_dominant_zone<'a>(voters: impl Iterator<Item = &'a Node>) -> bool {
    let zones: Vec<_> = voters.map(Node::zone).collect();
    let outside = |zone| zones.iter().filter(|other| other.is_some() && *other != zone).count();
    zones.iter().any(|zone| spare(outside(zone), zones.len()) < 0)
}

/// Returns true if the state allows the node to vote.
const fn may_vote(node: &Node) -> bool {
    node.is_member && node.facts.roles.is_manager()
}

/// Returns the number of `up` voters that may fail before they are no majority of `all`.
fn spare(up: usize, all: usize) -> i64 {
    let number = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
    number(up) - number(all / 2 + 1)
}
