//! `POST /v1/plan`: what a deploy would do. Nothing is changed.

use mill_config::Diagnostic;
use mill_model::names::VolumeName;
use mill_model::{DeployId, ImageRef, NodeName, ProjectName, WorkloadName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::allocs::WorkloadKind;
use crate::client::{Api, ClientError};
use crate::deploys::DeployRequest;
use crate::endpoint::{Effect, Endpoint};
use crate::error::Code;

pub const PLAN: Endpoint<(), DeployRequest, Plan> =
    Endpoint::post("/v1/plan", "Preview a deploy without changing anything")
        .effect(Effect::Read)
        .refusals(&[Code::BadConfig, Code::NoImage, Code::NotYet, Code::TooLarge]);

impl Api {
    pub async fn plan(&self, request: &DeployRequest) -> Result<Plan, ClientError> {
        self.call(PLAN, &(), request).await
    }
}

/// Names of nodes that are told before the rest is only counted: the line is read by people.
const NAMES_SHOWN: usize = 3;

/// Changes that a deploy would make.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Plan {
    /// Name of the project.
    pub project: ProjectName,
    /// The deploy whose config it has now; `None`: the project is new.
    #[serde(default)]
    pub current: Option<DeployId>,
    /// The deploy at work on it, that this one would wait for.
    #[serde(default)]
    pub behind: Option<DeployId>,
    /// Its services and tasks, in the order in which they would be dealt with.
    pub services: Vec<PlannedService>,
    /// Warnings about the file as a whole.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Warning>,
    /// Volumes with a backup schedule whose services get another image from a registry. The client backs them up first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub back_up_first: Vec<VolumeName>,
    /// The effect of a node's failure after the deploy. Absent on a single node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub availability: Option<mill_model::availability::Verdict>,
}

impl Plan {
    /// Returns true if a deploy would change nothing.
    pub fn is_empty(&self) -> bool {
        self.services.iter().all(|service| service.change == Change::Unchanged)
    }

    /// Returns true if a part of the plan can't be carried out at present.
    pub fn is_refused(&self) -> bool {
        self.services.iter().any(|service| service.refusal.is_some())
    }
}

/// Changes that a deploy would make to one service or task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PlannedService {
    /// Name of the service or task.
    pub name: WorkloadName,
    /// Kind of the workload: service or task.
    pub kind: WorkloadKind,
    /// Change that the deploy would make.
    pub change: Change,
    /// Image that it would run, pinned. `None`: it would be removed.
    #[serde(default)]
    pub image: Option<ImageRef>,
    /// Nodes on which its new replicas would be placed.
    #[serde(default)]
    pub placements: Vec<Placement>,
    /// Warnings before the deploy: a gap, a scale that the file overrules.
    #[serde(default)]
    pub warnings: Vec<Warning>,
    /// Reason why the change can't be made at present.
    #[serde(default)]
    pub refusal: Option<Refusal>,
}

/// A kind of change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Change {
    /// It is new.
    Create {
        /// Number of replicas.
        replicas: u32,
        /// Routes, published ports and persistent volumes that it would get.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        fields: Vec<FieldChange>,
    },
    /// Its replicas would be replaced.
    Change {
        /// Fields that are different.
        fields: Vec<FieldChange>,
    },
    /// Only what running containers don't depend on: its replicas go on.
    Settings {
        /// Fields that are different.
        fields: Vec<FieldChange>,
    },
    /// Only their number would change.
    Scale {
        /// Current number of replicas.
        from: u32,
        /// Number of replicas wanted.
        to: u32,
    },
    /// A task would run: it is new, it changed, or what waits for it changed.
    Run {
        /// Changed fields of the task itself.
        fields: Vec<FieldChange>,
    },
    /// It isn't touched.
    Unchanged,
    /// It left the file and would be stopped.
    Remove,
}

/// A field that is different.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FieldChange {
    /// Name of the field in the config: `image`, `env DATABASE_URL`, `health interval`.
    pub field: String,
    /// Current value; `None`: it isn't set.
    #[serde(default)]
    pub from: Option<String>,
    /// New value; `None`: it would no longer be set.
    #[serde(default)]
    pub to: Option<String>,
}

/// Replicas on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Placement {
    /// Node for the replicas.
    pub node: NodeName,
    /// Number of replicas.
    pub replicas: u32,
}

/// Warning to read before a deploy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Warning {
    /// Kind of the warning.
    #[serde(default)]
    pub code: WarningCode,
    /// Description of the consequence.
    pub message: String,
    /// Advice for avoiding the consequence.
    #[serde(default)]
    pub hint: Option<String>,
    /// The position and the details of a warning about a line of the config file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub diagnostic: Option<Box<Diagnostic>>,
}

/// Kind of a warning. Later versions may add kinds.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum WarningCode {
    /// A line of the config file; see `diagnostic`.
    Config,
    /// Replicas on one node would bind the same abstract socket.
    AbstractSocket,
    /// A service doesn't see the addresses of the clients of a published port.
    ClientAddress,
    /// A path that has data would get another volume or directory, or none; or a new image expects the data elsewhere.
    DataDetached,
    /// A node has files of an earlier volume, in whose place a new one is created.
    DataLeftOnNode,
    /// The data of a volume or directory is missing from its node, so that its containers can't start.
    DataMissing,
    /// A volume needs the space of deleted data that can still be reverted.
    DeletedDataErased,
    /// A volume with backups becomes disposable.
    DisposableBackup,
    /// A service in host mode gets a lease.
    Lease,
    /// Replicas stop before their successors start.
    Downtime,
    /// The image's `HEALTHCHECK` isn't used.
    ImageHealthCheck,
    /// The image's port isn't used, or it has none.
    ImagePort,
    /// A service keeps its image, because `auto-update` has refused the newer one or rolled it back.
    ImageSkipped,
    /// The image can't be resolved at present.
    ImageUnavailable,
    /// The image's `VOLUME` isn't kept.
    ImageVolume,
    /// Canaries wait for a user.
    ManualPromotion,
    /// The propagation of a mount needs an admin.
    MountPropagation,

    /// A backup is scheduled, but the cluster has no store.
    NoBackupStore,
    /// A container can reconfigure its node's network.
    NodeNetwork,
    /// A new project or volume may be meant to have the data of another project.
    OtherProjectsData,
    /// A bind mount ties a service to one node.
    PinnedToNode,
    /// Another environment writes to a path that production uses.
    ProductionPath,
    /// The file overrides the number of replicas that was set by hand.
    ScaleOverridden,
    /// A stored secret would get another value.
    SecretChanged,
    /// Another environment gets a secret of production.
    SecretShared,
    /// A protected route becomes open to anyone.
    ProtectionRemoved,
    /// A database, or a service with a protected route, is open to anyone.
    Exposed,
    /// A secret's value has a trailing newline or a byte order mark.
    SecretValue,
    /// A task runs in deploys from now on.
    TaskRunsOnDeploy,
    /// A task lacks a volume of its service.
    VolumeNotMounted,
    /// A volume keeps its size, or may not fit.
    VolumeSize,
    /// A mirror would send a volume's data over a network without a mesh.
    UnencryptedMirror,
    /// A volume's mirror isn't in sync, and the deploy doesn't wait for it.
    MirrorPending,
    /// A volume has one copy until it is copied to its first mirror, which happens after the deploy.
    FirstMirror,
    /// Another project has a volume of the same `name`. Docker would share it.
    VolumeNotShared,
    /// A kind that this version doesn't know.
    #[default]
    #[serde(other)]
    Other,
}

impl Warning {
    pub fn new(code: WarningCode, message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { code, message: message.into(), hint: Some(hint.into()), diagnostic: None }
    }

    /// Puts the name of a service or task before the message.
    #[must_use]
    pub fn about(self, name: &WorkloadName) -> Self {
        Self { message: format!("{name}: {}", self.message), ..self }
    }
}

impl From<Diagnostic> for Warning {
    fn from(diagnostic: Diagnostic) -> Self {
        let Diagnostic { file, place, message, hint, .. } = &diagnostic;
        Self {
            code: WarningCode::Config,
            message: format!("{file}:{}:{}: {message}", place.line, place.column),
            hint: hint.clone(),
            diagnostic: Some(Box::new(diagnostic)),
        }
    }
}

/// Reason why something can't be placed or done.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Refusal {
    /// In a sentence.
    pub reason: String,
    /// Reasons of the single nodes.
    #[serde(default)]
    pub nodes: Vec<NodeRefusal>,
    /// Advice for solving the problem.
    #[serde(default)]
    pub hint: Option<String>,
}

/// Reason why one node can't take an alloc.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeRefusal {
    /// Name of the node.
    pub node: NodeName,
    /// Reason, as text: `512M of memory free, 2G asked for`.
    pub reason: String,
}

impl NodeRefusal {
    /// All of them in a sentence's end, nodes with the same reason together: `node-1, node-2: has no label disk; node-3: is
    /// down`.
    pub fn in_short(all: &[Self]) -> String {
        let mut groups: Vec<(&str, Vec<&str>)> = vec![];
        for Self { node, reason } in all {
            match groups.iter_mut().find(|(known, _)| known == reason) {
                Some((_, nodes)) => nodes.push(node.as_str()),
                None => groups.push((reason, vec![node.as_str()])),
            }
        }
        let group = |(reason, nodes): (&str, Vec<&str>)| {
            let more = nodes.len().saturating_sub(NAMES_SHOWN);
            let names = nodes.into_iter().take(NAMES_SHOWN).collect::<Vec<_>>().join(", ");
            let more = if more == 0 { String::new() } else { format!(" and {more} more") };
            format!("{names}{more}: {reason}")
        };
        match groups.is_empty() {
            true => "there is no node".to_owned(),
            false => groups.into_iter().map(group).collect::<Vec<_>>().join("; "),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_with_the_same_reason_are_told_together() {
        let refusal = |number: usize, reason: &str| NodeRefusal {
            node: format!("node-{number}").parse().unwrap(),
            reason: reason.to_owned(),
        };
        let mut all: Vec<NodeRefusal> = (1..7).map(|number| refusal(number, "has no label disk")).collect();
        all.insert(2, refusal(9, "is down"));
        assert_eq!(
            NodeRefusal::in_short(&all),
            "node-1, node-2, node-3 and 3 more: has no label disk; node-9: is down"
        );
        assert_eq!(NodeRefusal::in_short(&[]), "there is no node");
    }
}
