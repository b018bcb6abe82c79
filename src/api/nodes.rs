//! `GET /v1/nodes`, and what is done with one of them.

use std::collections::BTreeSet;
use std::net::IpAddr;

use mill_model::reboot::RebootImpact;
use mill_model::{
    Advice, Bytes, LabelName, Labels, Millicores, NodeId, NodeName, Resources, Roles, SecretId, Timestamp,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::client::{Api, ClientError};
use crate::endpoint::{Endpoint, Route};
use crate::error::Code;

pub const LIST: Endpoint<(), (), Vec<Node>> = Endpoint::get("/v1/nodes", "List the nodes");
pub const LABEL: Endpoint<NodeName, LabelRequest, Node> =
    Endpoint::post("/v1/nodes/{node}/labels", "Set or remove a node's labels, without moving containers")
        .access(Access::Admin);
pub const DRAIN: Endpoint<NodeName, (), Node> =
    Endpoint::post("/v1/nodes/{node}/drain", "Drain a node").access(Access::Admin);
pub const DRAIN_SEVERAL: Endpoint<(), DrainRequest, Vec<Node>> =
    Endpoint::post("/v1/drains", "Drain several nodes at once, so that nothing moves between them")
        .refusals(&[Code::NotFound])
        .access(Access::Admin);
pub const DRAIN_STATELESS: Endpoint<NodeName, (), Node> =
    Endpoint::post("/v1/nodes/{node}/drain-stateless", "Drain a node, but leave its volumes and their users")
        .access(Access::Admin);
pub const REBOOT_FORECAST: Endpoint<NodeName, (), RebootForecast> =
    Endpoint::get("/v1/nodes/{node}/reboot-forecast", "Show the effect of a node's reboot on its workloads")
        .access(Access::Admin);
pub const RESUME: Endpoint<NodeName, (), Node> =
    Endpoint::post("/v1/nodes/{node}/resume", "Resume scheduling on a drained node").access(Access::Admin);
pub const REMOVE: Endpoint<NodeName, RemoveQuery, RemovedNode> =
    Endpoint::delete("/v1/nodes/{node}", "Remove a node that is empty or down").access(Access::Admin);
pub const MEMBER: Endpoint<NodeId, (), Member> =
    Endpoint::get("/v1/members/{number}", "Check whether a node was removed from the cluster")
        .access(Access::Public);

pub(crate) const ROUTES: &[Route] = &[
    LIST.route,
    LABEL.route,
    DRAIN.route,
    DRAIN_SEVERAL.route,
    DRAIN_STATELESS.route,
    REBOOT_FORECAST.route,
    RESUME.route,
    REMOVE.route,
    MEMBER.route,
];

impl Api {
    pub async fn nodes(&self) -> Result<Vec<Node>, ClientError> {
        self.call(LIST, &(), &()).await
    }

    pub async fn label_node(&self, node: &NodeName, request: &LabelRequest) -> Result<Node, ClientError> {
        self.call(LABEL, node, request).await
    }

    pub async fn drain_node(&self, node: &NodeName) -> Result<Node, ClientError> {
        self.call(DRAIN, node, &()).await
    }

    pub async fn resume_node(&self, node: &NodeName) -> Result<Node, ClientError> {
        self.call(RESUME, node, &()).await
    }

    pub async fn remove_node(&self, node: &NodeName, query: RemoveQuery) -> Result<RemovedNode, ClientError> {
        self.call(REMOVE, node, &query).await
    }

    pub async fn member(&self, number: NodeId) -> Result<Member, ClientError> {
        self.call(MEMBER, &number, &()).await
    }
}

pub(crate) const EXHAUSTION: Advice = Advice::mend(
    "nothing is failing yet; at the limit, programs on the node can't write files, start threads or open connections, or are killed",
    "find what uses it, with `mill top` for memory and disks, or raise the limit that the warning names",
);

pub(crate) const REBOOT_NEEDED: Advice = Advice::mend(
    "the node still runs the earlier kernel or libraries, without their security fixes",
    "run `mill reboot NODE`, which moves the node's replicas first",
);

/// A machine of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Node {
    /// Its id, for ever.
    pub id: NodeId,
    /// Name of the node for users.
    pub name: NodeName,
    /// Address at which other machines reach the node and its mapped ports.
    pub advertise: IpAddr,
    /// Availability of the node for work.
    pub state: NodeState,
    /// Since when it is in that state.
    pub since: Timestamp,
    /// True if only the daemon of a node in state `down` is silent: its containers still run and get traffic.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub machine_up: bool,
    /// True if the node leads the cluster.
    pub leader: bool,
    /// Roles of the node in the cluster.
    #[serde(default)]
    pub roles: Roles,
    /// Labels set by users: `place` chooses nodes by them.
    #[serde(default)]
    pub labels: Labels,
    /// Version of its binary.
    pub version: String,
    /// Resources that the node has for containers.
    pub capacity: Resources,
    /// Resources that its allocs have reserved, and those that it keeps for the failover of mirrors.
    pub reserved: Resources,
    /// Current resource use of its allocs; `None` if it isn't measured yet.
    #[serde(default)]
    pub used: Option<Usage>,
    /// Allocs that live on it.
    pub allocs: u32,
}

/// The effect of a stateless drain and a reboot of one node, as of now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RebootForecast {
    /// True if the node has a full drain, which also moves its volumes.
    pub drains_volumes: bool,
    /// The services and tasks that run on the node.
    pub workloads: Vec<RebootImpact>,
    /// The domains for which resolvers may still give out the node's address.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub domains: Vec<String>,
}

/// Filter for the machine that a request is about.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeQuery {
    /// The node that answers; absent: the one that is asked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeName>,
}

/// Public information about a node's number. With it, a node that was away when the cluster removed it learns of its
/// removal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Member {
    /// The number, as it was asked for.
    pub number: NodeId,
    /// True if a node had this number and was removed.
    pub removed: bool,
    /// The start of the answering daemon, if that is this very node. With it, a clone learns that its original runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub running_since: Option<Timestamp>,
}

/// Options for the removal of a node.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RemoveQuery {
    /// Removes the node even if allocs run on it: services get replacements elsewhere, tasks count as failed.
    #[serde(default)]
    pub force: bool,
}

/// A node that is no member any more, and what it knows still.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RemovedNode {
    /// Last description of the node.
    #[serde(flatten)]
    pub node: Node,
    /// Secrets that the node could read; absent: the version of the answering node doesn't report them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub knows: Option<NodeKnowledge>,
}

/// Secrets of the cluster that a removed node could read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeKnowledge {
    /// Number of secrets in the cluster: the node had the key to all of them.
    pub secrets: u32,
    /// Those that containers on it ran with, as far as the cluster remembers them.
    pub used: Vec<SecretId>,
    /// True if the cluster replaces its keys now. It does as soon as all nodes run a version that supports this.
    pub replaces_keys: bool,
    /// Until when API tokens that exist are good as they are: they name the CA that is replaced. Absent: the CA stays.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tokens_until: Option<Timestamp>,
}

/// Changes to the labels of a node. Running allocs aren't moved because of them.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LabelRequest {
    /// Labels that it gets, whatever they were.
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub set: Labels,
    /// Labels that are taken away; those that it hasn't are passed over.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unset: BTreeSet<LabelName>,
}

/// Nodes to drain together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DrainRequest {
    /// None of them is drained if one doesn't exist.
    pub nodes: Vec<NodeName>,
}

/// Availability of a node for work.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// It takes work.
    #[default]
    Ready,
    /// It was taken in, and doesn't have the state yet.
    Joining,
    /// It is being emptied.
    Draining,
    /// Its peers hear nothing from it: no new traffic, not yet given up.
    Suspect,
    /// Given up: its work is placed elsewhere.
    Down,
}

mill_model::every!(NodeState: Ready, Joining, Draining, Suspect, Down);

impl NodeState {
    /// Returns the meaning of the state, and advice for the user.
    pub const fn advice(self) -> Advice {
        match self {
            Self::Ready => Advice::fine("the node accepts allocs"),
            Self::Joining => Advice::mend(
                "the node was admitted, and hasn't received the cluster state yet",
                "if this lasts more than a few seconds, check that the other nodes can reach its port 4401",
            ),
            Self::Draining => Advice::fine("the node is being drained, and accepts no new allocs"),
            Self::Suspect => Advice::mend(
                "the node is unreachable and receives no new traffic, but isn't marked down yet",
                "check that the machine is up, and run `systemctl status mill` on it",
            ),
            Self::Down => Advice::mend(
                "the node is marked down, and its replicas are rescheduled on other nodes",
                "bring the node back, or remove it from the cluster",
            ),
        }
    }

    /// As people read it.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Joining => "joining",
            Self::Draining => "draining",
            Self::Suspect => "suspect",
            Self::Down => "down",
        }
    }
}

/// Current resource use of containers, as the node last measured it.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Usage {
    /// Processor time per time.
    pub cpu: Millicores,
    /// Memory, page cache that can be dropped not counted.
    pub memory: Bytes,
}

impl Usage {
    /// The sum, at most the largest number.
    #[must_use]
    pub fn plus(self, other: &Self) -> Self {
        Self {
            cpu: Millicores(self.cpu.0.saturating_add(other.cpu.0)),
            memory: Bytes(self.memory.0.saturating_add(other.memory.0)),
        }
    }
}

impl Node {
    /// Returns its address for URLs and DNS records.
    pub fn public_address(&self) -> IpAddr {
        mill_model::node::public_address(&self.labels, self.advertise)
    }
}
