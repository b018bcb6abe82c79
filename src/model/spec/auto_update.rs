//! Defines the scheduled check of a service's image tag.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::WorkloadName;

/// Scheduled check of a service's tag for a newer image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AutoUpdate {
    /// Response to a newer image.
    pub action: UpdateAction,
    /// Cron expression of the checks.
    pub schedule: String,
    /// IANA name of the schedule's time zone. Absent: UTC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// True if a newer image is deployed only after it has started on a copy of the project's data.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub rehearse: bool,
    /// True if the deploy has named a digest for the tag. A newer image is then only reported.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub is_pinned: bool,
    /// The tasks with other tags, such as a migration, that get their newest images when the service does.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tasks: Vec<WorkloadName>,
}

/// Response to a newer image.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum UpdateAction {
    /// Report it as a problem.
    Notify,
    /// Back the project up, and deploy it.
    Deploy,
}

impl UpdateAction {
    pub const fn word(self) -> &'static str {
        match self {
            Self::Notify => "notify",
            Self::Deploy => "deploy",
        }
    }
}
