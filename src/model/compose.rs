//! Defines the facts about a deployed project that a client needs to convert its Compose file.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU16;
use std::path::Path;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::adoption::Adoption;
use crate::choices::DeployChoices;
use crate::names::{VolumeName, WorkloadName};
use crate::spec::{Lifecycle, NetworkMode};
use crate::{Commit, DeployId, ImageRef, ProjectName, SecretName, Timestamp};

/// Ports for `ports: ["80"]`. They are above Linux's ephemeral ports, which any outgoing connection of a node may hold.
pub const CHOSEN_PORTS: std::ops::RangeInclusive<u16> = 61_000..=64_999;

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
    /// The image of each service as its tag was last resolved, by a deploy or a pull. The cluster sets this.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub images: BTreeMap<WorkloadName, ImageRef>,
    /// The routes that `--domain` has added. Later deploys keep them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub domains: Vec<Domain>,
    /// Present if the project is a preview.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preview: Option<Preview>,
    /// The named volumes of its active services, without external ones. Absent if an earlier version has deployed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub own_volumes: Option<BTreeSet<VolumeName>>,
    /// The production project, if this is another environment or a preview of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub application: Option<ProjectName>,
    /// The task that cleans data which is copied into this environment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clean_task: Option<WorkloadName>,
    /// The files outside of the project that deploys have stored as secrets through symbolic links. Absent if an earlier version
    /// has deployed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link_targets: Option<BTreeSet<String>>,
    /// The domains of all environments in its files. No preview gets one of them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub reserved_hosts: BTreeSet<String>,
    /// The passwords that its `.env` had.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub env_file: Option<EnvFileRecord>,
    /// The parts of its files that aren't deployed. A deploy without this field keeps the earlier value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub choices: Option<DeployChoices>,
}

/// The names of the passwords in `.env`. By them a client tells a removed line from a file that never had it.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EnvFileRecord {
    /// The file, or those of `--env-file`, on the client.
    pub paths: Vec<String>,
    /// The variables that it defines, and that are stored as secrets.
    pub defined: BTreeSet<String>,
    /// The variables whose lines were removed. They stay unset, though their secrets remain for rollbacks.
    pub removed: BTreeSet<String>,
}

/// A temporary copy of an environment.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Preview {
    /// The name of the environment that it copies.
    pub like: String,
    /// Time from its last deploy until it is purged: `7d`. A deploy without one keeps the earlier value.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "crate::time::optional_human")]
    #[schemars(with = "Option<String>")]
    pub lifetime: Option<Duration>,
    /// Time at which it is purged. The cluster sets this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Timestamp>,
    /// Volumes that existed before its first deploy. Its expiry keeps them, and then its secrets too.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub kept_volumes: BTreeSet<VolumeName>,
}

/// A route that was given on the command line.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Domain {
    /// The host name.
    pub host: String,
    /// The service that gets its requests.
    pub service: WorkloadName,
    /// The container's port. Absent: it follows from the Compose file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<NonZeroU16>,
}

/// The state of a project. It is empty before the first deploy.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeployedProject {
    /// Absent if no deploy has named one.
    pub origin: Option<ProjectOrigin>,
    /// Its services and tasks, or those that it had before it was undeployed.
    pub services: BTreeMap<WorkloadName, DeployedService>,
    /// The services and tasks of its deploys that haven't ended.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub deploying: BTreeSet<WorkloadName>,
    /// Its named volumes.
    pub volumes: BTreeSet<VolumeName>,
    /// The named volumes that are on other nodes than the one that answers.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub volumes_elsewhere: BTreeSet<VolumeName>,
    /// Its anonymous volumes, each with its service.
    pub anonymous_volumes: BTreeMap<VolumeName, WorkloadName>,
    /// The volumes that it has last lost together, with the times of their deletions. Their nodes may still have the data.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub deleted_volumes: BTreeMap<VolumeName, Timestamp>,
    /// The names of its secrets.
    pub secrets: BTreeSet<SecretName>,
    /// The network modes of its services and tasks, also after it was undeployed.
    #[serde(default)]
    pub network_modes: BTreeMap<WorkloadName, NetworkMode>,
    /// True while the cluster has nodes of a version without private mode and Docker's lifecycle.
    #[serde(default)]
    pub lacks_private_mode: bool,
    /// True while the cluster has nodes of a version without `update monitor`. Those don't send this field.
    #[serde(default = "always")]
    pub lacks_update_monitor: bool,
    /// True while the cluster has nodes of a version without `apparmor`, `log-size`, `mtu` and `propagation`. Those don't send this field.
    #[serde(default = "always")]
    pub lacks_host_options: bool,
    /// True while the cluster has nodes of a version whose deploys have no `actions`. Those don't send this field.
    #[serde(default = "always")]
    pub lacks_run_actions: bool,
    /// True while the cluster has nodes of a version whose deploys have no `renew_volumes`. Those don't send this field.
    #[serde(default = "always")]
    pub lacks_renewals: bool,
    /// True while the cluster has nodes of a version whose deploys have no `pinned`, `skips_refused_images` and `kept_volumes`. Those don't send this field.
    #[serde(default = "always")]
    pub lacks_project_updates: bool,
    /// The ports that any project publishes in the range from which Mill chooses.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub taken_ports: BTreeSet<u16>,
    /// The services of which the cluster has a built image.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub built: BTreeSet<WorkloadName>,
    /// The defaults that its services got, also after it was undeployed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub defaults: BTreeMap<WorkloadName, ServiceDefaults>,
    /// Its services and tasks that have the strict lifecycle, also after it was undeployed.
    #[serde(default)]
    pub strict: BTreeSet<WorkloadName>,
    /// The pinned image of each service and task: the one that was last pulled or deployed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub images: BTreeMap<WorkloadName, ImageRef>,
    /// The volumes and writable mounts of each service and task that has data, also if it was removed or is being deployed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub storage: BTreeMap<WorkloadName, DeployedService>,
    /// The paths of nodes that it has ever mounted for writing. Their files outlive `down --volumes` and a purge.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub written_paths: BTreeSet<String>,
    /// A number that changes with each new config, for the `preconditions` of a deploy. Absent until all nodes have Mill 0.3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<DeployId>,
    /// The time at which each named volume was created, or last got a copy of other data.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes_filled_at: BTreeMap<VolumeName, Timestamp>,
    /// True if the cluster has only one node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_one_node: bool,
    /// The commit of its present config.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<Commit>,
    /// The hosts at which a service has no protected route, although it has one on another host.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub open_hosts: BTreeSet<String>,
    /// The parts of its files that aren't deployed. Absent until all nodes have Mill 0.3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub choices: Option<DeployChoices>,
    /// Present if it was adopted from Docker, or is being adopted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adoption: Option<Box<Adoption>>,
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
    /// The paths in the container that have uploaded files or secrets.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub uploads: BTreeSet<String>,
}

/// The settings of a deployed service that depend on the command that created it, unless its file has them.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceDefaults {
    /// True if it isn't restarted after a failure.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub never_restarts: bool,
    /// The numbers that Mill has chosen for its published ports, by the container's port: `80/tcp`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub chosen_ports: BTreeMap<String, u16>,
}

impl DeployedProject {
    /// Returns true if the cluster has nothing of the project.
    pub fn is_empty(&self) -> bool {
        *self
            == Self {
                revision: self.revision,
                choices: self.choices.clone(),
                adoption: self.adoption.clone(),
                has_one_node: self.has_one_node,
                taken_ports: self.taken_ports.clone(),
                built: self.built.clone(),
                deleted_volumes: self.deleted_volumes.clone(),
                images: self.images.clone(),
                written_paths: self.written_paths.clone(),
                ..Self::default()
            }
    }

    /// Returns the mode of a service whose Compose file names none. One that runs in mapped mode stays so, and so does a project that
    /// has no container in private mode: other projects may rely on reaching it.
    pub fn default_mode(&self, service: Option<&WorkloadName>) -> NetworkMode {
        let has = |wanted| self.network_modes.values().any(|mode| *mode == wanted);
        let is_mapped = match service.and_then(|name| self.network_modes.get(name)) {
            Some(NetworkMode::Mapped) => true,
            _ => has(NetworkMode::Mapped) && !has(NetworkMode::Private),
        };
        if is_mapped || self.lacks_private_mode { NetworkMode::Mapped } else { NetworkMode::Private }
    }

    /// Returns the lifecycle of a service whose Compose file names none. One that is deployed with the strict lifecycle keeps it.
    pub fn default_lifecycle(&self, service: Option<&WorkloadName>) -> Lifecycle {
        let is_strict = self.lacks_private_mode || service.is_some_and(|name| self.strict.contains(name));
        if is_strict { Lifecycle::Strict } else { Lifecycle::Docker }
    }

    pub fn has_secret(&self, name: &str) -> bool {
        SecretName::new(name).is_ok_and(|name| self.secrets.contains(&name))
    }
}

impl DeployedService {
    /// Returns true if a path in the container has uploaded files, however the path is spelled.
    pub fn has_upload(&self, path: &str) -> bool {
        self.uploads.iter().any(|upload| Path::new(upload) == Path::new(path))
    }
}

const fn always() -> bool {
    true
}
