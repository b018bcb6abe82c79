//! Defines the requests that stop and start services without changing their config.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A change to whether services run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RunAction {
    /// Stop their containers. The services keep their config, their number of replicas and their data.
    Stop,
    /// Start those that are stopped, or whose containers have all exited.
    Start,
    /// Replace their containers, and start those that are stopped.
    Restart,
}

impl RunAction {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Stop => "stop",
            Self::Start => "start",
            Self::Restart => "restart",
        }
    }
}
