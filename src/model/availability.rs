//! Defines a service's required availability, and the verdict on a project's.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{LabelValue, NodeName, ProjectName};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Availability {
    /// The service may depend on one node.
    Normal,
    /// The service must survive the failure of any one node.
    High,
    /// The service must also survive the loss of any one zone.
    #[serde(rename = "multi-zone")]
    MultiZone,
}

impl Availability {
    pub const fn word(self) -> &'static str {
        match self {
            Self::Normal => "normal",
            Self::High => "high",
            Self::MultiZone => "multi-zone",
        }
    }
}

/// The effect of the failure of any one node on a project.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Verdict {
    pub project: ProjectName,
    /// True if one of its services has `availability "high"` or `"multi-zone"`.
    pub required: bool,
    /// The effect of the worst failure.
    pub outcome: FailureOutcome,
    /// The worst ones first.
    pub causes: Vec<FailureCause>,
    /// Dependencies that Mill can't judge, such as DNS records that it doesn't keep.
    pub unknown: Vec<String>,
    /// Absent if the cluster has fewer than two zones, unless the project requires them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zones: Option<ZoneVerdict>,
}

/// The effect of a node's failure, from the mildest to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FailureOutcome {
    /// It serves again without a person.
    Survives,
    /// It serves again after a command.
    NeedsCommand,
    /// It waits for the node.
    Stops,
}

/// A reason why a project doesn't survive a failure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FailureCause {
    /// The failure of each of these has this effect. Empty if the service is down already.
    pub nodes: Vec<NodeName>,
    pub outcome: FailureOutcome,
    pub reason: String,
    /// The change that removes the cause.
    pub remedy: String,
}

/// The effect of the loss of any one zone on a project.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ZoneVerdict {
    /// True if one of its services has `availability "multi-zone"`.
    pub required: bool,
    /// The effect of the worst loss.
    pub outcome: FailureOutcome,
    /// The worst ones first. The project survives the loss of each zone that none of them names.
    pub causes: Vec<ZoneCause>,
}

/// A reason why a project doesn't survive the loss of a zone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ZoneCause {
    /// The loss of each of these has this effect. Empty if the cause doesn't depend on the zone.
    pub zones: Vec<LabelValue>,
    pub outcome: FailureOutcome,
    pub reason: String,
    /// The change that removes the cause.
    pub remedy: String,
}

impl ZoneVerdict {
    /// Describes the outcome in a sentence, without its causes.
    pub fn summary(&self, project: &ProjectName) -> String {
        let worst = self.causes.iter().filter(|cause| cause.outcome == self.outcome);
        let mut zones: BTreeSet<&str> = BTreeSet::new();
        zones.extend(worst.flat_map(|cause| &cause.zones).map(LabelValue::as_str));
        let zones = zones.into_iter().collect::<Vec<_>>().join(" or ");
        match self.outcome {
            FailureOutcome::Survives => format!("{project} survives the loss of any one zone"),
            _ if zones.is_empty() => format!("{project} doesn't survive the loss of a zone"),
            FailureOutcome::NeedsCommand => format!("{project} needs a command if zone {zones} is lost"),
            FailureOutcome::Stops => format!("{project} stops if zone {zones} is lost"),
        }
    }
}

impl Verdict {
    /// Describes the outcome in a sentence, without its causes.
    pub fn summary(&self) -> String {
        let project = &self.project;
        let nodes_with = |outcome| {
            let causes = self.causes.iter().filter(|cause| cause.outcome == outcome);
            let nodes: BTreeSet<&NodeName> = causes.flat_map(|cause| &cause.nodes).collect();
            nodes.into_iter().map(NodeName::as_str).collect::<Vec<_>>().join(" or ")
        };
        match self.outcome {
            FailureOutcome::Survives if self.unknown.is_empty() => {
                format!("{project} survives the failure of any one node")
            }
            FailureOutcome::Survives => {
                format!("the services of {project} survive the failure of any one node")
            }
            FailureOutcome::NeedsCommand => {
                format!("{project} needs a command if {} fails", nodes_with(self.outcome))
            }
            FailureOutcome::Stops if self.causes.iter().any(|cause| cause.nodes.is_empty()) => {
                format!("{project} has a service that doesn't run")
            }
            FailureOutcome::Stops => format!("{project} stops if {} fails", nodes_with(self.outcome)),
        }
    }
}
