//! `GET /v1/mesh`: the encrypted network between nodes, as one of them sees it.

use std::net::{IpAddr, SocketAddr};

use mill_model::{MeshPublicKey, NodeName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::client::{Api, ClientError};
use crate::endpoint::{Answerer, Endpoint};

pub const GET: Endpoint<(), (), Mesh> = Endpoint::get("/v1/mesh", "Show a node's view of the WireGuard mesh")
    .access(Access::SeeAll)
    .answerer(Answerer::Named);

impl Api {
    pub async fn mesh(&self) -> Result<Mesh, ClientError> {
        self.call(GET, &(), &()).await
    }
}

/// A node's end of the mesh.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Mesh {
    /// Name of the node.
    pub node: NodeName,
    /// Component that carries the mesh's packets on this node.
    pub carrier: Carrier,
    /// Name of the interface in `ip link`; empty: there is none.
    #[serde(default)]
    pub interface: String,
    /// The node's addresses in the mesh, IPv4 first.
    #[serde(default)]
    pub addresses: Vec<IpAddr>,
    /// Public key that identifies the node.
    #[serde(default)]
    pub key: Option<MeshPublicKey>,
    /// The other nodes.
    #[serde(default)]
    pub peers: Vec<MeshLink>,
    /// Pairs of living nodes that don't reach each other, anywhere in the cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub apart: Vec<[NodeName; 2]>,
    /// Reason why the mesh isn't in its expected state.
    #[serde(default)]
    pub problem: Option<String>,
}

/// Component that carries the mesh's packets.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Carrier {
    /// The kernel's WireGuard.
    Kernel,
    /// The plane, by a TUN device.
    Plane,
    /// No component: the cluster has no mesh.
    #[default]
    None,
}

/// Connection between two nodes of the mesh.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MeshLink {
    /// The other one.
    pub node: NodeName,
    /// Its address in the mesh.
    pub address: IpAddr,
    /// Public key that identifies the other node.
    pub key: MeshPublicKey,
    /// Address from which the other node's packets arrive now.
    #[serde(default)]
    pub endpoint: Option<SocketAddr>,
    /// Time since the last key exchange: at most three minutes while the nodes reach each other; `None`: never.
    #[serde(default)]
    pub handshake_ms_ago: Option<u64>,
    /// Size of the largest packet that reaches it, if the path takes no full ones. Mill sends none that is larger.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u16>,
    /// Bytes from it.
    pub received: u64,
    /// Bytes to it.
    pub sent: u64,
}
