//! Defines the request for a rollback.

use std::collections::BTreeSet;

use mill_model::{DeployId, WorkloadName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Preconditions;

/// Body of `POST /v1/projects/{p}/rollback`
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RollbackRequest {
    /// To the config of this deploy; `None`: of the last one before the current that succeeded.
    #[serde(default)]
    pub to: Option<DeployId>,
    /// Conditions without which the request is refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preconditions: Option<Preconditions>,
    /// Roll back only these services. Nodes before Mill 0.4 refuse this field.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub services: BTreeSet<WorkloadName>,
    /// Also return the secrets of a database, and its image if the tag is the same. Nodes before Mill 0.4 always do that, and
    /// refuse this field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub exact: bool,
}
