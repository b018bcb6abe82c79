//! Defines the rules by which a container is started, checked and deployed.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The rules for starting, checking and deploying a container.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Lifecycle {
    /// Only healthy replicas get traffic, and a deploy is rolled back unless its replicas become healthy.
    #[default]
    Strict,
    /// As under Docker, a replica that has started is left running and gets traffic. Health decides only if there is a healthy
    /// alternative: another replica, or the old version in an update.
    Docker,
}

impl Lifecycle {
    /// Each with its word in a config.
    pub const WORDS: [(&str, Self); 2] = [("strict", Self::Strict), ("docker", Self::Docker)];

    pub const fn word(self) -> &'static str {
        match self {
            Self::Strict => "strict",
            Self::Docker => "docker",
        }
    }
}
