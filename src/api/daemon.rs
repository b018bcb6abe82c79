//! `GET /v1/daemon`, `POST /v1/init`: the local socket only.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use mill_model::{Ipv4Net, NodeName, ShareScheme, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::client::{Api, ClientError};
use crate::endpoint::{Effect, Endpoint, Route};
use crate::token::Token;

pub const GET: Endpoint<(), (), Daemon> =
    Endpoint::get("/v1/daemon", "Show the daemon's status, even outside a cluster").access(Access::Local);
pub const INIT: Endpoint<(), InitRequest, Initialized> =
    Endpoint::post("/v1/init", "Create a cluster on this machine")
        .access(Access::Local)
        .effect(Effect::Write);

pub(crate) const ROUTES: &[Route] = &[GET.route, INIT.route];

impl Api {
    pub async fn daemon(&self) -> Result<Daemon, ClientError> {
        self.call(GET, &(), &()).await
    }

    pub async fn init(&self, request: &InitRequest) -> Result<Initialized, ClientError> {
        self.call(INIT, &(), request).await
    }
}

/// State of this machine's daemon.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Daemon {
    /// Membership of the daemon in a cluster.
    pub state: DaemonState,
    /// Its node's name, or the one that it would take.
    pub node: NodeName,
    /// Version of its binary.
    pub version: String,
    /// Process id of the daemon.
    pub pid: u32,
    /// Since when it runs.
    pub since: Timestamp,
    /// Directory in which the daemon keeps its data.
    pub data_dir: PathBuf,
    /// Address on which the API listens; `None` while the daemon is idle.
    #[serde(default)]
    pub listen: Option<SocketAddr>,
    /// Process of the plane; `None`: not found.
    #[serde(default)]
    pub plane_pid: Option<u32>,
}

/// Membership of a daemon in a cluster.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DaemonState {
    /// To none: it waits for `init`.
    #[default]
    Idle,
    /// It is on its way to be a member.
    Starting,
    /// It is a member.
    Member,
}

/// Network between the nodes of a cluster.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum MeshKind {
    /// By an encrypted network of their own: WireGuard between all of them.
    #[default]
    Wireguard,
    /// The nodes use their advertised addresses, on a trusted network. Traffic between the nodes is encrypted all the
    /// same, traffic between containers isn't.
    None,
}

/// `POST /v1/init`: a new cluster with this node in it. Answered when the node is a member.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct InitRequest {
    /// Name of the node; `None`: the name set for its daemon, else the machine's name.
    #[serde(default)]
    pub name: Option<NodeName>,
    /// Address at which other machines and mapped ports are reached; `None`: as its daemon was told.
    #[serde(default)]
    pub advertise: Option<IpAddr>,
    /// Network between the cluster's nodes; `None`: an encrypted network, if others can reach this node at all.
    #[serde(default)]
    pub mesh: Option<MeshKind>,
    /// Address range of the nodes in the mesh; `None`: 10.99.0.0/16, or another range that this machine doesn't use.
    #[serde(default)]
    #[schemars(with = "Option<String>")]
    pub mesh_cidr: Option<Ipv4Net>,
    /// Address range of the services; `None`: 10.98.0.0/16, or another range that this machine doesn't use.
    #[serde(default)]
    #[schemars(with = "Option<String>")]
    pub service_cidr: Option<Ipv4Net>,
    /// Gives the cluster a root key that is on no disk, with the number of shares that are needed and that of all: `3/5`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub seal: Option<ShareScheme>,
}

/// A new cluster. The tokens are shown once: the cluster keeps only their hashes.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Initialized {
    /// The node's name.
    pub node: NodeName,
    /// URL of the node's API: `https://10.0.0.1:4400`.
    pub url: String,
    /// Can do everything.
    pub admin_token: Token,
    /// Lets other machines join; `None` in versions with one machine only.
    #[serde(default)]
    pub join_token: Option<Token>,
    /// Shares of the root key, if the cluster has one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shares: Vec<String>,
}

impl fmt::Debug for Initialized {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Initialized")
            .field("node", &self.node)
            .field("url", &self.url)
            .finish_non_exhaustive()
    }
}
