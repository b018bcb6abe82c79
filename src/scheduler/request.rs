//! Defines the two sides of a placement: what a node offers, and what a replica needs.

use std::collections::BTreeMap;

use mill_model::limits::PREVIEWS_PER_NODE_MAX;
use mill_model::names::VolumeName;
use mill_model::ports::Port;
use mill_model::spec::{DeviceRequest, NodeMount, Place};
use mill_model::{
    AllocId, ContainerSpec, Labels, NodeId, NodeName, ProjectName, Resources, ServiceSpec, WorkloadName,
};

use crate::affinity::{Member, Residents};
use crate::node_mismatch::NodeUnavailable;

/// A node as placing sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeView<'a> {
    pub id: NodeId,
    pub name: &'a NodeName,
    /// Labels that operators gave to the node.
    pub labels: &'a Labels,
    /// True if it has the role `primary`.
    pub is_manager: bool,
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
    pub residents: Residents,
    /// The host ports of the replicas that were placed with this view. The state doesn't know those yet.
    pub new_host_ports: Vec<Port>,
}

impl NodeView<'_> {
    /// Frees what a replica has reserved.
    pub fn give_back(&mut self, resources: Resources, devices: &[DeviceRequest]) {
        self.free = self.free.plus(resources);
        self.count_devices(devices, u32::saturating_add);
    }

    pub(crate) fn count_devices(&mut self, devices: &[DeviceRequest], change: fn(u32, u32) -> u32) {
        for DeviceRequest { kind, count } in devices {
            self.free_devices
                .get_mut(kind.as_str())
                .into_iter()
                .for_each(|free| *free = change(*free, *count));
        }
    }

    /// The first kind of which too few are free, with their number.
    pub(crate) fn lacks<'r>(&self, devices: &'r [DeviceRequest]) -> Option<(&'r DeviceRequest, u32)> {
        let free =
            |wanted: &DeviceRequest| self.free_devices.get(wanted.kind.as_str()).copied().unwrap_or_default();
        devices.iter().map(|wanted| (wanted, free(wanted))).find(|(wanted, free)| *free < wanted.count)
    }

    pub(crate) fn has_room(&self, request: &Request<'_>) -> bool {
        self.free.holds(&request.resources)
            && self.lacks(request.devices).is_none()
            && self.rivals(request) < PREVIEWS_PER_NODE_MAX
    }

    /// Returns the number of previews' containers with which a replica would compete.
    pub(crate) const fn rivals(&self, request: &Request<'_>) -> u32 {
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
    /// A node on which its constraints don't apply, because its data is there already.
    pub exempt_on: Option<NodeId>,
    /// One of its persistent volumes. All replicas that have it need one node.
    pub ties: Option<&'a VolumeName>,
    pub mounts: &'a [NodeMount],
    pub devices: &'a [DeviceRequest],
    /// The ports of its node that it binds. With any, a node takes only one replica.
    pub host_ports: &'a [Port],
    pub is_preview: bool,
    /// `None` if other replicas don't matter, as for a sidecar, which follows its owner.
    pub member: Option<Member<'a>>,
}

impl<'a> Request<'a> {
    pub fn new(container: &'a ContainerSpec, place: &'a [Place], volume: Option<VolumeSite<'a>>) -> Self {
        let (mounts, devices) = (&container.options.mounts, &container.options.cdi_devices);
        let ties = container.persistent_volumes().next().map(|volume| &volume.name);
        Self {
            resources: container.reservation(),
            place,
            volume,
            exempt_on: None,
            ties,
            mounts,
            devices,
            host_ports: container.host_ports(),
            is_preview: container.options.preview,
            member: None,
        }
    }

    pub fn for_service(
        project: &'a ProjectName,
        spec: &'a ServiceSpec,
        volume: Option<VolumeSite<'a>>,
    ) -> Self {
        let member = Member { project, service: Some(&spec.name), stops_first: spec.stops_first() };
        Self { member: Some(member), ..Self::new(&spec.container, &spec.place, volume) }
    }

    /// Returns the host ports that it keeps from other services. A task has its ports only for a while.
    pub(crate) fn lasting_host_ports(&self) -> &'a [Port] {
        if self.member.is_some_and(|member| member.service.is_some()) { self.host_ports } else { &[] }
    }

    /// Subjects it to the affinity rules of a project. `service` is `None` for a task.
    #[must_use]
    pub const fn within(self, project: &'a ProjectName, service: Option<&'a WorkloadName>) -> Self {
        Self { member: Some(Member { project, service, stops_first: false }), ..self }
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
