//! Stores the cluster's machines in the replicated state. Whether one is alive is a fact, not state (architecture
//! §3).
//!
//! # How one becomes a member
//! A machine is admitted ([`crate::Command::AdmitNode`]) with a join token. From then on it has an id, an address in
//! the mesh, and is a learner of the log. It becomes a member when it has the state and registers itself
//! ([`crate::Command::RegisterNode`]). A machine that never registers is removed again.
//!
//! # Why
//! - **Ids are never reused**, so that a late report about a removed machine can't be attributed to another one. This
//!   also identifies removed nodes: their id was assigned, and no node has it.
//! - **Admission has a key**, the hash of the machine's own public key: a repeated request returns the same node.

use std::net::{IpAddr, Ipv4Addr};

use mill_model::node::NodeFacts;
use mill_model::{Bytes, Labels, MeshPeer, NodeId, NodeName, Resources, Timestamp, TokenId};
use sha2::{Digest as _, Sha256};

use crate::cluster::Cluster;

/// A machine of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// Facts that the node reported about itself.
    pub facts: NodeFacts,
    pub registered_at: Timestamp,
    /// Sum of what its live allocs reserve. Follows from the allocs; kept so that placing costs no sum.
    pub reserved: Resources,
    /// SHA-256 of the public key that it was admitted with; zeros: it made the cluster.
    pub key: [u8; 32],
    /// Its address in the mesh; `None`: the cluster has none.
    pub mesh: Option<Ipv4Addr>,
    /// Labels that operators gave to the node.
    pub labels: Labels,
    /// True if the node has registered itself as a member.
    pub is_member: bool,
    /// True if the node is being drained: it gets no new work, and its allocs move to other nodes.
    pub drains: bool,
    /// True if its drain leaves volumes and standby copies in place, as before a reboot.
    pub keeps_volumes: bool,
    /// Its part of the container network. `None` if the cluster has no such network, or that has no subnet left.
    pub subnet: Option<ipnet::Ipv4Net>,
    /// The container address that was assigned last. The search for the next one begins after it.
    pub last_address: Option<Ipv4Addr>,
    /// The disk space that it has for further mirrors, as last reported.
    pub volume_room: Option<Bytes>,
}

impl Node {
    /// Returns the resources that can still be reserved on the node. Nothing if the node came back with less capacity
    /// than its allocs reserve.
    pub fn free(&self) -> Resources {
        self.facts.capacity.minus(self.reserved)
    }

    /// Returns the address at which other nodes reach this one. All services that aren't public use it.
    pub fn address(&self) -> IpAddr {
        self.mesh.map_or(self.facts.advertise, IpAddr::V4)
    }

    /// Returns true if volumes and standby copies have to leave the node.
    pub const fn drains_volumes(&self) -> bool {
        self.drains && !self.keeps_volumes
    }

    /// Returns true if the node may get work, as far as the state knows.
    pub const fn takes_work(&self) -> bool {
        self.is_member && !self.drains && self.facts.roles.is_worker()
    }
}

/// A machine that wants to become a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Admission {
    /// SHA-256 of its public key.
    pub key: [u8; 32],
    /// Facts that the node reports about itself. The id in them is ignored, since admission assigns it.
    pub facts: NodeFacts,
    /// Labels that the node has from the start.
    pub labels: Labels,
    /// A node whose machine it is, or was: that one leaves.
    pub replaces: Option<NodeId>,
    /// The join token that loses a use by this; `None`: it admits any number of machines.
    pub token: Option<TokenId>,
}

impl Cluster {
    /// Returns true if a node with this id was a member or about to become one, and has been removed.
    pub fn was_removed(&self, node: NodeId) -> bool {
        node.0 > 0 && node < self.next_node && !self.nodes.contains_key(&node)
    }

    /// The nodes of the mesh, as far as they have said what they are known by.
    pub fn mesh_peers(&self) -> impl Iterator<Item = MeshPeer> {
        self.nodes.values().filter_map(|node| {
            let (key, address) = (*node.facts.mesh_keys.first()?, node.mesh?);
            Some(MeshPeer { node: node.facts.id, key, endpoint: node.facts.advertise, address })
        })
    }

    /// The keys of the mesh in short: the same where nodes know each other by the same ones.
    pub fn mesh_digest(&self) -> u64 {
        let keys = self.nodes.values().flat_map(|node| &node.facts.mesh_keys);
        let digest = keys.fold(Sha256::new(), |digest, key| digest.chain_update(key.as_bytes())).finalize();
        digest.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
    }

    /// The devices of a node that no live alloc has.
    pub fn free_devices<'a>(&'a self, node: &'a Node) -> impl Iterator<Item = &'a str> {
        let is_free = |device: &&String| {
            !self.allocs_on(node.facts.id).any(|alloc| alloc.is_live() && alloc.devices.contains(device))
        };
        node.facts.offer.devices.iter().filter(is_free).map(String::as_str)
    }

    /// A node by its name.
    pub fn node_named(&self, name: &NodeName) -> Option<&Node> {
        self.nodes.values().find(|node| node.facts.name == *name)
    }
}
