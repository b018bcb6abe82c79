//! Defines the reasons for which a node, or every node, can't take a replica.

use std::collections::BTreeMap;
use std::fmt;

use mill_model::limits::PREVIEWS_PER_NODE_MAX;
use mill_model::names::VolumeName;
use mill_model::spec::DeviceRequest;
use mill_model::{AllocId, Bytes, LabelValue, Millicores, NodeName, Resources, WorkloadName};

use crate::affinity::Presence;

/// Reason for which a node takes no replicas at all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeUnavailable {
    /// It was admitted, and hasn't said yet that it is a member.
    Joining,
    /// It is being emptied.
    Draining,
    /// It takes part in consensus and runs no containers.
    Manager,
    /// It doesn't answer, and was given up.
    Down,
}

/// Reason for which a node can't take a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeMismatch {
    /// It takes no work.
    Unready(NodeUnavailable),
    /// It hasn't the label that is asked for, or has it with another value.
    Label {
        label: String,
        /// Required value of the label.
        wanted: String,
        /// Actual value of the label. `None` if there is none.
        value: Option<LabelValue>,
    },
    /// The replica belongs on another node.
    OtherNode { wanted: NodeName },
    /// It has a label that a constraint forbids.
    ForbiddenLabel { label: String, value: LabelValue },
    /// A constraint forbids it by name.
    ForbiddenNode,
    /// A constraint asks for the other role.
    Role { is_manager: bool },
    /// It has as many replicas of the service as a node may have.
    MaxPerNode { max: u32 },
    /// It has a service that must stay apart from the replica.
    Rival { name: WorkloadName, presence: Presence },
    /// It lacks a service that the replica must run beside.
    NoCompanion { name: WorkloadName },
    /// A service that runs beside the replica may not run on it.
    Follower { name: WorkloadName },
    /// Its settings don't allow this path to be mounted.
    Mount { source: String },
    /// It has no device of this kind.
    NoDevice { kind: String },
    /// Too few devices of a kind are free.
    Devices { wanted: DeviceRequest, free: u32 },
    /// A persistent volume is on another node.
    Volume {
        volume: VolumeName,
        node: NodeName,
        /// True if the node was removed from the cluster.
        is_removed: bool,
    },
    /// Another alloc has mounted a persistent volume.
    VolumeUsed { volume: VolumeName, by: AllocId },
    /// A persistent volume is being moved, restored or imported.
    VolumeInTransfer { volume: VolumeName },
    /// It is no server of the cluster's provider, and can't have a cloud volume.
    NoServer,
    /// Its server is in another region than a cloud volume.
    OtherRegion { own: String, wanted: String },
    /// Its provider attaches no further volumes to it.
    CloudVolumes { max: usize },
    /// A workload that shares a volume with the replica can't run on it.
    Sharer { name: WorkloadName, mismatch: Box<Self> },
    /// An alloc in host mode binds a port that the replica needs. `None`: it is being placed.
    HostPorts { by: Option<AllocId> },
    /// It runs no replica of the service whose network a sidecar uses.
    NoOwner { name: WorkloadName },
    /// A sidecar of the replica can't run on it.
    Sidecar { name: WorkloadName, mismatch: Box<Self> },
    /// It runs as many containers of previews as it may.
    Previews,
    /// Too little processor time is left.
    Cpu { free: Millicores, wanted: Millicores },
    /// Too little memory is left.
    Memory { free: Bytes, wanted: Bytes },
    /// It never had that much.
    TooSmall {
        /// All that it has.
        capacity: Resources,
    },
}

impl NodeMismatch {
    /// Returns true if the node lacks resources or a host port, for the replica or for its sidecar.
    pub fn is_lack_of_room(&self) -> bool {
        match self {
            Self::Sidecar { mismatch, .. } => mismatch.is_lack_of_room(),
            other => matches!(
                other,
                Self::Cpu { .. }
                    | Self::Memory { .. }
                    | Self::Devices { .. }
                    | Self::TooSmall { .. }
                    | Self::HostPorts { .. }
                    | Self::Previews
            ),
        }
    }
}

impl fmt::Display for NodeMismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unready(NodeUnavailable::Joining) => f.write_str("is still joining"),
            Self::Unready(NodeUnavailable::Draining) => f.write_str("is draining"),
            Self::Unready(NodeUnavailable::Down) => f.write_str("is down"),
            Self::Unready(NodeUnavailable::Manager) => {
                f.write_str("is a primary only, and runs no containers")
            }
            Self::Label { label, wanted, value: None } => write!(f, "has no label {label}, {wanted} wanted"),
            Self::Label { label, wanted, value: Some(value) } => {
                write!(f, "its label {label} is {value}, {wanted} wanted")
            }
            Self::Volume { volume, node, is_removed: false } => write!(f, "the volume {volume} is on {node}"),
            Self::Volume { volume, node, is_removed: true } => {
                write!(f, "the volume {volume} was on {node}, which left the cluster")
            }
            Self::Previews => write!(f, "already runs {PREVIEWS_PER_NODE_MAX} containers of previews"),
            Self::NoServer => f.write_str("isn't known as a server of the provider"),
            Self::OtherRegion { own, wanted } => write!(f, "is in {own}, the volume in {wanted}"),
            Self::CloudVolumes { max } => {
                write!(f, "would exceed the limit of {max} cloud volumes per server")
            }
            Self::OtherNode { wanted } => write!(f, "it belongs on {wanted}"),
            Self::ForbiddenLabel { label, value } => {
                write!(f, "its label {label} is {value}, which a constraint excludes")
            }
            Self::ForbiddenNode => f.write_str("a constraint excludes it by name"),
            Self::Role { is_manager: true } => {
                f.write_str("is a primary (manager), and a constraint asks for a worker")
            }
            Self::Role { is_manager: false } => {
                f.write_str("isn't a primary (manager), which a constraint asks for")
            }
            Self::MaxPerNode { max } => {
                write!(f, "has reached the limit of replicas per node, which is {max}")
            }
            Self::Rival { name, presence } => {
                write!(f, "{} {name}, which `apart-from` forbids", describe(*presence))
            }
            Self::NoCompanion { name } => write!(f, "doesn't run {name}, which `beside` requires"),
            Self::Follower { name } => write!(f, "may not run {name}, which `beside` requires"),
            Self::Mount { source } => write!(f, "its `allow-mounts` doesn't have {source}"),
            Self::NoDevice { kind } => write!(f, "has no {kind}"),
            Self::Devices { wanted, free } => {
                write!(f, "{free} {} free, {} wanted", wanted.kind, wanted.count)
            }
            Self::VolumeUsed { volume, by } => write!(f, "{by} still uses the volume {volume}"),
            Self::VolumeInTransfer { volume } => {
                write!(f, "the volume {volume} is being moved, restored or imported")
            }
            Self::Sharer { name, mismatch } => {
                write!(f, "can't run {name}, which shares a volume: {mismatch}")
            }
            Self::HostPorts { by: Some(by) } => write!(f, "{by} binds one of its ports in host mode"),
            Self::HostPorts { by: None } => f.write_str("another replica binds its ports in host mode"),
            Self::NoOwner { name } => write!(f, "runs no replica of {name}, whose network it uses"),
            Self::Sidecar { name, mismatch } => {
                write!(f, "can't run {name}, which uses its network: {mismatch}")
            }
            Self::Cpu { free, wanted } => write!(f, "{free} cpu free, {wanted} wanted"),
            Self::Memory { free, wanted } => {
                // A machine's memory is no round number, and would be printed in bytes.
                write!(f, "{} memory free, {wanted} wanted", Bytes(free.0 >> 20 << 20))
            }
            Self::TooSmall { capacity } => {
                write!(f, "has only {} cpu and {} memory", capacity.cpu, capacity.memory)
            }
        }
    }
}

const fn describe(presence: Presence) -> &'static str {
    match presence {
        Presence::Replica | Presence::LeavingReplica => "runs",
        Presence::Data | Presence::ArrivingData | Presence::ReplicaData => "has the data of",
        Presence::Copy => "has a copy for the failover of",
    }
}

/// No node fits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unplaceable {
    /// Every node's reason.
    pub misfits: BTreeMap<NodeName, NodeMismatch>,
}

impl Unplaceable {
    /// A volume that keeps the replica off the other nodes, its node, and that node's own reason: `None` if it was removed.
    pub fn waits_for_volume(&self) -> Option<(&VolumeName, &NodeName, Option<&NodeMismatch>)> {
        self.misfits.values().find_map(|misfit| match misfit {
            NodeMismatch::Volume { volume, node, is_removed } => {
                Some((volume, node, self.misfits.get(node).filter(|_| !is_removed)))
            }
            _ => None,
        })
    }

    /// Returns the way out if a rule between replicas, or a role, keeps the replica off a node that would otherwise suit it.
    pub fn rule_hint(&self) -> Option<String> {
        self.misfits.values().find_map(|misfit| match misfit {
            NodeMismatch::MaxPerNode { .. } => Some("add a node, run fewer replicas, or raise the limit per node".to_owned()),
            NodeMismatch::Rival { name, .. } => Some(format!(
                "add a node, or write `apart-from` on {name}, whose update then leaves one free; `mill volume move` parts two volumes"
            )),
            NodeMismatch::NoCompanion { name } => Some(format!("start {name}, make room on its node, or remove `beside`")),
            NodeMismatch::Follower { name } => Some(format!("loosen the placement of {name}, or remove its `beside`")),
            NodeMismatch::Role { is_manager: true } => {
                Some("remove the constraint, or add a node with `--role secondary`; by default every node is a primary".to_owned())
            }
            _ => None,
        })
    }

    /// The label, as `NAME=VALUE`, for want of which a node that is ready can't take it: to give it to one would help. Not
    /// where another node would do as soon as it has room.
    pub fn wants_label(&self) -> Option<String> {
        let is_full = |misfit: &NodeMismatch| {
            matches!(
                misfit,
                NodeMismatch::Cpu { .. } | NodeMismatch::Memory { .. } | NodeMismatch::Devices { .. }
            )
        };
        if self.misfits.values().any(is_full) {
            return None;
        }
        self.misfits.values().find_map(|misfit| match misfit {
            NodeMismatch::Label { label, wanted, .. } => Some(format!("{label}={wanted}")),
            _ => None,
        })
    }
}
