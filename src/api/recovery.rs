//! `/v1/quorum`, `/v1/recover`, `/v1/backup`, `/v1/restore`: a cluster that has lost nodes for good.

use std::net::IpAddr;

use mill_model::limits::BACKUP_BYTES_MAX;
use mill_model::{NodeName, Timestamp, TokenName, Workload};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::client::{Api, ClientError};
use crate::endpoint::{Answerer, Effect, Endpoint, Route};
use crate::secrets::Value;

pub const QUORUM: Endpoint<(), (), Quorum> = Endpoint::get("/v1/quorum", "Show a node's view of the quorum")
    .access(Access::SeeAll)
    .answerer(Answerer::Named)
    .without_cluster();
pub const RECOVER: Endpoint<(), (), Recovery> =
    Endpoint::post("/v1/recover", "Make this node the only voter after quorum was lost")
        .access(Access::Local)
        .effect(Effect::Write);
pub const BACKUP: Endpoint<(), (), Backup> =
    Endpoint::get("/v1/backup", "Export the cluster's state and keys, unencrypted")
        .access(Access::Local)
        .secret();
pub const RESTORE: Endpoint<(), RestoreRequest, Restoration> =
    Endpoint::post("/v1/restore", "Restore a cluster from a backup on this machine")
        .access(Access::Local)
        .effect(Effect::Write)
        .secret()
        .body_bytes_max(BACKUP_BYTES_MAX);

pub(crate) const ROUTES: &[Route] = &[QUORUM.route, RECOVER.route, BACKUP.route, RESTORE.route];

impl Api {
    pub async fn quorum(&self) -> Result<Quorum, ClientError> {
        self.call(QUORUM, &(), &()).await
    }

    pub async fn recover(&self) -> Result<Recovery, ClientError> {
        self.call(RECOVER, &(), &()).await
    }

    pub async fn backup(&self) -> Result<Backup, ClientError> {
        self.call(BACKUP, &(), &()).await
    }

    pub async fn restore(&self, request: &RestoreRequest) -> Result<Restoration, ClientError> {
        self.call(RESTORE, &(), request).await
    }
}

/// The cluster's ability to change anything, as one node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Quorum {
    /// Name of the node.
    pub node: NodeName,
    /// The node that leads. `None`: nothing can be changed.
    #[serde(default)]
    pub leader: Option<NodeName>,
    /// The nodes that vote. More than half of them must be up.
    pub voters: Vec<Voter>,
    /// Term of the last entry in the node's log.
    pub log_term: u64,
    /// Number of that entry. Of the nodes with the latest term, the one with the highest number knows most.
    pub log_index: u64,
    /// Present after one of the two nodes was restored to an earlier state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conflicts_with: Option<StateConflict>,
}

/// A node whose state has diverged from that of the answering node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StateConflict {
    pub node: NodeName,
    /// True if that node has the changes that the restore has undone.
    pub is_newer: bool,
}

/// A node that votes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Voter {
    /// Name of the node.
    pub node: NodeName,
    /// True if it answers.
    pub up: bool,
}

impl Quorum {
    /// Returns the names of the voters that are up, or of those that aren't.
    pub fn voters_that_are(&self, up: bool) -> Vec<&str> {
        self.voters.iter().filter(|voter| voter.up == up).map(|voter| voter.node.as_str()).collect()
    }

    /// Number of voters that must be up.
    pub fn needed(&self) -> usize {
        self.voters.len() / 2 + 1
    }
}

/// A cluster that goes on with one voter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Recovery {
    /// The node that leads now.
    pub node: NodeName,
    /// Nodes that don't answer. They are members, and are given the state when they are back.
    #[serde(default)]
    pub away: Vec<NodeName>,
}

/// All that a cluster knows, with its keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Backup {
    /// Version of this form: [`Backup::VERSION`].
    pub version: u32,
    /// Id of the cluster.
    pub cluster: String,
    /// The node that made it.
    pub node: NodeName,
    pub made_at: Timestamp,
    /// The cluster's CA, PEM.
    pub ca_certificate: String,
    /// Its key, PEM.
    pub ca_key: Value,
    /// The key with which secrets are encrypted.
    pub cluster_key: Value,
    /// The replicated state, in the form of the log's snapshots.
    pub state: Value,
}

impl Backup {
    /// The only version so far.
    pub const VERSION: u32 = 1;
}

/// `POST /v1/restore`: this machine becomes the only node of the cluster in a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RestoreRequest {
    pub backup: Backup,
    /// Name of the node; `None`: the name set for its daemon, else the machine's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<NodeName>,
    /// Address at which other machines and mapped ports are reached; `None`: as its daemon was told.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advertise: Option<IpAddr>,
    /// Restores all volumes too, as soon as the backup store is set. Projects start when they have their volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volumes: Option<RestoreVolumes>,
    /// True for a test. The cluster then never writes to the store, runs schedules, notifies, or orders certificates.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rehearse: bool,
}

/// Selects the backups from which a restored cluster takes its volumes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RestoreVolumes {
    /// Later backups are ignored. `None`: the latest are restored.
    pub as_of: Option<Timestamp>,
}

/// A machine that has taken over a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Restoration {
    /// Name of the node.
    pub node: NodeName,
    /// URL of the node's API: `https://10.0.0.2:4400`.
    pub url: String,
    /// Nodes of the backup. The cluster has removed them.
    pub removed: Vec<NodeName>,
    /// Tokens of the backup. They are good again, also those that were revoked after it. Join tokens aren't.
    #[serde(default)]
    pub tokens: Vec<TokenName>,
    /// Workloads that were pinned to a removed node, and are pinned to this one now.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub repinned: Vec<Workload>,
    /// Tasks of deploys that have run since the backups of their project's volumes. The next deploy runs them again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub due_tasks: Vec<Workload>,
}

pub(crate) const RESTORED: mill_model::Advice = mill_model::Advice::mend(
    "the restored node has stopped leading, so that the nodes don't diverge; containers keep running, but writes are refused",
    "run `mill recover` on the node whose state you want to keep; the others then take that state",
);
