//! Machines and the cluster's networks.

use std::collections::BTreeMap;
use std::str::FromStr;

use mill_model::node::{NodeFacts, NodeOffer};
use mill_model::{
    Bytes, LabelName, Labels, MeshPublicKey, Networks, NodeId, Privileges, Resources, Roles, TlsKeyPin,
    TokenId,
};
use mill_protos::v1 as pb;

use super::Wire;
use super::read::{Malformed, each, required, text, texts, time};
use super::spec;
use crate::command::Command;
use crate::node::{Admission, Node};
use crate::zone::RoundTrips;

impl Wire for NodeFacts {
    type Message = pb::NodeFacts;

    fn wire(&self) -> pb::NodeFacts {
        let roles = match self.roles {
            Roles::Both => pb::Roles::Unspecified,
            Roles::Manager => pb::Roles::Primary,
            Roles::Worker => pb::Roles::Secondary,
        };
        pb::NodeFacts {
            id: self.id.0,
            name: self.name.to_string(),
            advertise: self.advertise.to_string(),
            capacity: Some(self.capacity.wire()),
            version: self.version.clone(),
            roles: roles.into(),
            mesh_keys: self.mesh_keys.iter().map(|key| key.as_bytes().to_vec()).collect(),
            allowed: (!self.allowed.is_empty()).then(|| self.allowed.wire()),
            mounts: self.offer.mounts.clone(),
            devices: self.offer.devices.clone(),
            used_networks: self.offer.used_networks.iter().map(ToString::to_string).collect(),
            mirrors: self.offer.mirrors,
            large_sectors: self.offer.large_sectors,
            architecture: self.offer.architecture.clone(),
            tls_key: self.tls_key.map(|pin| pin.as_bytes().to_vec()).unwrap_or_default(),
        }
    }
}

pub(super) fn facts(message: pb::NodeFacts) -> Result<NodeFacts, Malformed> {
    let roles = match pb::Roles::try_from(message.roles).map_err(|_| "roles")? {
        pb::Roles::Unspecified => Roles::Both,
        pb::Roles::Primary => Roles::Manager,
        pb::Roles::Secondary => Roles::Worker,
    };
    Ok(NodeFacts {
        id: NodeId(message.id),
        name: text(&message.name, "node name")?,
        advertise: text(&message.advertise, "node address")?,
        capacity: required(message.capacity, "node capacity").map(spec::resources)?,
        version: message.version,
        roles,
        mesh_keys: each(message.mesh_keys, |bytes| key(&bytes).map(MeshPublicKey::new))?,
        allowed: message.allowed.map(privileges).unwrap_or_default(),
        offer: NodeOffer {
            mounts: message.mounts,
            devices: message.devices,
            used_networks: texts(&message.used_networks, "network")?,
            mirrors: message.mirrors,
            large_sectors: message.large_sectors,
            architecture: message.architecture,
        },
        tls_key: match message.tls_key.as_slice() {
            [] => None,
            bytes => Some(TlsKeyPin::new(key(bytes)?)),
        },
    })
}

impl Wire for Privileges {
    type Message = pb::Privileges;

    fn wire(&self) -> pb::Privileges {
        let Self { devices, capabilities, .. } = self;
        pb::Privileges {
            devices: devices.iter().cloned().collect(),
            capabilities: capabilities.iter().cloned().collect(),
        }
    }
}

fn privileges(message: pb::Privileges) -> Privileges {
    let pb::Privileges { devices, capabilities } = message;
    Privileges {
        devices: devices.into_iter().collect(),
        capabilities: capabilities.into_iter().collect(),
        ..Privileges::default()
    }
}

impl Wire for Node {
    type Message = pb::Node;

    fn wire(&self) -> pb::Node {
        pb::Node {
            facts: Some(self.facts.wire()),
            registered_at_ms: self.registered_at.0,
            key: if self.key == [0; 32] { vec![] } else { self.key.to_vec() },
            mesh: self.mesh.map(|address| address.to_string()).unwrap_or_default(),
            labels: to_map(&self.labels),
            joins: !self.is_member,
            drains: self.drains,
            keeps_volumes: self.keeps_volumes,
            subnet: self.subnet.map(|subnet| subnet.to_string()),
            last_address: self.last_address.map(|address| address.to_string()),
            volume_room_bytes: self.volume_room.map(|room| room.0),
        }
    }
}

pub(super) fn node(message: pb::Node) -> Result<Node, Malformed> {
    Ok(Node {
        facts: facts(required(message.facts, "node facts")?)?,
        registered_at: time(message.registered_at_ms),
        reserved: Resources::default(),
        key: if message.key.is_empty() { [0; 32] } else { key(&message.key)? },
        mesh: unless_empty(&message.mesh, "mesh address")?,
        labels: labels(&message.labels)?,
        is_member: !message.joins,
        drains: message.drains,
        keeps_volumes: message.keeps_volumes,
        subnet: message.subnet.map(|subnet| text(&subnet, "node subnet")).transpose()?,
        last_address: message.last_address.map(|address| text(&address, "alloc address")).transpose()?,
        volume_room: message.volume_room_bytes.map(Bytes),
    })
}

pub(super) fn round_trips_to_message(node: NodeId, times: &RoundTrips) -> pb::RoundTrips {
    pb::RoundTrips { node: node.0, millis: times.iter().map(|(other, millis)| (other.0, *millis)).collect() }
}

pub(super) fn read_round_trips(message: pb::RoundTrips) -> (NodeId, RoundTrips) {
    (
        NodeId(message.node),
        message.millis.into_iter().map(|(other, millis)| (NodeId(other), millis)).collect(),
    )
}

fn key(bytes: &[u8]) -> Result<[u8; 32], Malformed> {
    bytes.try_into().map_err(|_| "node key")
}

fn unless_empty<T: FromStr>(content: &str, name: Malformed) -> Result<Option<T>, Malformed> {
    (!content.is_empty()).then(|| text(content, name)).transpose()
}

fn to_map(labels: &Labels) -> BTreeMap<String, String> {
    labels.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect()
}

fn labels(message: &BTreeMap<String, String>) -> Result<Labels, Malformed> {
    message.iter().map(|(name, value)| Ok((text(name, "label")?, text(value, "label")?))).collect()
}

impl Wire for Networks {
    type Message = pb::Networks;

    fn wire(&self) -> pb::Networks {
        pb::Networks {
            mesh: self.mesh.map(|mesh| mesh.to_string()).unwrap_or_default(),
            services: self.services.to_string(),
        }
    }
}

pub(super) fn networks(message: Option<pb::Networks>) -> Result<Networks, Malformed> {
    let Some(message) = message else { return Ok(Networks::default()) };
    Ok(Networks {
        mesh: unless_empty(&message.mesh, "mesh network")?,
        services: text(&message.services, "service network")?,
    })
}

impl Wire for Admission {
    type Message = pb::AdmitNode;

    fn wire(&self) -> pb::AdmitNode {
        let Self { key, facts, labels, replaces, token } = self;
        pb::AdmitNode {
            key: key.to_vec(),
            node: Some(facts.wire()),
            labels: to_map(labels),
            replaces: replaces.map_or(0, |node| node.0),
            token: token.map_or(0, |token| token.0),
        }
    }
}

pub(super) fn admission(message: pb::AdmitNode) -> Result<Admission, Malformed> {
    Ok(Admission {
        key: key(&message.key)?,
        facts: facts(required(message.node, "node")?)?,
        labels: labels(&message.labels)?,
        replaces: (message.replaces > 0).then_some(NodeId(message.replaces)),
        token: (message.token > 0).then_some(TokenId(message.token)),
    })
}

pub(super) fn label_wire(node: NodeId, set: &Labels, unset: &[LabelName]) -> pb::LabelNode {
    pb::LabelNode { node: node.0, set: to_map(set), unset: unset.iter().map(ToString::to_string).collect() }
}

pub(super) fn label_node(message: &pb::LabelNode) -> Result<Command, Malformed> {
    let (set, unset) = (labels(&message.set)?, texts(&message.unset, "label")?);
    Ok(Command::LabelNode { node: NodeId(message.node), set, unset })
}
