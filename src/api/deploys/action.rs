//! Defines the requests that a deploy can stand for.

use mill_model::{DeployId, RunAction, SecretId, WorkloadName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Action requested of a deploy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Action {
    /// A config file.
    Deploy,
    /// The config of an earlier deploy.
    Rollback {
        /// Deploy whose config is restored.
        to: DeployId,
    },
    /// Another number of replicas.
    Scale {
        /// Of which service.
        service: WorkloadName,
        /// Number of replicas wanted.
        replicas: u32,
        /// Present for a stop or a start: all of its services. `service` is the first, and `replicas` is 0 for a stop.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        services: Vec<WorkloadName>,
    },
    /// The same again.
    Restart {
        /// Name of the service to restart.
        service: WorkloadName,
        /// Present if several services may be restarted together: all of them. `service` is the first.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        services: Vec<WorkloadName>,
    },
    /// Everything of the project stopped and forgotten.
    Undeploy,
    /// The newest version of a secret, for those who use it.
    Roll {
        /// Id of the secret.
        secret: SecretId,
    },
}

impl Action {
    /// Returns the action and the services of a stop, a start or a restart. Clients before Mill 0.3 know no kinds for the first two.
    pub fn run_state(&self) -> Option<(RunAction, &[WorkloadName])> {
        match self {
            Self::Scale { services, .. } | Self::Restart { services, .. } if services.is_empty() => None,
            Self::Scale { replicas: 0, services, .. } => Some((RunAction::Stop, services)),
            Self::Scale { services, .. } => Some((RunAction::Start, services)),
            Self::Restart { services, .. } => Some((RunAction::Restart, services)),
            Self::Deploy | Self::Rollback { .. } | Self::Undeploy | Self::Roll { .. } => None,
        }
    }
}
