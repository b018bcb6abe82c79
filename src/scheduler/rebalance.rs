//! Finds replicas that another node would suit better, for example after an empty node has joined.
//!
//! # Why
//! - **Each move improves the same things that decide a placement.** First the replicas of a service are spread better,
//!   then the fuller of two nodes is relieved. No move takes back another, so a rebalance ends.
//! - **A move costs a start.** A node that would be relieved by less than a tenth keeps its replica.

use std::cmp::Ordering;

use mill_model::{AllocId, NodeId, PlacementPolicy};

use crate::place::{CandidateNodes, load};
use crate::request::NodeView;

/// Least difference, in millionths, between the node's load before a move and the other node's load after it. A tenth of a
/// node is more than a deploy or a crash changes all the time.
const RELIEF_MIN: u64 = 100_000;

/// A service whose replicas may be moved.
#[derive(Debug, Clone)]
pub struct MovableService<'a> {
    /// The nodes as the service sees them, with all of its replicas counted.
    pub candidates: CandidateNodes<'a>,
    /// Replicas and their nodes. Of several on one node the first is moved.
    pub replicas: Vec<(AllocId, NodeId)>,
    /// True if a better spread over zones is reason enough for a move. No move makes it worse in either case.
    pub follows_zones: bool,
}

/// Move of a replica to another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaMove {
    pub alloc: AllocId,
    pub from: NodeId,
    pub to: NodeId,
}

/// Advantage of a move. The greatest is the best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Improvement {
    /// True if the replicas of the service are spread better.
    spreads: bool,
    /// Difference between the two nodes' loads, in millionths.
    relief: u64,
}

/// Iterator over the moves that balance the nodes, the best first. Each assumes that those before it are done.
#[derive(Debug)]
pub struct Balancer<'a, 'b> {
    nodes: Vec<NodeView<'a>>,
    services: Vec<MovableService<'b>>,
}

impl<'a, 'b> Balancer<'a, 'b> {
    /// Takes the nodes in the order of their ids, as the services' candidates were made from them.
    pub const fn new(nodes: Vec<NodeView<'a>>, services: Vec<MovableService<'b>>) -> Self {
        Self { nodes, services }
    }
}

impl Iterator for Balancer<'_, '_> {
    type Item = ReplicaMove;

    fn next(&mut self) -> Option<ReplicaMove> {
        let mut best: Option<(Improvement, usize, usize, usize)> = None;
        for (service, movable) in self.services.iter().enumerate() {
            for (replica, (_, node)) in movable.replicas.iter().enumerate() {
                let is_first = !movable.replicas[..replica].iter().any(|(_, other)| other == node);
                let Some(from) = position(&self.nodes, *node).filter(|_| is_first) else { continue };
                let Some((improvement, to)) = movable.better(&self.nodes, from) else { continue };
                if best.is_none_or(|(known, ..)| improvement > known) {
                    best = Some((improvement, service, replica, to));
                }
            }
        }
        let (_, service, replica, to) = best?;
        let movable = self.services.get_mut(service)?;
        let wanted = movable.candidates.resources();
        let (alloc, node) = &mut movable.replicas[replica];
        let moved = ReplicaMove { alloc: alloc.clone(), from: *node, to: self.nodes[to].id };
        *node = moved.to;
        let from = position(&self.nodes, moved.from)?;
        movable.candidates.move_replica(&mut self.nodes, from, to);
        self.nodes[from].free = self.nodes[from].free.plus(wanted);
        self.nodes[to].free = self.nodes[to].free.minus(wanted);
        Some(moved)
    }
}

impl MovableService<'_> {
    /// Returns the position of the best node for a replica that is on the node at `from`. `None` if it is well placed.
    fn better(&self, nodes: &[NodeView<'_>], from: usize) -> Option<(Improvement, usize)> {
        let candidates = &self.candidates;
        let wanted = candidates.resources();
        let NodeView { capacity, free, .. } = nodes[from];
        let (before, left) = (load(capacity, free), load(capacity, free.plus(wanted)));
        let improvement = |to: usize| {
            let after = load(nodes[to].capacity, nodes[to].free.minus(wanted));
            let relief = before.saturating_sub(after);
            let relieves =
                left < before && relief >= RELIEF_MIN && candidates.policy() == PlacementPolicy::Spread;
            match candidates.compare_replicas(to, from) {
                (Ordering::Less, _) => Some((Improvement { spreads: true, relief }, to)),
                (Ordering::Equal, Ordering::Less) if self.follows_zones => {
                    Some((Improvement { spreads: true, relief }, to))
                }
                (Ordering::Equal, Ordering::Less | Ordering::Equal) if relieves => {
                    Some((Improvement { spreads: false, relief }, to))
                }
                _ => None,
            }
        };
        let fits = candidates.open_to(nodes).filter(|to| *to != from);
        // The first of equals has the lowest id.
        fits.filter_map(improvement).reduce(|best, next| if next.0 > best.0 { next } else { best })
    }
}

fn position(nodes: &[NodeView<'_>], node: NodeId) -> Option<usize> {
    nodes.binary_search_by_key(&node, |view| view.id).ok()
}

#[cfg(test)]
mod tests;
