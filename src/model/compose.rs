//! Defines the facts about a deployed project that a client needs to convert its Compose file.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::SecretName;
use crate::names::{VolumeName, WorkloadName};

/// The Compose project from which a project was last deployed.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProjectOrigin {
    /// The project's name in Compose, which may be longer than Mill's and contain `_`.
    pub name: String,
    /// The project's directory on the client.
    pub directory: String,
    /// All services of its files, including those of inactive profiles.
    pub services: BTreeSet<WorkloadName>,
    /// Mill's names of the volumes that have a `name`, by that name.
    pub volumes: BTreeMap<String, VolumeName>,
}

/// The state of a project. It is empty before the first deploy.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeployedProject {
    /// Absent if no deploy has named one.
    pub origin: Option<ProjectOrigin>,
    /// Its services and tasks, or those that it had before it was undeployed.
    pub services: BTreeMap<WorkloadName, DeployedService>,
    /// Its named volumes.
    pub volumes: BTreeSet<VolumeName>,
    /// Its anonymous volumes, each with its service.
    pub anonymous_volumes: BTreeMap<VolumeName, WorkloadName>,
    /// The names of its secrets.
    pub secrets: BTreeSet<SecretName>,
}

/// The storage and the secrets of a deployed service or task.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeployedService {
    /// Named volumes, by their paths in the container.
    pub volumes: BTreeMap<String, VolumeName>,
    /// Sources of bind mounts, by their paths in the container.
    pub mounts: BTreeMap<String, String>,
    /// Names of secrets, by the environment variables whose whole value they are.
    pub secret_variables: BTreeMap<String, String>,
}

impl DeployedProject {
    pub fn has_secret(&self, name: &str) -> bool {
        SecretName::new(name).is_ok_and(|name| self.secrets.contains(&name))
    }
}
