//! `POST /v1/join`: a machine is taken in by the cluster, on the word of a join token. `POST /v1/daemon/join`, local socket
//! only, has a daemon ask for that.

use std::fmt;
use std::net::IpAddr;

use mill_model::{Ipv4Net, Labels, MeshPeer, MeshPublicKey, NodeId, NodeName, Resources, Roles, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::client::{Api, ClientError};
use crate::endpoint::{Answerer, Effect, Endpoint, Route};
use crate::secrets::Value;
use crate::token::Token;

pub const ADMIT: Endpoint<(), JoinRequest, Admitted> =
    Endpoint::post("/v1/join", "Admit a machine to the cluster")
        .access(Access::Join)
        .effect(Effect::Write)
        .answerer(Answerer::Manager);
pub const JOIN: Endpoint<(), JoinCluster, JoinedCluster> =
    Endpoint::post("/v1/daemon/join", "Join this machine to a cluster")
        .access(Access::Local)
        .effect(Effect::Write);

pub(crate) const ROUTES: &[Route] = &[ADMIT.route, JOIN.route];

impl Api {
    pub async fn join(&self, request: &JoinRequest) -> Result<Admitted, ClientError> {
        self.call(ADMIT, &(), request).await
    }

    pub async fn join_cluster(&self, request: &JoinCluster) -> Result<JoinedCluster, ClientError> {
        self.call(JOIN, &(), request).await
    }
}

/// Description of a machine that wants to join. The same request again gets the same answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JoinRequest {
    /// Name for the node.
    pub name: NodeName,
    /// Address at which other nodes reach the machine.
    pub advertise: IpAddr,
    /// Resources that the node has for containers.
    pub capacity: Resources,
    /// Version of its binary.
    pub version: String,
    /// Level of the cluster's log that its binary supports.
    pub level: u32,
    /// Roles of the node in the cluster.
    #[serde(default)]
    pub roles: Roles,
    /// Labels of the node from the start.
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
    /// Its key in the mesh, by which it is told from others: its private half never leaves it.
    pub mesh_key: MeshPublicKey,
    /// Current time of the machine's clock.
    pub clock: Timestamp,
    /// Networks that it uses already: none of the cluster's may overlap with them.
    #[serde(default)]
    #[schemars(with = "Vec<String>")]
    pub networks: Vec<Ipv4Net>,
    /// Its public TLS key: an uncompressed point of P-256 (SEC 1 §2.3.3), in base64. Other nodes accept no other one from it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls_key: Option<String>,
    /// Reason why the machine can't take part in an encrypted mesh; absent: it can.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub no_mesh: Option<String>,
}

/// Data for a machine that was admitted. With this data every secret can be opened.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Admitted {
    /// Its number, for ever.
    pub node: NodeId,
    /// Name of the node.
    pub name: NodeName,
    /// The cluster's id.
    pub cluster: String,
    /// Its address in the mesh, with the length of its network's prefix: `10.99.0.2/16`. Absent: there is no mesh.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mesh: Option<String>,
    /// The mesh's nodes: the state comes over it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub peers: Vec<MeshPeer>,
    /// The cluster's CA, PEM.
    pub ca_certificate: String,
    /// Its key, PEM: a primary signs certificates. Absent: the machine only runs containers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_key: Option<Value>,
    /// The machine's certificate, PEM. Absent: it signs one itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<String>,
    /// The key to which secrets are sealed.
    pub cluster_key: Value,
}

impl fmt::Debug for Admitted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Admitted").field("node", &self.node).field("name", &self.name).finish_non_exhaustive()
    }
}

/// `POST /v1/daemon/join`: this machine joins a cluster. Answered when it is a member and has the state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinCluster {
    /// A node of the cluster: `10.0.0.1:4400`.
    pub at: String,
    /// A join token of the cluster.
    pub token: Token,
    /// Name of the node; `None`: the name set for its daemon, else the machine's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<NodeName>,
    /// Address at which other machines and mapped ports are reached; `None`: as its daemon was told.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advertise: Option<IpAddr>,
    /// Roles of the node in the cluster.
    #[serde(default)]
    pub roles: Roles,
    /// Labels of the node from the start.
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
}

/// A machine that is a member now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JoinedCluster {
    /// Name of the node.
    pub node: NodeName,
    /// Number of the node.
    pub id: NodeId,
    /// URL of the node's API: `https://10.0.0.2:4400`.
    pub url: String,
    /// Number of nodes in the cluster now.
    pub nodes: u32,
}
