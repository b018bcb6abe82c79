//! Defines a problem: one thing that an operator should mend.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{DeployId, NodeName, ProjectName, WorkloadName};

/// One thing that an operator should mend. Its kind and subject identify it for as long as it lasts.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Problem {
    /// A word such as `node_down` or `volume_full`.
    pub kind: String,
    /// The node, service, volume or host that has it.
    pub subject: String,
    /// True if users are affected, or are about to be.
    pub is_urgent: bool,
    /// Description of the problem, in a sentence.
    pub what: String,
    /// Advice for solving it.
    pub hint: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<ProjectName>,
    /// The service or task that `mill why` explains it for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<WorkloadName>,
    /// The deploy that has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deploy: Option<DeployId>,
    /// The only node that can tell whether it lasts. Absent if all can.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen_by: Option<NodeName>,
}

impl Problem {
    pub fn id(&self) -> String {
        format!("{}:{}", self.kind, self.subject)
    }
}
