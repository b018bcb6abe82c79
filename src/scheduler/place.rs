//! Chooses the node for a replica. Candidates are the nodes that take work, meet the constraints and have enough free
//! resources. Among them the node that spreads best is chosen, then the one that the cluster's [`PlacementPolicy`] prefers.
//!
//! # Why
//! - **Nodes are grouped once for all replicas of a service** ([`CandidateNodes`]). Each replica then costs a
//!   comparison of numbers and of no text: 20,000 a second onto 1,000 nodes.
//! - **Labels to spread over are levels**, as regions have zones. Replicas are spread over the first label, within
//!   each of its values over the next, and in the end over nodes.
//! - **Nodes without such a label form one more of its values.** If they were left out, a machine would stay empty
//!   because of a forgotten label, and no message would report it.
//! - **Zones only decide between nodes with equally few replicas.** Two replicas then are in two zones, and a zone of one node
//!   doesn't get as many as a zone of ten. `spread="zone"` asks for that.
//! - **A replica counts at its current place**, even if no other replica could be placed there now. A zone whose node
//!   is being drained isn't an empty zone.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use mill_model::node::ZONE;
use mill_model::ports::Port;
use mill_model::spec::Place;
use mill_model::{NodeId, PlacementPolicy, Resources, WorkloadName};

use crate::affinity::{self, Member, Rival};
use crate::filter::{never, shortage};
use crate::node_mismatch::{NodeMismatch, NodeUnavailable, Unplaceable};
use crate::request::{NodeView, Request};

/// The nodes as one service or task sees them, and where its replicas are.
///
/// It is made from a list of nodes in the order of their ids, and asked with the same list ever after: of that only
/// what is free may have changed.
#[derive(Debug, Clone)]
pub struct CandidateNodes<'a> {
    request: Request<'a>,
    /// Positions of the nodes that may get a replica as soon as they have room.
    open: Vec<usize>,
    /// Reasons of the nodes that are closed for the sake of a volume that doesn't exist yet, by position.
    closed: BTreeMap<usize, NodeMismatch>,
    /// The groups that each node belongs to, the widest first, then itself, and last its zone.
    groups: Vec<usize>,
    levels: usize,
    /// Replicas in each group. A node's own is at its position.
    counts: Vec<u32>,
    /// Positions of nodes that are chosen last: replicas keep failing there, or the sharers of a volume have no room.
    failing: Vec<usize>,
    /// Positions of nodes that are chosen just before those, because the project's data or a follower can't be there.
    distant: Vec<usize>,
    rivals: Vec<Rival<'a>>,
    /// Nodes that have the image. Among those with equally few replicas, they come first.
    with_image: BTreeSet<NodeId>,
    /// Room that is kept for these replicas, by position. It is no part of the node's free resources.
    kept: Option<(usize, Resources)>,
    policy: PlacementPolicy,
}

impl<'a> CandidateNodes<'a> {
    /// The nodes as `request` sees them; its replicas are on those of `there`, once for each.
    pub fn new(
        nodes: &[NodeView<'_>],
        request: Request<'a>,
        there: impl IntoIterator<Item = NodeId>,
    ) -> Self {
        let spread = request.place.iter().filter_map(|place| match place {
            Place::Spread { label } => Some(label.as_str()),
            _ => None,
        });
        let spread: Vec<&str> = spread.collect();
        let levels = spread.len() + 2;
        let mut groups = Vec::with_capacity(nodes.len() * levels);
        // Behind the nodes themselves come all of them as one, and then what the labels make of that.
        let all = nodes.len();
        let mut known = BTreeMap::new();
        for (at, node) in nodes.iter().enumerate() {
            let mut group = all;
            for label in &spread {
                let next = all + 1 + known.len();
                group = *known.entry((Some(group), node.labels.get(*label))).or_insert(next);
                groups.push(group);
            }
            groups.push(at);
            let next = all + 1 + known.len();
            groups.push(*known.entry((None, node.labels.get(ZONE))).or_insert(next));
        }
        let may = |(at, node): (usize, &NodeView<'_>)| never(node, &request).is_none().then_some(at);
        let open = nodes.iter().enumerate().filter_map(may).collect();
        let counts = vec![0; all + 1 + known.len()];
        let (closed, policy) = (BTreeMap::new(), PlacementPolicy::Spread);
        let mut sites = Self {
            request,
            open,
            closed,
            groups,
            levels,
            counts,
            failing: vec![],
            distant: vec![],
            rivals: vec![],
            with_image: BTreeSet::new(),
            kept: None,
            policy,
        };
        for node in there {
            // A replica may be on a node that is gone from the list.
            if let Ok(at) = nodes.binary_search_by_key(&node, |view| view.id) {
                sites.count(at);
            }
        }
        sites
    }

    /// Has these nodes chosen only if no other has room: replicas keep failing there.
    #[must_use]
    pub fn last(mut self, nodes: &[NodeView<'_>], failing: &[NodeId]) -> Self {
        let position = |node: &NodeId| nodes.binary_search_by_key(node, |view| view.id).ok();
        self.failing.extend(failing.iter().filter_map(position));
        self
    }

    /// Prefers the other nodes to these, which lack the project's data.
    #[must_use]
    pub fn away_from(mut self, nodes: &[NodeView<'_>], distant: &[NodeId]) -> Self {
        self.distant.extend(self.open.iter().filter(|at| distant.contains(&nodes[**at].id)));
        self
    }

    /// Leaves the nodes on which these sharers of a new volume could follow, and prefers those with room for `all` of them.
    #[must_use]
    pub fn with_sharers(
        mut self,
        nodes: &[NodeView<'_>],
        sharers: &[(&WorkloadName, Request<'_>)],
        all: Resources,
    ) -> Self {
        self.close(|at| {
            let mismatch = |it| never(&nodes[at], it).or_else(|| affinity::conflict(&nodes[at], it, 0));
            let (name, mismatch) = sharers.iter().find_map(|(name, it)| Some((*name, mismatch(it)?)))?;
            Some(NodeMismatch::Sharer { name: name.clone(), mismatch: Box::new(mismatch) })
        });
        self.failing.extend(self.open.iter().filter(|at| !nodes[**at].free.holds(&all)));
        self
    }

    /// Leaves the nodes on which these sidecars could follow, and prefers those with room for them too.
    #[must_use]
    pub fn with_sidecars(
        mut self,
        nodes: &[NodeView<'_>],
        sidecars: &[(&WorkloadName, Request<'_>)],
    ) -> Self {
        if sidecars.is_empty() {
            return self;
        }
        self.close(|at| {
            let (name, mismatch) =
                sidecars.iter().find_map(|(name, it)| Some((*name, never(&nodes[at], it)?)))?;
            // A node that is being drained may have the data of one of them.
            let is_draining = mismatch == NodeMismatch::Unready(NodeUnavailable::Draining);
            (!is_draining).then(|| NodeMismatch::Sidecar { name: name.clone(), mismatch: Box::new(mismatch) })
        });
        let all = sidecars.iter().map(|(_, it)| it.resources).fold(self.request.resources, Resources::plus);
        self.failing.extend(self.open.iter().filter(|at| !nodes[**at].free.holds(&all)));
        self
    }

    /// Prefers the nodes on which the services that run beside this one could follow. They never keep it from starting.
    #[must_use]
    pub fn with_followers(mut self, nodes: &[NodeView<'_>], followers: &[Request<'_>]) -> Self {
        if followers.is_empty() {
            return self;
        }
        let all = followers.iter().map(|it| it.resources).fold(self.request.resources, Resources::plus);
        let suits = |node: &NodeView<'_>| {
            let has_rival = |it| matches!(affinity::conflict(node, it, 0), Some(NodeMismatch::Rival { .. }));
            followers.iter().all(|it| never(node, it).is_none() && !has_rival(it))
                && (node.free.holds(&all) || affinity::has_follower(node, &self.request))
        };
        self.distant.extend(self.open.iter().filter(|at| !suits(&nodes[**at])));
        self
    }

    /// Chooses those nodes last without which these services couldn't run.
    #[must_use]
    pub fn with_rivals(self, rivals: Vec<Rival<'a>>) -> Self {
        Self { rivals, ..self }
    }

    /// Leaves out the nodes for which there is a reason.
    #[must_use]
    pub fn without(
        mut self,
        nodes: &[NodeView<'_>],
        reason: impl Fn(NodeId) -> Option<NodeMismatch>,
    ) -> Self {
        self.close(|at| reason(nodes[at].id));
        self
    }

    /// Closes each open node for which there is a reason.
    fn close(&mut self, reason: impl Fn(usize) -> Option<NodeMismatch>) {
        self.closed.extend(self.open.iter().filter_map(|at| Some((*at, reason(*at)?))));
        self.open.retain(|at| !self.closed.contains_key(at));
    }

    #[must_use]
    pub fn with_image_on(self, nodes: BTreeSet<NodeId>) -> Self {
        Self { with_image: nodes, ..self }
    }

    /// Lets the replicas use room that is kept for them on a node.
    #[must_use]
    pub fn with_room(self, nodes: &[NodeView<'_>], room: Option<(NodeId, Resources)>) -> Self {
        let position = |node| nodes.binary_search_by_key(&node, |view| view.id).ok();
        Self { kept: room.and_then(|(node, resources)| Some((position(node)?, resources))), ..self }
    }

    #[must_use]
    pub fn with_policy(self, policy: PlacementPolicy) -> Self {
        Self { policy, ..self }
    }

    /// Places one replica: what it reserves is taken from its node's room.
    ///
    /// # Errors
    /// No node fits; every node's reason.
    pub fn place(&mut self, nodes: &mut [NodeView<'_>]) -> Result<NodeId, Unplaceable> {
        let Some((at, kept)) = self.kept else { return self.place_in_free_room(nodes) };
        let free = nodes[at].free;
        nodes[at].free = free.plus(kept);
        let placed = self.place_in_free_room(nodes);

        // The replica takes the kept room first.
        let taken = free.plus(kept).minus(nodes[at].free);
        self.kept = Some((at, kept.minus(taken)));
        nodes[at].free = free.minus(taken.minus(kept));
        placed
    }

    fn place_in_free_room(&mut self, nodes: &mut [NodeView<'_>]) -> Result<NodeId, Unplaceable> {
        let wanted = self.request.resources;
        let fits = self.open.iter().copied().filter(|at| self.fits(nodes, *at));
        let loads = fits.map(|at| (at, load(nodes[at].capacity, nodes[at].free.minus(wanted))));
        let kept = self.kept_for_rivals(nodes);
        // The first of equals has the lowest id.
        let best = loads.min_by(|(a, low), (b, high)| {
            let rank = |at| (self.failing.contains(at), kept.contains(at), self.distant.contains(at));
            let lacks_image = |at: &usize| !self.with_image.contains(&nodes[*at].id);
            let lacks_follower = |at: &usize| !affinity::has_follower(&nodes[*at], &self.request);
            let by_load = match self.policy {
                PlacementPolicy::Spread => low.cmp(high),
                PlacementPolicy::Pack => high.cmp(low),
            };
            let by_previews = nodes[*a].rivals(&self.request).cmp(&nodes[*b].rivals(&self.request));
            rank(a)
                .cmp(&rank(b))
                .then_with(|| self.replicas(*a).cmp(self.replicas(*b)))
                .then_with(|| lacks_follower(a).cmp(&lacks_follower(b)))
                .then(lacks_image(a).cmp(&lacks_image(b)))
                .then(by_previews)
                .then(by_load)
        });
        let Some((at, _)) = best else { return Err(self.refusal(nodes)) };
        self.count(at);
        let node = &mut nodes[at];
        if let Some(volume) = self.request.ties {
            let home =
                NodeMismatch::Volume { volume: volume.clone(), node: node.name.clone(), is_removed: false };
            self.close(|other| (other != at).then(|| home.clone()));
        }
        if !self.request.host_ports.is_empty() {
            self.close(|other| (other == at).then_some(NodeMismatch::HostPorts { by: None }));
        }
        node.free = node.free.minus(wanted);
        node.residents.add_replica(&self.request);
        node.new_host_ports.extend_from_slice(self.request.lasting_host_ports());
        node.previews += u32::from(self.request.is_preview);
        node.count_devices(self.request.devices, u32::saturating_sub);
        Ok(node.id)
    }

    /// Returns the node on which a replica that fits nowhere waits for free resources. This is `old` if that node may
    /// have the replica, otherwise the first node that may. `None` if no node can ever take the replica as things
    /// stand.
    pub fn waits_at(&self, nodes: &[NodeView<'_>], old: NodeId) -> Option<NodeId> {
        let open = self.open.iter().filter(|at| self.conflict(nodes, **at).is_none());
        let mut open = open.map(|at| nodes[*at].id);
        open.clone().find(|node| *node == old).or_else(|| open.next())
    }

    fn kept_for_rivals(&self, nodes: &[NodeView<'_>]) -> Vec<usize> {
        affinity::kept_for(&self.rivals, nodes, |at| self.counts[at] > 0)
    }

    fn fits(&self, nodes: &[NodeView<'_>], at: usize) -> bool {
        nodes[at].has_room(&self.request) && self.conflict(nodes, at).is_none()
    }

    /// Unlike the other constraints, these change with each placement.
    fn conflict(&self, nodes: &[NodeView<'_>], at: usize) -> Option<NodeMismatch> {
        let is_taken = |port: &Port| nodes[at].new_host_ports.iter().any(|other| other.is_same_as(port));
        if self.request.lasting_host_ports().iter().any(is_taken) {
            return Some(NodeMismatch::HostPorts { by: None });
        }
        affinity::conflict(&nodes[at], &self.request, self.counts[at])
    }

    fn groups_of(&self, at: usize) -> &[usize] {
        &self.groups[at * self.levels..][..self.levels]
    }

    /// Replicas in each group of a node.
    fn replicas(&self, at: usize) -> impl Iterator<Item = u32> {
        self.groups_of(at).iter().map(|group| self.counts[*group])
    }

    /// The nodes that may get a replica as soon as they have room.
    pub fn suitable(&self, nodes: &[NodeView<'_>]) -> impl Iterator<Item = NodeId> {
        self.open.iter().map(|at| nodes[*at].id)
    }

    pub(crate) const fn resources(&self) -> Resources {
        self.request.resources
    }

    pub(crate) const fn policy(&self) -> PlacementPolicy {
        self.policy
    }

    /// Returns the nodes that have room for a replica, without those on which replicas keep failing.
    pub(crate) fn open_to(&self, nodes: &[NodeView<'_>]) -> impl Iterator<Item = usize> {
        let kept = self.kept_for_rivals(nodes);
        let fits =
            move |at: &usize| self.fits(nodes, *at) && !self.failing.contains(at) && !kept.contains(at);
        self.open.iter().copied().filter(fits)
    }

    /// Compares how many other replicas a replica at `from` would have beside it at `to` and has where it is, in the
    /// widest group first. The second result compares their zones.
    pub(crate) fn compare_replicas(&self, to: usize, from: usize) -> (Ordering, Ordering) {
        let (to, from) = (self.groups_of(to), self.groups_of(from));
        let others = |group: &usize| self.counts[*group] - u32::from(from.contains(group));
        let compare =
            |levels: Range<usize>| to[levels.clone()].iter().map(others).cmp(from[levels].iter().map(others));
        (compare(0..self.levels - 1), compare(self.levels - 1..self.levels))
    }

    pub(crate) fn move_replica(&mut self, nodes: &mut [NodeView<'_>], from: usize, to: usize) {
        if let Some(Member { project, service: Some(service), .. }) = self.request.member {
            nodes[from].residents.remove_replica(project, service);
        }
        nodes[to].residents.add_replica(&self.request);
        nodes[to].new_host_ports.extend_from_slice(self.request.lasting_host_ports());
        for group in &self.groups[from * self.levels..][..self.levels] {
            self.counts[*group] -= 1;
        }
        self.count(to);
    }

    fn count(&mut self, at: usize) {
        for group in &self.groups[at * self.levels..][..self.levels] {
            self.counts[*group] += 1;
        }
    }

    fn refusal(&self, nodes: &[NodeView<'_>]) -> Unplaceable {
        let misfit = |(at, node): (usize, &NodeView<'_>)| {
            let reason = self.closed.get(&at).cloned().or_else(|| never(node, &self.request));
            let reason = match reason {
                // Its predecessor gives the volume up once the rules allow a successor.
                None | Some(NodeMismatch::VolumeUsed { .. }) => self.conflict(nodes, at).or(reason),
                reason => reason,
            };
            let reason = reason.or_else(|| shortage(node, &self.request))?;
            Some((node.name.clone(), reason))
        };
        Unplaceable { misfits: nodes.iter().enumerate().filter_map(misfit).collect() }
    }
}

/// Returns the share of a node's scarcer resource that is reserved when so much is free, in millionths.
pub(crate) fn load(capacity: Resources, free: Resources) -> u64 {
    let share = |free: u64, all: u64| all.saturating_sub(free).saturating_mul(1_000_000) / all.max(1);
    let cpu = share(free.cpu.0.into(), capacity.cpu.0.into());
    cpu.max(share(free.memory.0, capacity.memory.0))
}

#[cfg(test)]
mod tests;
