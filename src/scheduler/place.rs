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
//! - **A replica counts at its current place**, even if no other replica could be placed there now. A zone whose node
//!   is being drained isn't an empty zone.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use mill_model::limits::PREVIEWS_PER_NODE_MAX;
use mill_model::names::VolumeName;
use mill_model::spec::{DeviceRequest, NodeMount, Place};
use mill_model::{
    AllocId, ContainerSpec, Labels, NodeId, NodeName, PlacementPolicy, Resources, WorkloadName,
};

use crate::node_mismatch::{NodeMismatch, NodeUnavailable, Unplaceable};

/// A node as placing sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeView<'a> {
    pub id: NodeId,
    pub name: &'a NodeName,
    /// Labels that operators gave to the node.
    pub labels: &'a Labels,
    /// Reason for which the node gets no replicas. `None` if it gets replicas.
    pub unready: Option<NodeUnavailable>,
    /// All that it has.
    pub capacity: Resources,
    /// Free resources of the node.
    pub free: Resources,
    /// Number of its containers that belong to previews. They reserve nothing, so this number spreads and limits them.
    pub previews: u32,
    /// Paths that containers may mount.
    pub mounts: &'a [String],
    /// Numbers of its free devices, by kind.
    pub free_devices: BTreeMap<&'a str, u32>,
}

impl NodeView<'_> {
    /// Frees what a replica has reserved.
    pub fn give_back(&mut self, resources: Resources, devices: &[DeviceRequest]) {
        self.free = self.free.plus(resources);
        self.count_devices(devices, u32::saturating_add);
    }

    fn count_devices(&mut self, devices: &[DeviceRequest], change: fn(u32, u32) -> u32) {
        for DeviceRequest { kind, count } in devices {
            self.free_devices
                .get_mut(kind.as_str())
                .into_iter()
                .for_each(|free| *free = change(*free, *count));
        }
    }

    /// The first kind of which too few are free, with their number.
    fn lacks<'r>(&self, devices: &'r [DeviceRequest]) -> Option<(&'r DeviceRequest, u32)> {
        let free =
            |wanted: &DeviceRequest| self.free_devices.get(wanted.kind.as_str()).copied().unwrap_or_default();
        devices.iter().map(|wanted| (wanted, free(wanted))).find(|(wanted, free)| *free < wanted.count)
    }

    fn has_room(&self, request: &Request<'_>) -> bool {
        self.free.holds(&request.resources)
            && self.lacks(request.devices).is_none()
            && self.rivals(request) < PREVIEWS_PER_NODE_MAX
    }

    /// Returns the number of previews' containers with which a replica would compete.
    const fn rivals(&self, request: &Request<'_>) -> u32 {
        if request.is_preview { self.previews } else { 0 }
    }
}

/// Requirements of a replica that is to be placed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Request<'a> {
    pub resources: Resources,
    /// Returns the nodes on which it may and should run.
    pub place: &'a [Place],
    /// Node requirements of the persistent volumes. `None` if there are no volumes yet, so that they may be created
    /// on any node.
    pub volume: Option<VolumeSite<'a>>,
    /// One of its persistent volumes. All replicas that have it need one node.
    pub ties: Option<&'a VolumeName>,
    pub mounts: &'a [NodeMount],
    pub devices: &'a [DeviceRequest],
    /// True if it binds ports of its node, so that a node takes only one replica.
    pub has_host_ports: bool,
    pub is_preview: bool,
}

impl<'a> Request<'a> {
    pub fn new(container: &'a ContainerSpec, place: &'a [Place], volume: Option<VolumeSite<'a>>) -> Self {
        let (mounts, devices) = (&container.options.mounts, &container.options.cdi_devices);
        let ties = container.persistent_volumes().next().map(|volume| &volume.name);
        let has_host_ports = !container.host_ports().is_empty();
        Self {
            resources: container.reservation(),
            place,
            volume,
            ties,
            mounts,
            devices,
            has_host_ports,
            is_preview: container.options.preview,
        }
    }
}

/// A persistent volume that exists already.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VolumeSite<'a> {
    pub volume: &'a VolumeName,
    /// The only node that can mount it.
    pub node: NodeId,
    /// The name of that node.
    pub node_name: &'a NodeName,
    /// True if that node was removed from the cluster.
    pub is_removed: bool,
    /// The alloc that has to end first, because it doesn't share the volume with this replica.
    pub user: Option<&'a AllocId>,
    /// True if its data is about to be replaced.
    pub is_in_transfer: bool,
}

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
    /// The groups that each node belongs to, the widest first, itself last.
    groups: Vec<usize>,
    levels: usize,
    /// Replicas in each group. A node's own is at its position.
    counts: Vec<u32>,
    /// Positions of nodes that are chosen last: replicas keep failing there, or the sharers of a volume have no room.
    failing: Vec<usize>,
    /// Positions of nodes that are chosen just before those, because the project's data is elsewhere.
    distant: Vec<usize>,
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
            Place::Label { .. } | Place::Node { .. } => None,
        });
        let spread: Vec<&str> = spread.collect();
        let levels = spread.len() + 1;
        let mut groups = Vec::with_capacity(nodes.len() * levels);
        // Behind the nodes themselves come all of them as one, and then what the labels make of that.
        let all = nodes.len();
        let mut known = BTreeMap::new();
        for (at, node) in nodes.iter().enumerate() {
            let mut group = all;
            for label in &spread {
                let next = all + 1 + known.len();
                group = *known.entry((group, node.labels.get(*label))).or_insert(next);
                groups.push(group);
            }
            groups.push(at);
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
    pub fn beside(
        mut self,
        nodes: &[NodeView<'_>],
        sharers: &[(&WorkloadName, Request<'_>)],
        all: Resources,
    ) -> Self {
        self.close(|at| {
            let (name, mismatch) =
                sharers.iter().find_map(|(name, it)| Some((*name, never(&nodes[at], it)?)))?;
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
        let fits = self.open.iter().copied().filter(|at| nodes[*at].has_room(&self.request));
        let loads = fits.map(|at| (at, load(nodes[at].capacity, nodes[at].free.minus(wanted))));
        // The first of equals has the lowest id.
        let best = loads.min_by(|(a, low), (b, high)| {
            let rank = |at| (self.failing.contains(at), self.distant.contains(at));
            let lacks_image = |at: &usize| !self.with_image.contains(&nodes[*at].id);
            let by_load = match self.policy {
                PlacementPolicy::Spread => low.cmp(high),
                PlacementPolicy::Pack => high.cmp(low),
            };
            let by_previews = nodes[*a].rivals(&self.request).cmp(&nodes[*b].rivals(&self.request));
            rank(a)
                .cmp(&rank(b))
                .then_with(|| self.replicas(*a).cmp(self.replicas(*b)))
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
        if self.request.has_host_ports {
            self.close(|other| (other == at).then_some(NodeMismatch::HostPorts { by: None }));
        }
        node.free = node.free.minus(wanted);
        node.previews += u32::from(self.request.is_preview);
        node.count_devices(self.request.devices, u32::saturating_sub);
        Ok(node.id)
    }

    /// Returns the node on which a replica that fits nowhere waits for free resources. This is `old` if that node may
    /// have the replica, otherwise the first node that may. `None` if no node can ever take the replica as things
    /// stand.
    pub fn waits_at(&self, nodes: &[NodeView<'_>], old: NodeId) -> Option<NodeId> {
        let mut open = self.open.iter().map(|at| nodes[*at].id);
        open.clone().find(|node| *node == old).or_else(|| open.next())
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
        let fits = |at: &usize| nodes[*at].has_room(&self.request) && !self.failing.contains(at);
        self.open.iter().copied().filter(fits)
    }

    /// Compares how many other replicas a replica at `from` would have beside it at `to` and has where it is, in the
    /// widest group first.
    pub(crate) fn compare_replicas(&self, to: usize, from: usize) -> Ordering {
        let (to, from) = (self.groups_of(to), self.groups_of(from));
        let others = |group: &usize| self.counts[*group] - u32::from(from.contains(group));
        to.iter().map(others).cmp(from.iter().map(others))
    }

    pub(crate) fn move_replica(&mut self, from: usize, to: usize) {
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
            let reason = self.closed.get(&at).cloned().or_else(|| misfit(node, &self.request))?;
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

/// Returns the first constraint that a node of this name and these labels doesn't meet.
pub fn excluded((own, labels): (&NodeName, &Labels), place: &[Place]) -> Option<NodeMismatch> {
    place.iter().find_map(|place| match place {
        Place::Label { label, is } => {
            let value = labels.get(label.as_str());
            let mismatch =
                || NodeMismatch::Label { label: label.clone(), wanted: is.clone(), value: value.cloned() };
            value.is_none_or(|value| value.as_str() != is).then(mismatch)
        }
        Place::Node { name } => (name != own).then(|| NodeMismatch::OtherNode { wanted: name.clone() }),
        Place::Spread { .. } => None,
    })
}

/// Returns the reason for which a node can't take a replica, however many resources are free.
fn never(node: &NodeView<'_>, request: &Request<'_>) -> Option<NodeMismatch> {
    // A replica stays with its data until that is moved.
    let has_data = request.volume.is_some_and(|site| site.node == node.id);
    if let Some(site) = request.volume.filter(|site| site.is_in_transfer) {
        return Some(NodeMismatch::VolumeInTransfer { volume: site.volume.clone() });
    }
    if let Some(unready) = node.unready.filter(|unready| !(has_data && *unready == NodeUnavailable::Draining))
    {
        return Some(NodeMismatch::Unready(unready));
    }
    if let Some(site) = request.volume {
        let volume = || site.volume.clone();
        if site.node != node.id {
            let (node, is_removed) = (site.node_name.clone(), site.is_removed);
            return Some(NodeMismatch::Volume { volume: volume(), node, is_removed });
        }
        if let Some(user) = site.user {
            return Some(NodeMismatch::VolumeUsed { volume: volume(), by: user.clone() });
        }
    }
    if let Some(mismatch) = excluded((node.name, node.labels), request.place) {
        return Some(mismatch);
    }
    if let Some(mount) =
        request.mounts.iter().find(|mount| !mount.is_granted() && !mount.is_within(node.mounts))
    {
        return Some(NodeMismatch::Mount { source: mount.source.clone() });
    }
    if let Some(wanted) =
        request.devices.iter().find(|wanted| !node.free_devices.contains_key(wanted.kind.as_str()))
    {
        return Some(NodeMismatch::NoDevice { kind: wanted.kind.clone() });
    }
    (!node.capacity.holds(&request.resources)).then_some(NodeMismatch::TooSmall { capacity: node.capacity })
}

fn misfit(node: &NodeView<'_>, request: &Request<'_>) -> Option<NodeMismatch> {
    let wanted = request.resources;
    never(node, request).or_else(|| {
        if node.rivals(request) >= PREVIEWS_PER_NODE_MAX {
            Some(NodeMismatch::Previews)
        } else if wanted.cpu > node.free.cpu {
            Some(NodeMismatch::Cpu { free: node.free.cpu, wanted: wanted.cpu })
        } else if wanted.memory > node.free.memory {
            Some(NodeMismatch::Memory { free: node.free.memory, wanted: wanted.memory })
        } else {
            let (wanted, free) = node.lacks(request.devices)?;
            Some(NodeMismatch::Devices { wanted: wanted.clone(), free })
        }
    })
}

#[cfg(test)]
mod tests;
